// Package hint keeps records for nodes that cannot be reached, until they can: hinted handoff (DeCandia et al.,
// "Dynamo", SOSP 2007, section 4.6).
//
//	h, err := hint.Open(hint.Options{Store: store, Node: 1, Births: births, MaxBytes: 1 << 30})
//	reply, err := h.Put(&core.PutRequest{For: 3, ...})      // as node 3 would, were it there
//	sent, err := h.Drain(ctx, 3, func(key []byte, record core.Record) error { ... })
//
// Hints are records like any other, each target's behind a prefix of its own, so what is kept of one key for
// one target is one record, whatever happens to it meanwhile, and to hand it over is to merge it. They survive
// restarts. They are bounded when they come, by bytes and age: what does not fit is refused, and the coordinator asks
// the next node; what was taken is kept until its target has it.
//
// All methods may be called by many goroutines at once.
package hint

import (
	"cmp"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// Options of Hints. Store, Node and Births are required.
type Options struct {
	Store       core.Store
	Node        uint64 // the node that keeps them
	ActorEpochs *replica.ActorEpochs
	// MaxBytes bounds keys and values kept for one target; 0 is 1 GiB.
	MaxBytes int64
	// MaxAge is for how long hints are taken for a target that has not got the first of them. 0 is 7 days: a broken
	// machine is repaired or replaced by then, and comparing its ranges, which what is refused leads to, costs less than
	// handing over all that was written since.
	MaxAge time.Duration
	// Pace is called before so many bytes of keys and values are handed over, and may wait; its error ends the drain.
	// nil: as fast as it goes.
	Pace func(ctx context.Context, bytes int) error
	// Concurrency is how many records are handed over at once; 0 is one.
	Concurrency int
}

// Hints are what a node keeps for others.
type Hints struct {
	opts  Options
	shown atomic.Int64

	mu      sync.Mutex // guards targets, not what is in them
	targets map[uint64]*target
}

// target is what is kept for one node.
type target struct {
	*replica.Replica
	opened int64 // bytes that were there when it was opened
	users  int   // guarded by Hints.mu: who uses it holds it
	drain  sync.Mutex
	// since is when the oldest of what is kept came, or earlier, in milliseconds since 1970. It says something where
	// something is kept.
	since atomic.Int64
	stats counters
}

func (t *target) bytes() int64 { return t.opened + t.SizeDelta() }

// counters count records since the start.
type counters struct{ kept, handedOver, refused atomic.Int64 }

// Open finds what a node keeps.
func Open(opts Options) (*Hints, error) {
	if opts.MaxBytes == 0 {
		opts.MaxBytes = 1 << 30
	}
	if opts.MaxAge == 0 {
		opts.MaxAge = 7 * 24 * time.Hour
	}
	opts.Concurrency = max(opts.Concurrency, 1)
	if opts.Pace == nil {
		opts.Pace = func(context.Context, int) error { return nil }
	}
	h := &Hints{opts: opts, targets: map[uint64]*target{}}
	end := []byte{byte(core.SpaceHint) + 1}
	for from := []byte{byte(core.SpaceHint)}; from != nil; {
		id, err := firstTarget(opts.Store, from, end)
		if err != nil || id == 0 {
			return h, err
		}
		t := h.take(id)
		defer h.give(t)
		if err := t.Scan(0, 1<<64-1, func(key []byte, head core.Head) error {
			t.opened += t.SizeOf(key, head)
			if ms := writtenAt(head.Record); t.since.Load() == 0 || ms < t.since.Load() {
				t.since.Store(ms)
			}
			return nil
		}); err != nil {
			return nil, fmt.Errorf("hints for node %d: %w", id, err)
		}
		if from = nil; id+1 != 0 {
			from = core.HintPrefix(id + 1)
		}
	}
	return h, nil
}

// firstTarget is the lowest node for which there is a hint at or behind from; 0 if there is none.
func firstTarget(s core.Store, from, end []byte) (id uint64, err error) {
	found := errors.New("found")
	err = s.Scan(from, end, func(key, _ []byte) error {
		if len(key) < 9 {
			return fmt.Errorf("store key %x is none of a hint", key)
		}
		id = binary.BigEndian.Uint64(key[1:])
		return found
	})
	if errors.Is(err, found) {
		err = nil
	}
	return id, err
}

// take is what is kept for a node. It is not forgotten until give.
func (h *Hints) take(id uint64) *target {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.targets[id]
	if t == nil {
		t = &target{Replica: replica.New(replica.Options{Store: h.opts.Store, Prefix: core.HintPrefix(id), Node: h.opts.Node, ActorEpochs: h.opts.ActorEpochs})}
		h.targets[id] = t
	}
	t.users++
	return t
}

func (h *Hints) give(t *target) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t.users--
}

// PruneTargets drops the nodes that are gone and for which nothing is kept any more.
func (h *Hints) PruneTargets(gone func(node uint64) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		if t.users == 0 && t.bytes() <= 0 && gone(id) {
			delete(h.targets, id)
		}
	}
}

// writtenAt is when the first version of a record was written, by the clock of its coordinator: when it came is not
// kept. Where no version says it is now.
func writtenAt(r core.Record) int64 {
	first := time.Now().UnixMilli()
	for i := range r {
		if ms := int64(r[i].Value.Time >> 16); ms > 0 {
			first = min(first, ms)
		}
	}
	return first
}

