package sim

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// startTime is the wall-clock time at which every run begins.
var startTime = time.Unix(1_600_000_000, 0)

// world is the state of one run: the virtual clock, the event queue, the nodes and the clients.
type world struct {
	scenario
	rng        *rand.Rand
	now        time.Duration // virtual time since startTime
	clockJumps time.Duration // sum of the cluster-wide clock jumps, including one in progress
	events     events
	scheduled  uint64 // events scheduled so far
	hash       *xxh3.Hasher
	log        io.Writer
	meta       metadata
	rebalance  rebalanceState
	large      *largeRun // nil unless the world belongs to RunLarge
	meter      *meter    // nil unless a test is measuring a request

	nodes      []*node // indexed by ID minus one; includes nodes that have left
	clients    []*client
	history    history
	healing    bool
	loadEnded  bool                               // unlike healing, it stays set while an operator's commands run under faults
	settling   bool                               // the faults have ended, and awaitQuiescence has not returned since
	onMerge    func(from *node, key []byte)       // if set, is called when a node sends a merge
	onCompare  func(from *node, tokens ring.Span) // if set, observes the requests for hashes
	reapsAgain bool                               // reaping rounds may start although the cluster is healing
	stats      Stats
	coverage   Coverage
	syncVisits map[string]int // by call stack; nil in a world that neither crashes at syncs nor checks disks
	// unobserved means that the history does not follow the nodes, because it has no clients.
	unobserved  bool
	backup      *backupRun // nil until one has finished
	lastFailure error      // of an operator's command

	trial     *trial // the check of availability that is in progress, or nil
	remedies  remedies
	disaster  *disaster        // nil until the first nodes are destroyed
	harmsDone int              // the number of harms so far; see harm.go
	hosts     map[string]*node // by address
	freeAddrs []string         // the addresses that nodes have given up

	burst       burst
	wrongNode   *node // the node with the wrong clock, if there is only one
	goodOffsets *span // see goodRange
	// slowProbes means that a node has left the range of the good clocks after a slow probe.
	slowProbes        bool
	resumedFarAhead   bool          // see mayStepBack
	wrongTimeReported bool          // checkTime reports only its first violation
	detached          int           // the writes that are unfinished although their clients have moved on
	lastAttemptAt     time.Duration // when the last delayed attempt of a write executes
	watchers          []*watcher
	reuse             *namespaceReuse // nil unless the seed reuses a namespace
}

// event is a scheduled function call. Events with the same time run in the order in which they were
// scheduled.
type event struct {
	at    time.Duration
	order uint64
	p     *process // the process that runs f, or nil
	f     func()
}

func (e *event) before(o *event) bool { return e.at < o.at || (e.at == o.at && e.order < o.order) }

// events is a min-heap. It avoids container/heap, which would allocate twice per event.
type events []event

func (e *events) push(x event) {
	*e = append(*e, x)
	e.siftUp(len(*e)-1, x)
}

func (e *events) pop() event {
	h, last := *e, len(*e)-1
	first, hole := h[0], 0
	for child := 1; child < last; child = 2*hole + 1 {
		if child+1 < last && h[child+1].before(&h[child]) {
			child++
		}
		h[hole], hole = h[child], child
	}
	e.siftUp(hole, h[last])
	h[last] = event{}
	*e = h[:last]
	return first
}

// siftUp moves the hole up the heap until x fits, and stores x there.
func (e *events) siftUp(hole int, x event) {
	h := *e
	for ; hole > 0 && x.before(&h[(hole-1)/2]); hole = (hole - 1) / 2 {
		h[hole] = h[(hole-1)/2]
	}
	h[hole] = x
}

// after schedules f to run after d.
func (w *world) after(d time.Duration, f func()) { w.schedule(d, nil, f) }

func (w *world) schedule(d time.Duration, p *process, f func()) {
	w.scheduled++
	w.events.push(event{w.now + max(d, 0), w.scheduled, p, f})
}

// run executes the events scheduled up to the given time, and advances the clock to that time.
func (w *world) run(until time.Duration) {
	for len(w.events) > 0 && w.events[0].at <= until {
		e := w.events.pop()
		w.now = e.at
		if e.p != nil {
			e.p.do(e.f)
		} else {
			e.f()
		}
	}
	w.now = until
}

// between returns a random duration in [low, high).
func (w *world) between(low, high time.Duration) time.Duration {
	return low + time.Duration(w.rng.Int64N(int64(high-low)))
}

// upTo returns a random duration between low and a random one of the upper bounds.
func (w *world) upTo(low time.Duration, bounds ...time.Duration) time.Duration {
	return w.between(low, bounds[w.rng.IntN(len(bounds))])
}

// chance returns true with probability perMille/1000.
func (w *world) chance(perMille int) bool { return w.rng.IntN(1000) < perMille }

// trace adds an event to the trace hash and to the log. The arguments a and b usually identify the
// nodes or the client involved. The time, the label, a and b are hashed, and the details are not.
func (w *world) trace(label string, a, b uint64, details ...any) {
	if w.large != nil {
		return
	}
	var head [24]byte
	binary.LittleEndian.PutUint64(head[:], uint64(w.now))
	binary.LittleEndian.PutUint64(head[8:], a)
	binary.LittleEndian.PutUint64(head[16:], b)
	_, _ = w.hash.Write(head[:]) // writing to a hash cannot fail
	_, _ = w.hash.WriteString(label)
	if w.log == nil {
		return
	}
	fmt.Fprintf(w.log, "%9.3f %-14s %d %d", float64(w.now)/float64(time.Millisecond), label, a, b)
	for _, d := range details {
		fmt.Fprintf(w.log, " %v", d)
	}
	fmt.Fprintln(w.log)
}

// now returns the time on the node's wall clock.
func (p *process) now() time.Time { return startTime.Add(p.n.clock(p.w.now)) }

// monotonic returns the time on the monotonic clock of the process, which never jumps.
func (p *process) monotonic() time.Time { return startTime.Add(p.w.now) }

// clock implements coordinator.Clock for a process.
type clock struct{ p *process }

var _ coordinator.Clock = clock{}

func (c clock) Now() time.Time { return c.p.monotonic() }

func (c clock) AfterFunc(d time.Duration, f func()) coordinator.Timer {
	t := &timer{p: c.p, f: f}
	t.Reset(d)
	return t
}

// timer implements coordinator.Timer. Only the latest Reset fires.
type timer struct {
	p      *process
	f      func()
	armed  bool
	resets int
}

func (t *timer) Stop() bool {
	was := t.armed
	t.armed = false
	return was
}

func (t *timer) Reset(d time.Duration) bool {
	was := t.armed
	t.armed = true
	t.resets++
	mine := t.resets
	t.p.after(d, func() {
		if t.armed && t.resets == mine {
			t.armed = false
			t.f()
		}
	})
	return was
}
