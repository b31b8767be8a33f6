// Package watch lets many callers wait until a key, or the keys under a prefix, have changed.
//
//	hub := watch.NewHub(nil, limit)
//	defer hub.Close()
//	stop, err := hub.Add(watch.Request{Target: target, Tag: tag, Read: read, Done: done})
//	defer stop()
//	hub.Wake(key) // after each write to the local replica
//
// A waiter names the state that it knows by a tag. The hub reads the current state, and ends the
// wait once the tags differ. The waiters of one target share these reads. The hub reads:
//
//   - when a waiter arrives, because an earlier read may be older than the waiter's state;
//   - after Wake, and once more a little later. The first read can miss a write that is in flight,
//     if the other replicas answer before the local one;
//   - when a value expires;
//   - periodically. Only these reads guarantee that a change is found, because the local replica
//     can miss a write, or not be an owner of the key.
//
// A waiter holds no goroutine and no view of the topology. All methods are safe for concurrent use,
// and follow the rules of package sched.
package watch

import (
	"container/heap"
	"container/list"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

const (
	// The interval between the periodic reads of a target is periodPerTarget times the number of
	// targets, and at least minPeriod. This limits the rate of periodic reads on a node.
	minPeriod, periodPerTarget = 2 * time.Second, 2 * time.Millisecond
	// recheckDelay is the time between the two reads that follow Wake.
	recheckDelay = 100 * time.Millisecond
	// A read after Wake has priority over the reads that are overdue by less than wakeHeadStart.
	// Periodic reads come in bursts, because clients start many watches at the same time.
	wakeHeadStart = 5 * time.Second
	// maxReads limits the reads in flight.
	maxReads = 64
)

// ErrClosed ends the waits of a hub that is closed.
var ErrClosed = errors.New("the node is stopping")

// Target is the subject of a wait.
type Target struct {
	Key      string // a stored key, or a prefix of stored keys
	IsPrefix bool
	Level    string // identifies the consistency level of the reads
}

// State is the result of reading a target.
type State struct {
	Tag      uint64
	ValidFor time.Duration // until a value expires, or sched.Forever
}

// Request describes one wait.
type Request struct {
	Target Target
	Tag    uint64
	// Read returns the current state. The hub may use it for all waiters of the target. An error
	// ends their waits, unless it matches core.ErrOverloaded.
	Read func(ctx context.Context) (State, error)
	// Check, if not nil, is called after each read. Its error ends the wait.
	Check func() error
	// Done is called at most once, with nil if the state has changed. Done and Check must neither
	// block nor call the hub.
	Done func(error)
}

// Hub holds the waiters of a node.
type Hub struct {
	sched   sched.Scheduler
	limit   int
	ctx     context.Context // ends with Close
	cancel  context.CancelFunc
	signal  chan struct{} // wakes the dispatcher
	running sched.WaitGroup

	mu          sync.Mutex          // guards the fields below, and all groups and waiters
	waiters     int                 // that have not been stopped
	groups      map[string][]*group // by Target.Key
	numGroups   int
	prefixSizes []int       // the distinct lengths of the watched prefixes, ascending
	sizeCounts  map[int]int // the number of watched prefixes of each length
	queue       dueQueue    // the groups that are not being read
	reads       int         // in flight
	dispatching bool
	totals      Stats // only the cumulative fields are set
}

// Stats describes the work of a hub.
type Stats struct {
	Waiters, Targets int
	// These counters are cumulative. Notifications counts the waits that ended with a change.
	Reads, Notifications, Rejected int64
}

// group holds the waiters of one target. It exists while it has waiters or is being read.
type group struct {
	target  Target
	read    func(ctx context.Context) (State, error)
	waiters list.List // of *waiter
	due     time.Time // of the next read
	index   int       // in Hub.queue, or -1 during a read
	woken   bool      // Wake has been called since the last read began
	reads   uint64    // the number of reads that have started
}

type waiter struct {
	Request
	skipReads uint64        // group.reads when the waiter arrived
	entry     *list.Element // nil once the wait has ended
}

// NewHub returns a hub for up to limit waiters. s may be nil. The caller must close the hub.
func NewHub(s sched.Scheduler, limit int) *Hub {
	h := &Hub{sched: sched.OrSystem(s), limit: limit, signal: make(chan struct{}, 1), groups: map[string][]*group{}, sizeCounts: map[int]int{}}
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// Add starts a wait. It returns ErrClosed, or a *core.OverloadedError at the limit. The waiter
// counts towards the limit until the caller has called stop, which it must do exactly once.
func (h *Hub) Add(r Request) (stop func(), err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case h.ctx.Err() != nil:
		return nil, ErrClosed
	case h.waiters >= h.limit:
		h.totals.Rejected++
		return nil, admission.Overloaded(admission.Watches, h.limit)
	}
	g := h.groupOf(r)
	w := &waiter{Request: r, skipReads: g.reads}
	w.entry = g.waiters.PushBack(w)
	h.waiters++
	h.readBy(g, h.sched.Now())
	if !h.dispatching {
		h.dispatching = true
		h.running.Go(h.sched, h.dispatch)
	}
	return func() { h.stop(g, w) }, nil
}

func (h *Hub) stop(g *group, w *waiter) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.waiters--
	if w.entry == nil {
		return
	}
	g.waiters.Remove(w.entry)
	if g.waiters.Len() == 0 && g.index >= 0 {
		heap.Remove(&h.queue, g.index)
		h.forget(g)
	}
}

