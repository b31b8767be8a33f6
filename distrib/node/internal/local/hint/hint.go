// Package hint implements hinted handoff (DeCandia et al., "Dynamo", SOSP 2007, section 4.6). A
// fallback node stores writes for an unreachable target node, and delivers them when the target is
// back.
//
//	h, err := hint.Open(hint.Options{Store: store, Node: 1, ActorEpochs: epochs})
//	siblings, err := h.Merge(&core.MergeRequest{HintFor: 3, ...}) // on behalf of node 3
//	sent, err := h.Drain(ctx, 3, rebalancer, nil, func(page []core.PageEntry) error { ... })
//
// Hints are ordinary records, stored under a separate prefix per target. All writes to one key for
// one target therefore collapse into one record, and delivering a hint is a merge. Hints survive
// restarts.
//
// The size and age limits apply when a hint arrives. A hint over the limit is rejected, and the
// coordinator tries the next fallback. An accepted hint is kept until its target has it.
//
// All methods are safe for concurrent use.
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

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
)

// Options configures Hints. Store, Node and ActorEpochs are required.
type Options struct {
	Store       core.Store
	Node        uint64 // the ID of the node that stores the hints
	ActorEpochs *replica.ActorEpochs
	IsOrphan    func(key []byte) bool // as in replica.Options
	// NodeName, if set, returns the name of a node for errors.
	NodeName func(id uint64) string
	Bulk     core.BulkGate // admits each hint; optional
	// MaxBytes limits the bytes of keys and values stored per target. 0 means 1 GiB.
	MaxBytes int64
	// MaxAge limits the age of a target's oldest undelivered hint. Beyond it, new hints for that
	// target are rejected, and repair has to catch the target up. 0 means 7 days. A failed machine
	// is normally fixed or replaced by then, and repair is cheaper than delivering every write
	// since.
	MaxAge time.Duration
	// Pacer.Throttle is called with the size of each page after it is delivered. Its error stops
	// the drain. If it is nil, delivery is not rate-limited.
	Pacer     transfer.Pacer
	Scheduler sched.Scheduler // optional
}

// Hints stores the writes that a node holds on behalf of other nodes.
type Hints struct {
	opts Options

	mu      sync.Mutex // guards the targets map, but not the data of a target
	targets map[uint64]*target
}

// target holds the hints for one node.
type target struct {
	*replica.Replica
	initialBytes atomic.Int64  // bytes stored, less SizeDelta
	refs         int           // reference count; guarded by Hints.mu
	idle         chan struct{} // holds one element while no drain is running
	// oldest is a lower bound on the arrival time of the oldest hint, in Unix milliseconds. It is
	// meaningful only while the target has hints.
	oldest atomic.Int64
	stats  counters
}

func (t *target) bytes() int64 { return t.initialBytes.Load() + t.SizeDelta() }

// counters count records since Open.
type counters struct{ stored, delivered, rejected, served atomic.Int64 }

// Open scans the store for existing hints and returns a Hints that manages them.
func Open(opts Options) (*Hints, error) {
	if opts.MaxBytes == 0 {
		opts.MaxBytes = 1 << 30
	}
	if opts.MaxAge == 0 {
		opts.MaxAge = 7 * 24 * time.Hour
	}
	opts.Scheduler = sched.OrSystem(opts.Scheduler)
	if opts.NodeName == nil {
		opts.NodeName = core.UnknownNodeName
	}
	if opts.Pacer.Throttle == nil {
		opts.Pacer.Throttle = func(context.Context, int) error { return nil }
	}
	if opts.IsOrphan == nil {
		opts.IsOrphan = func([]byte) bool { return false }
	}
	h := &Hints{opts: opts, targets: map[uint64]*target{}}
	end := []byte{byte(core.SpaceHint) + 1}
	for from := core.HintPrefix(1); from != nil; {
		id, err := firstTarget(opts.Store, from, end)
		if err != nil || id == 0 {
			return h, err
		}
		t := h.ref(id)
		defer h.unref(t)
		if err := t.Scan(0, 1<<64-1, func(key []byte, head core.Head) error {
			t.initialBytes.Add(t.SizeOf(key, head))
			if ms := writtenAt(head.Record); t.oldest.Load() == 0 || ms < t.oldest.Load() {
				t.oldest.Store(ms)
			}
			return nil
		}); err != nil {
			return nil, fmt.Errorf("load hints for %s: %w", h.opts.NodeName(id), err)
		}
		from = nil
		if id+1 != 0 {
			from = core.HintPrefix(id + 1)
		}
	}
	return h, nil
}