// admit refuses bytes that do not fit beside what is kept for a target, and all where that has waited for too long.
func (h *Hints) admit(t *target, id uint64, bytes int) error {
	now, have := time.Now(), t.bytes()
	if have <= 0 {
		t.since.Store(now.UnixMilli())
	}
	var err error
	switch age := now.Sub(time.UnixMilli(t.since.Load())); {
	case have+int64(bytes) > h.opts.MaxBytes:
		err = fmt.Errorf("hints for node %d hold %d bytes, %d more exceed the limit of %d: %w", id, have, bytes, h.opts.MaxBytes, core.ErrRefused)
	case age > h.opts.MaxAge:
		err = fmt.Errorf("hints for node %d have waited for %s, the limit is %s: replace it, or compare its ranges when it is back: %w", id, age.Round(time.Minute), h.opts.MaxAge, core.ErrRefused)
	default:
		return nil
	}
	t.stats.refused.Add(1)
	return err
}

// Put stores a write first, for node r.For.
func (h *Hints) Put(r *core.PutRequest) (*core.PutReply, error) {
	t := h.take(r.HintFor)
	defer h.give(t)
	if err := h.admit(t, r.HintFor, len(r.Key)+len(r.Value.Data)); err != nil {
		return nil, err
	}
	w, err := t.Put(r.Key, replica.Write{Op: r.Op, Past: r.Past, Value: r.Value, Sync: r.Sync, Retried: r.Retried})
	if err != nil {
		return nil, err
	}
	if w.Repeated {
		h.shown.Add(1)
	}
	t.stats.kept.Add(1)
	return &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}, nil
}

// Merge adds versions to what is kept for node r.For.
func (h *Hints) Merge(r *core.MergeRequest) error {
	t := h.take(r.HintFor)
	defer h.give(t)
	bytes := 0
	for _, s := range r.Record {
		bytes += len(r.Key) + len(s.Value.Data)
	}
	if err := h.admit(t, r.HintFor, bytes); err != nil {
		return err
	}
	changed, err := t.Merge(r.Key, r.Record, r.Sync)
	if changed {
		t.stats.kept.Add(1)
	}
	return err
}

// Read returns what is kept of a key for node r.For.
func (h *Hints) Read(r *core.ReadRequest) (core.Record, error) {
	t := h.take(r.HintFor)
	defer h.give(t)
	record, err := t.Read(r.Key)
	if len(record) > 0 {
		h.shown.Add(1)
	}
	return record, err
}

// Served is how often, since the start, Read or Put has returned something that was kept: who got it may store it anywhere.
func (h *Hints) Served() int64 { return h.shown.Load() }

// Backlog is what is kept for one node.
type Backlog struct {
	Target uint64
	Bytes  int64     // of keys and values
	Oldest time.Time // when the oldest came, or after a restart was written
}

// Backlogs returns for whom something is kept, by target.
func (h *Hints) Backlogs() (list []Backlog) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		if n := t.bytes(); n > 0 {
			list = append(list, Backlog{id, n, time.UnixMilli(t.since.Load())})
		}
	}
	slices.SortFunc(list, func(a, b Backlog) int { return cmp.Compare(a.Target, b.Target) })
	return list
}

// Counts are of records, since the start, for one node.
type Counts struct {
	Target                      uint64
	Stored, Delivered, Rejected int64
}

// Counts returns what was done for each node, by target.
func (h *Hints) Counts() (list []Counts) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		list = append(list, Counts{id, t.stats.kept.Load(), t.stats.handedOver.Load(), t.stats.refused.Load()})
	}
	slices.SortFunc(list, func(a, b Counts) int { return cmp.Compare(a.Target, b.Target) })
	return list
}

// Drain hands what is kept for a node to send, by token, and forgets each record once send has returned nil, unless
// it has changed meanwhile: so send must not return before the record is durable elsewhere. Where Options.Together allows it,
// several calls of send go on at once. It ends at the first error, or with ctx; another call goes on from there, since
// what was handed over is gone. One drain of a target runs at a time.
func (h *Hints) Drain(ctx context.Context, id uint64, send func(key []byte, record core.Record) error) (sent int, err error) {
	t := h.take(id)
	defer h.give(t)
	t.drain.Lock()
	defer t.drain.Unlock()
	began := time.Now().UnixMilli() // what is left at the end has come since
	before := t.stats.handedOver.Load()
	defer func() { sent = int(t.stats.handedOver.Load() - before) }()
	for q := (core.KeysRequest{Last: math.MaxUint64, Limit: drainKeys, Records: true, Bytes: drainBytes}); ; {
		// A few at a time: a scan that waits for the target would hold what the store has overwritten since.
		list, err := t.Keys(&q)
		if err != nil {
			return 0, err
		}
		g, ctx := errgroup.WithContext(ctx)
		g.SetLimit(h.opts.Concurrency)
		bytes := 0
		for _, k := range list {
			bytes += k.Bytes()
			g.Go(func() error { return h.hand(ctx, t, id, k, send) })
		}
		if err := g.Wait(); err != nil {
			return 0, err
		}
		if !q.Full(len(list), bytes) {
			break
		}
		if q.First = ring.TokenOf(list[len(list)-1].Key).Hi + 1; q.First == 0 {
			break
		}
	}
	t.since.Store(max(began, t.since.Load()))
	return 0, nil
}

// What a drain lists at a time: keys, and bytes of keys and values.
const (
	drainKeys  = 256
	drainBytes = 1 << 20
)

// hand hands one record over and forgets it.
func (h *Hints) hand(ctx context.Context, t *target, id uint64, k core.KeyDots, send func(key []byte, record core.Record) error) error {
	err := ctx.Err()
	if err == nil {
		err = h.opts.Pace(ctx, k.Bytes())
	}
	if err != nil {
		return err
	}
	if err := send(k.Key, k.Record); err != nil {
		return fmt.Errorf("hint of %q for node %d: %w", k.Key, id, err)
	}
	t.stats.handedOver.Add(1)
	_, err = t.Remove(k.Key, k.Dots, core.SyncLater)
	return err
}