// Stats returns the current statistics. It includes all waiters that count towards the limit.
func (h *Hub) Stats() Stats {
	h.mu.Lock()
	defer h.mu.Unlock()
	s := h.totals
	s.Waiters = h.waiters
	s.Targets = h.numGroups
	return s
}

// Wake makes the hub read the targets that include a stored key. It does not block.
func (h *Hub) Wake(key []byte) {
	h.mu.Lock()
	defer h.mu.Unlock()
	wake := func(size int) {
		for _, g := range h.groups[string(key[:size])] {
			if g.target.IsPrefix || size == len(key) {
				g.woken = true
				h.readBy(g, h.sched.Now().Add(-wakeHeadStart))
			}
		}
	}
	wake(len(key))
	for _, size := range h.prefixSizes {
		if size < len(key) {
			wake(size)
		}
	}
}

// Close ends all waits with ErrClosed, and waits for the reads in flight.
func (h *Hub) Close() {
	h.mu.Lock()
	h.cancel()
	for len(h.queue) > 0 {
		h.finishRead(h.startRead(), State{}, ErrClosed)
	}
	h.mu.Unlock()
	h.running.Wait(h.sched)
}

// dispatch starts the reads that are due. It exits once no group is left.
func (h *Hub) dispatch() {
	for {
		wait, more := h.startDueReads()
		if !more || h.sched.Wait(h.ctx, h.signal, wait) != nil {
			return
		}
	}
}

// startDueReads returns the time until the next read is due.
func (h *Hub) startDueReads() (wait time.Duration, more bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for len(h.queue) > 0 && h.reads < maxReads {
		if wait := h.queue[0].due.Sub(h.sched.Now()); wait > 0 {
			return wait, true
		}
		g := h.startRead()
		h.running.Go(h.sched, func() {
			state, err := g.read(h.ctx)
			h.mu.Lock()
			defer h.mu.Unlock()
			h.finishRead(g, state, err)
		})
	}
	h.dispatching = h.numGroups > 0
	return sched.Forever, h.dispatching
}

// startRead takes the next group from the queue. h.mu must be held, as for the methods below.
func (h *Hub) startRead() *group {
	g := heap.Pop(&h.queue).(*group)
	g.due = h.sched.Now().Add(max(minPeriod, time.Duration(h.numGroups)*periodPerTarget))
	if mutants.Enabled(mutants.WatchOnlyWakeUps) {
		g.due = g.due.Add(time.Hour)
	}
	if g.woken {
		g.due, g.woken = h.sched.Now().Add(recheckDelay), false
	}
	g.reads++
	h.reads++
	h.totals.Reads++
	return g
}

// finishRead ends the waits that the result of a read decides, and queues g if others remain.
func (h *Hub) finishRead(g *group, state State, err error) {
	h.reads--
	for e := g.waiters.Front(); e != nil; {
		w := e.Value.(*waiter)
		e = e.Next()
		if ended, cause := h.decide(w, w.skipReads < g.reads, state, err); ended {
			g.waiters.Remove(w.entry)
			w.entry = nil
			if cause == nil {
				h.totals.Notifications++
			}
			w.Done(cause)
		}
	}
	if g.waiters.Len() == 0 {
		h.forget(g)
		return
	}
	heap.Push(&h.queue, g)
	if now := h.sched.Now(); err == nil && state.ValidFor < g.due.Sub(now) {
		h.readBy(g, now.Add(state.ValidFor))
	}
	sched.Notify(h.signal)
}

// decide reports whether a read ends a wait. isCurrent means that it began after w had arrived.
func (h *Hub) decide(w *waiter, isCurrent bool, state State, readErr error) (ended bool, cause error) {
	if h.ctx.Err() != nil {
		return true, ErrClosed
	}
	if w.Check != nil {
		if err := w.Check(); err != nil {
			return true, err
		}
	}
	if !isCurrent || errors.Is(readErr, core.ErrOverloaded) {
		return false, nil
	}
	return readErr != nil || state.Tag != w.Tag, readErr
}

// readBy makes sure that a read of g starts by the given time, or else after the read in flight.
func (h *Hub) readBy(g *group, at time.Time) {
	if at.After(g.due) {
		return
	}
	g.due = at
	if g.index >= 0 {
		heap.Fix(&h.queue, g.index)
		sched.Notify(h.signal)
	}
}

// groupOf returns the group of r.Target, and creates it if necessary.
func (h *Hub) groupOf(r Request) *group {
	key := r.Target.Key
	for _, g := range h.groups[key] {
		if g.target == r.Target {
			return g
		}
	}
	g := &group{target: r.Target, read: r.Read, due: h.sched.Now()}
	h.groups[key] = append(h.groups[key], g)
	h.countGroup(g, 1)
	heap.Push(&h.queue, g)
	return g
}

// forget removes a group that is not in the queue.
func (h *Hub) forget(g *group) {
	key := g.target.Key
	h.groups[key] = slices.DeleteFunc(h.groups[key], func(other *group) bool { return other == g })
	if len(h.groups[key]) == 0 {
		delete(h.groups, key)
	}
	h.countGroup(g, -1)
	sched.Notify(h.signal)
}

// countGroup records that g has been added (1) or removed (-1).
func (h *Hub) countGroup(g *group, delta int) {
	h.numGroups += delta
	if !g.target.IsPrefix {
		return
	}
	size := len(g.target.Key)
	h.sizeCounts[size] += delta
	switch i, found := slices.BinarySearch(h.prefixSizes, size); {
	case !found:
		h.prefixSizes = slices.Insert(h.prefixSizes, i, size)
	case h.sizeCounts[size] == 0:
		h.prefixSizes = slices.Delete(h.prefixSizes, i, i+1)
	}
}