// Reload counts the hints again after some have been deleted from the store directly. It reads them
// from unguarded, and Options.Store must reject all writes meanwhile.
func (h *Hints) Reload(unguarded core.Store) error {
	for _, c := range h.Counts() {
		t := h.ref(c.Target)
		defer h.unref(t)
		t.AwaitWrites()
		bytes := int64(0)
		// An undecodable hint must count, so that a drain finds it and its range is repaired.
		count := func(storeKey []byte) { bytes += int64(len(storeKey)) }
		stored := replica.New(replica.Options{Store: unguarded, Prefix: core.HintPrefix(c.Target), SkipUndecodable: count})
		if err := stored.Scan(0, math.MaxUint64, func(key []byte, head core.Head) error {
			bytes += t.SizeOf(key, head)
			return nil
		}); err != nil {
			return fmt.Errorf("load hints for %s: %w", h.opts.NodeName(c.Target), err)
		}
		t.initialBytes.Store(bytes - t.SizeDelta())
	}
	return nil
}

// firstTarget returns the lowest target ID with a hint at or after the store key from, or 0 if
// there is none.
func firstTarget(s core.Store, from, end []byte) (id uint64, err error) {
	found := errors.New("found")
	err = s.Scan(from, end, func(key, _ []byte) error {
		if len(key) < 9 { // a damaged key, which no target reads
			return nil
		}
		id = binary.BigEndian.Uint64(key[1:])
		return found
	})
	if errors.Is(err, found) {
		err = nil
	}
	return id, err
}

// ref returns the target for a node, creating it if necessary. The target is not pruned until the
// caller calls unref.
func (h *Hints) ref(id uint64) *target {
	h.mu.Lock()
	defer h.mu.Unlock()
	t := h.targets[id]
	if t == nil {
		t = &target{Replica: replica.New(replica.Options{
			Store: h.opts.Store, Prefix: core.HintPrefix(id), Node: h.opts.Node, ActorEpochs: h.opts.ActorEpochs, IsOrphan: h.opts.IsOrphan,
		})}
		t.idle = make(chan struct{}, 1)
		sched.Notify(t.idle)
		h.targets[id] = t
	}
	t.refs++
	return t
}

func (h *Hints) unref(t *target) {
	h.mu.Lock()
	defer h.mu.Unlock()
	t.refs--
}

// PruneTargets drops the in-memory state of targets that have no hints, are not in use, and have
// left the cluster according to gone.
func (h *Hints) PruneTargets(gone func(node uint64) bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		if t.refs == 0 && t.bytes() <= 0 && gone(id) {
			delete(h.targets, id)
		}
	}
}

// writtenAt returns the earliest write time in r, by the coordinator's clock, in Unix milliseconds.
// It approximates the arrival time, which is not stored. If no version has a time, it returns the
// current time.
func writtenAt(r core.Record) int64 {
	first := time.Now().UnixMilli()
	for i := range r {
		if ms := int64(r[i].Value.Time >> 16); ms > 0 {
			first = min(first, ms)
		}
	}
	return first
}

// admit returns an error if a hint of the given size would exceed MaxBytes, or if the target's
// oldest hint is older than MaxAge.
func (h *Hints) admit(t *target, id uint64, bytes int) error {
	now, have := time.Now(), t.bytes()
	if have <= 0 {
		t.oldest.Store(now.UnixMilli())
	}
	var err error
	switch age := now.Sub(time.UnixMilli(t.oldest.Load())); {
	case have+int64(bytes) > h.opts.MaxBytes:
		err = fmt.Errorf("hints for %s use %d bytes; adding %d would exceed the limit of %d: %w",
			h.opts.NodeName(id), have, bytes, h.opts.MaxBytes, core.ErrRefused)
	case age > h.opts.MaxAge:
		err = fmt.Errorf("hints for %s have been undelivered for %s, the limit is %s; replace the node, or run a repair when it is back: %w",
			h.opts.NodeName(id), age.Round(time.Minute), h.opts.MaxAge, core.ErrRefused)
	default:
		return nil
	}
	t.stats.rejected.Add(1)
	return err
}

// Reserve reserves a version on behalf of node r.HintFor.
func (h *Hints) Reserve(r *core.ReserveRequest) (*core.Reservation, error) {
	t := h.ref(r.HintFor)
	defer h.unref(t)
	return t.Reserve(r)
}

// Merge merges versions into the hint for node r.HintFor, and returns the number of its versions.
func (h *Hints) Merge(r *core.MergeRequest) (siblings int, err error) {
	t := h.ref(r.HintFor)
	defer h.unref(t)
	bytes := 0
	for _, s := range r.Record {
		bytes += len(r.Key) + len(s.Value.Data)
	}
	if err := h.admit(t, r.HintFor, bytes); err != nil {
		return 0, err
	}
	var merged replica.MergeResult
	err = h.opts.Bulk.Write([]core.PageEntry{{Key: r.Key, Record: r.Record}}, func() error {
		merged, err = t.Merge(r.Key, r.Record, r.Sync)
		return err
	})
	if errors.Is(err, core.ErrDiskFull) {
		t.stats.rejected.Add(1)
	}
	if merged.Changed {
		t.stats.stored.Add(1)
	}
	return merged.Siblings, err
}

// Read returns the hinted record of a key for node r.HintFor.
func (h *Hints) Read(r *core.ReadRequest) (core.Record, error) {
	t := h.ref(r.HintFor)
	defer h.unref(t)
	record, err := t.Read(r.Key)
	if len(record) > 0 {
		t.stats.served.Add(1)
	}
	return record, err
}

// Scan calls visit with the key of each hint for node id. It stops at the first error from visit
// and returns it. key is valid only until visit returns. Like Drain, Scan ignores the keys of
// dropped namespaces.
func (h *Hints) Scan(id uint64, visit func(key []byte) error) error {
	t := h.ref(id)
	defer h.unref(t)
	return t.Scan(0, math.MaxUint64, func(key []byte, _ core.Head) error {
		if h.opts.IsOrphan(key) {
			return nil
		}
		return visit(key)
	})
}

// ForEachTarget calls do with the records of each node that has undelivered hints. It stops at the
// first error and returns it.
func (h *Hints) ForEachTarget(do func(*replica.Replica) error) error {
	for _, k := range h.Backlogs() {
		t := h.ref(k.Target)
		err := do(t.Replica)
		h.unref(t)
		if err != nil {
			return err
		}
	}
	return nil
}

// Backlog describes the undelivered hints for one node.
type Backlog struct {
	Target uint64
	Bytes  int64     // of keys and values
	Oldest time.Time // arrival time of the oldest hint, or its write time after a restart
}

// Backlogs returns the targets that have undelivered hints, sorted by ID.
func (h *Hints) Backlogs() (list []Backlog) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		if n := t.bytes(); n > 0 {
			list = append(list, Backlog{id, n, time.UnixMilli(t.oldest.Load())})
		}
	}
	slices.SortFunc(list, func(a, b Backlog) int { return cmp.Compare(a.Target, b.Target) })
	return list
}

// Counts holds the numbers of records handled for one target since Open.
type Counts struct {
	Target                      uint64
	Stored, Delivered, Rejected int64
	// Served is the number of times that Read has returned a hint. The recipient may have copied
	// that data to any owner or fallback of its key.
	Served int64
}

// Counts returns the counters of all targets, sorted by ID.
func (h *Hints) Counts() (list []Counts) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for id, t := range h.targets {
		list = append(list, Counts{id, t.stats.stored.Load(), t.stats.delivered.Load(), t.stats.rejected.Load(), t.stats.served.Load()})
	}
	slices.SortFunc(list, func(a, b Counts) int { return cmp.Compare(a.Target, b.Target) })
	return list
}
