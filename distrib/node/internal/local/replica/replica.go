// Package replica stores one node's records and Paxos acceptor state in a core.Store. It
// reserves dots, merges versions and serves reads.
//
//	epochs, err := replica.NextIncarnation(store, known) // once, at node start
//	r := replica.New(replica.Options{
//		Store: store, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs,
//	})
//	reserved, err := r.Reserve(&core.ReserveRequest{Key: key, Past: context}) // on one replica
//	version := distrib.Sibling{Dot: reserved.Dot, Past: reserved.Past, Value: value}
//	_, err = r.Merge(key, core.Record{version}, sync) // on every replica
//	record, err := r.Read(key)
//
// All methods are safe for concurrent use. Writes to the same key are serialized.
//
// # Dots and actor epochs
//
// One node reserves the dot of a write. If the node reserved the key's previous dot in its current
// incarnation, it increments that dot's counter. Otherwise it starts a new actor epoch, because its
// copy of the key may have been deleted, or after a crash may lack dots that it has issued. An
// actor epoch consists of the incarnation and a counter; see ActorEpochs.StartFor.
//
// A reservation therefore need not be durable. The replica keeps the last dot in memory, and moves
// it to the key's head with the next write.
package replica

import (
	"bytes"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Options configures a Replica. The first four fields are required.
type Options struct {
	Store       core.Store
	Prefix      []byte       // core.DataPrefix or core.HintPrefix
	Node        uint64       // the node's ID in the ring
	ActorEpochs *ActorEpochs // shared by all of the node's Replicas

	// IsOrphan, if set, reports whether a key belongs to a namespace that has been dropped. The
	// replica refuses requests for such a key, and skips it when it lists records or stores a page.
	IsOrphan func(key []byte) bool
	// SkipUndecodable, if set, makes scans leave out undecodable entries instead of failing. It is
	// called with the store key of each, and must not retain it.
	SkipUndecodable func(storeKey []byte)
	// Bulk, if set, admits the pages of records and of registers.
	Bulk core.BulkGate
	// BackfillBytes is the memory in which each Backfiller collects pages.
	BackfillBytes int
	// OnChange, if set, is called after the versions of a key's record have changed. It must not
	// block, and must not retain key.
	OnChange func(key []byte)
	// SyncIntervalLimit is the upper bound on the spacing that SyncAsync and SyncStepAsync leave
	// between fsyncs under load, so that more writers share each one. 0 means
	// DefaultSyncIntervalLimit. A negative value turns the spacing off.
	SyncIntervalLimit time.Duration
	// ScheduleSync, if set, replaces the group commit of SyncAsync and SyncStepAsync. It must
	// arrange for sync to be called. The simulator sets it.
	ScheduleSync func(sync func())
}

// ActorEpochs allocates the actor epochs of one incarnation of a node. All Replicas of the node
// must share it. Otherwise two copies of a key could get the same actor epoch.
type ActorEpochs struct {
	incarnation uint64 // 1 to 2^32-1
	first       uint32 // the initial value of issued
	issued      atomic.Uint32
}

// Incarnation returns the number that identifies this start of the node.
func (b *ActorEpochs) Incarnation() uint64 { return b.incarnation }

// StartFor makes the counter start at a hash of the cluster and of the current time. Call it before
// the first write. It keeps dots and ballots distinct where incarnations are not:
//
//   - All clusters have the same node IDs and incarnations, and a client may keep a context across
//     a restore.
//   - A node that has lost its store can repeat an incarnation if etcd and all nodes that know of
//     that incarnation are down, and its clock is not ahead of that number.
func (b *ActorEpochs) StartFor(clusterID string, now time.Time) {
	seed := uint64(now.UnixNano())
	if mutants.Enabled(mutants.ReuseActorEpochs) {
		seed = 0
	}
	b.first = uint32(xxh3.HashStringSeed(clusterID, seed)) >> 2
	b.issued.Store(b.first)
}

// StartID identifies this start in ballots. Two starts with the same incarnation share it with a
// probability of 2^-30.
func (b *ActorEpochs) StartID() uint64 { return b.incarnation<<32 | uint64(b.first) }

func (b *ActorEpochs) next() uint64 { return b.incarnation<<32 | uint64(b.issued.Add(1)) }

// Replica holds the records that a node keeps under one prefix of its store.
type Replica struct {
	opts Options
	size atomic.Int64

	valuesLoaded atomic.Int64

	locks        [stripes]stripe          // indexed by key hash
	reservations [shards]reservationTable // indexed by key hash

	deleteMu    sync.Mutex // serializes DeleteRange, backfills, and the steps of UpdateDigests and IndexVersions
	deleting    atomic.Pointer[rangeDeletion]
	backfilling atomic.Pointer[backfill]

	coverage atomic.Pointer[coverage] // nil without an index of versions; changed under deleteMu
	digests  digestTree
	indexing atomic.Bool // buildIndex is scanning

	// Calls of Sync are numbered in the order in which they start.
	syncsStarted, syncsDone atomic.Uint64 // the highest number started, and the highest completed
	syncer                  groupSyncer
}

// stripe is the lock for a group of keys.
type stripe struct {
	sync.Mutex        // held while one of the keys is written
	needsSync  uint64 // the number of the Sync that makes the stripe's writes durable
}

// stripes is the number of lock stripes. It is large because a write may hold its lock for the
// duration of an fsync.
const stripes = 4096

// shards is the number of parts of the in-memory tables, each with its own lock.
const shards = 64

// New returns a Replica over opts.Store.
func New(opts Options) *Replica {
	return &Replica{opts: opts, digests: digestTree{root: digestNode{shift: rootShift}}}
}

// lock locks and returns the stripe of key, once admit allows it.
func (r *Replica) lock(key []byte) *stripe {
	s := r.stripeOf(key)
	for {
		s.Lock()
		wait := r.admit(key)
		if wait == nil {
			return s
		}
		s.Unlock()
		<-wait
	}
}

// admit returns nil if no DeleteRange or backfill keeps the holder of key's lock from using the
// key. Otherwise the caller must release the lock, wait for the channel and try again.
func (r *Replica) admit(key []byte) <-chan struct{} {
	if f := r.deleting.Load(); f != nil && f.has(key) {
		return f.done
	}
	return r.backfilling.Load().admit(key)
}

// forEachLockedGroup splits the indexes of n keys into groups, and calls do for each while it holds
// the locks of the group's keys. It stops at the first error.
func (r *Replica) forEachLockedGroup(n int, keyAt func(int) []byte, do func(group []int) error) (err error) {
	rest := make([]int, n)
	for i := range rest {
		rest[i] = i
	}
	for len(rest) > 0 && err == nil {
		var group []int
		var locked stripeList
		group, rest, locked = r.lockSome(keyAt, rest)
		err = do(group)
		locked.unlock()
	}
	return err
}

// lockSome locks the keys with the given indexes. It waits for the first key and only tries the
// others. It returns the locked indexes in got and the others in rest. It never waits while it
// holds a lock, because one slow write would then block all the keys locked so far. got has no key
// twice, because a batch does not see its own writes.
func (r *Replica) lockSome(keyAt func(int) []byte, indexes []int) (got, rest []int, locked stripeList) {
	first := keyAt(indexes[0])
	has := [stripes]bool{}
	has[r.hash(first)%stripes] = true
	got = append(make([]int, 0, len(indexes)), indexes[0])
	locked = append(make(stripeList, 0, len(indexes)), r.lock(first))
	for _, at := range indexes[1:] {
		key := keyAt(at)
		stripe := r.hash(key) % stripes
		repeated := has[stripe] && slices.ContainsFunc(got, func(i int) bool { return bytes.Equal(keyAt(i), key) })
		if s := &r.locks[stripe]; !has[stripe] && s.TryLock() {
			has[stripe] = true
			locked = append(locked, s)
		}
		if has[stripe] && !repeated && r.admit(key) == nil {
			got = append(got, at)
		} else {
			rest = append(rest, at)
		}
	}
	return got, rest, locked
}

type stripeList []*stripe

func (l stripeList) unlock() {
	for _, s := range l {
		s.Unlock()
	}
}

// hash is deterministic across processes. Stripe assignment determines which writes wait for an
// fsync, and simulator runs must be reproducible.
func (r *Replica) hash(key []byte) uint64 { return xxh3.HashSeed(key, r.opts.Node) }

func (r *Replica) stripeOf(key []byte) *stripe { return &r.locks[r.hash(key)%stripes] }

func (r *Replica) headKey(key []byte) []byte {
	return core.HeadKey(r.opts.Prefix, ring.TokenOf(key).Hi, key)
}

// Read returns the record of key, which is empty if the node has none.
func (r *Replica) Read(key []byte) (core.Record, error) {
	h, err := r.Get(key)
	return h.Record, err
}

// Get returns the head of key's record, with all values loaded.
func (r *Replica) Get(key []byte) (core.Head, error) { return r.getWithin(key, 0) }

// getWithin is like Get, but returns a *core.WithheldError if maxBytes is not 0 and the record is
// larger.
func (r *Replica) getWithin(key []byte, maxBytes int) (core.Head, error) {
	h, err := r.read(key, maxBytes, r.readValues)
	if errors.Is(err, errValueMissing) {
		// A write removed a separately stored value after the head was read. Retry under the lock.
		defer r.lock(key).Unlock()
		h, err = r.read(key, maxBytes, r.loadValues)
	}
	if err != nil {
		return core.Head{}, fmt.Errorf("read record of %q: %w", key, err)
	}
	return h, nil
}

func (r *Replica) read(key []byte, maxBytes int, load func([]byte, *core.Head, core.Record) error) (core.Head, error) {
	h, err := r.readHead(key)
	if bytes := int(h.Bytes(len(key))); err == nil && maxBytes > 0 && bytes > maxBytes {
		err = &core.WithheldError{Bytes: bytes}
	}
	if err == nil {
		err = load(key, &h, h.Record)
	}
	return h, err
}

var errValueMissing = errors.New("a separately stored value is missing or has the wrong length")

// readValues reads the separately stored values of h into the matching versions of some.
func (r *Replica) readValues(key []byte, h *core.Head, some core.Record) (err error) {
	for _, m := range h.External {
		dot := h.Record[m.Sibling].Dot
		i := slices.IndexFunc(some, func(s distrib.Sibling) bool { return s.Dot == dot })
		if i < 0 {
			continue
		}
		if some[i].Value.Data, err = r.readValue(key, dot); err != nil {
			return fmt.Errorf("read value of version %s: %w", dot, err)
		}
		if n := len(some[i].Value.Data); n != m.Bytes {
			return fmt.Errorf("version %s has %d bytes instead of %d: %w", dot, n, m.Bytes, errValueMissing)
		}
	}
	return nil
}

// loadValues is like readValues for a caller that holds the key's lock. A missing value is then
// damage to the record.
func (r *Replica) loadValues(key []byte, h *core.Head, some core.Record) error {
	err := r.readValues(key, h, some)
	if errors.Is(err, errValueMissing) {
		return r.undecodableKey(r.opts.Prefix, key, err)
	}
	return err
}

// readHead reads a record without its separately stored values.
func (r *Replica) readHead(key []byte) (core.Head, error) {
	b, err := r.opts.Store.Get(r.headKey(key))
	if errors.Is(err, core.ErrNotFound) {
		return core.Head{}, nil
	}
	if err != nil {
		return core.Head{}, err
	}
	return r.decodeHead(r.opts.Prefix, key, b)
}

// MergeResult describes a record after Merge.
type MergeResult struct {
	Changed  bool // the record has gained a version
	Siblings int  // see core.CountSiblings
}

// Merge merges versions of key into the local record.
func (r *Replica) Merge(key []byte, other core.Record, sync core.Sync) (result MergeResult, err error) {
	defer r.lock(key).Unlock()
	if r.isOrphan(key) {
		return result, errNamespaceDropped
	}
	head := r.headKey(key)
	h, err := r.headForMerge(key, other)
	if err != nil {
		return result, fmt.Errorf("merge %q: %w", key, err)
	}
	record := vclock.Merge(h.Record, other)
	if vclock.SameVersions(h.Record, record) {
		return MergeResult{Siblings: core.CountSiblings(record)}, r.syncStore(sync)
	}
	if err := r.store(key, head, h, core.Head{LastDot: h.LastDot, HasRegister: h.HasRegister, Record: record}, sync); err != nil {
		return result, fmt.Errorf("merge %q: %w", key, err)
	}
	return MergeResult{Changed: true, Siblings: core.CountSiblings(record)}, nil
}

// Sync makes all writes that completed before the call durable.
func (r *Replica) Sync() error {
	n := r.syncsStarted.Add(1)
	if err := r.syncStore(core.SyncNow); err != nil {
		return err
	}
	for {
		last := r.syncsDone.Load()
		if last >= n || r.syncsDone.CompareAndSwap(last, n) {
			return nil
		}
	}
}

// SyncTo is like Sync for the given durability.
func (r *Replica) SyncTo(sync core.Sync) error {
	if sync == core.SyncNow {
		return r.Sync()
	}
	return r.syncStore(sync)
}

// syncStore brings earlier writes to the given durability level. A duplicate write needs this,
// because the original may have been stored at a weaker level.
func (r *Replica) syncStore(sync core.Sync) error {
	if sync == core.SyncLater {
		return nil
	}
	if err := r.opts.Store.Apply(nil, sync); err != nil {
		return fmt.Errorf("sync earlier writes: %w", err)
	}
	return nil
}

// bufPool holds buffers for encoding store values. The store does not retain them. Buffers larger
// than maxPooledBuf are not reused.
var bufPool = sync.Pool{New: func() any { return new([]byte) }}

const maxPooledBuf = 8 * core.MaxInlineBytes

// store is like replace, but applies the operations.
func (r *Replica) store(key, head []byte, old, next core.Head, when core.Sync) error {
	next.LastDot = r.lastDot(key, next.LastDot)
	c := newBatch()
	if err := r.replace(c, key, head, old, next); err != nil {
		return err
	}
	if err := r.apply(c, when); err != nil {
		return err
	}
	r.noteStored(key, next.Record, when)
	return nil
}

// noteStored updates the in-memory state after record has been stored. The caller must hold the
// key's lock.
func (r *Replica) noteStored(key []byte, record core.Record, when core.Sync) {
	if when != core.SyncNow && !mutants.Enabled(mutants.ReadUnsyncedWrite) { // a linearizable read may rely on the record
		r.stripeOf(key).needsSync = r.syncsStarted.Load() + 1
	}
	if table := r.reservationsOf(key); vclock.Covers(record, table.get(key).last) {
		table.remove(key)
	}
}

// batch is a set of store operations that are applied atomically.
type batch struct {
	ops         []core.Op
	sizeDelta   int64
	bufs        []*[]byte // buffers from bufPool that ops refer to
	changes     []digestChange
	changedKeys [][]byte  // for Options.OnChange
	unsynced    []*stripe // the locked stripes whose replies must wait for the next sync
}

// batchPool holds batches for reuse. Batches with room for more than maxPooledOps operations are
// not reused.
var batchPool = sync.Pool{New: func() any { return new(batch) }}

const maxPooledOps = register.MaxDecisions

func newBatch() *batch { return batchPool.Get().(*batch) }

// put adds a write of value, a buffer from bufPool. The batch takes ownership of the buffer.
func (c *batch) put(key []byte, value *[]byte) {
	c.bufs = append(c.bufs, value)
	c.ops = append(c.ops, core.Op{Key: key, Value: *value})
}

// apply writes the batch to the store, unless it is empty, and releases it. The caller must not use
// c again, even after an error.
func (r *Replica) apply(c *batch, when core.Sync) error {
	var err error
	if len(c.ops) > 0 {
		err = r.applyWithDigests(c, when)
	}
	for _, s := range c.unsynced {
		s.needsSync = r.syncsStarted.Load() + 1
	}
	if err == nil {
		r.size.Add(c.sizeDelta)
		for _, key := range c.changedKeys {
			r.opts.OnChange(key)
		}
	}
	for _, b := range c.bufs {
		if cap(*b) <= maxPooledBuf {
			bufPool.Put(b)
		}
	}
	if cap(c.ops) <= maxPooledOps {
		clear(c.ops)
		clear(c.bufs)
		clear(c.changedKeys)
		*c = batch{ops: c.ops[:0], bufs: c.bufs[:0], changes: c.changes[:0], changedKeys: c.changedKeys[:0], unsynced: c.unsynced[:0]}
		batchPool.Put(c)
	}
	return err
}

// putHead adds the operations to c that replace the head old with next, ignoring next.External.
// Unlike replace, it does not move the register.
func (r *Replica) putHead(c *batch, key, head []byte, old, next core.Head) error {
	record := next.Record
	if r.opts.OnChange != nil && !vclock.SameVersions(old.Record, record) {
		c.changedKeys = append(c.changedKeys, key)
	}
	separate := map[vclock.Dot]int{} // sizes of the values already stored separately
	for _, m := range old.External {
		switch dot := old.Record[m.Sibling].Dot; {
		case m.Bytes > core.MaxInlineBytes:
			separate[dot] = m.Bytes
		case slices.ContainsFunc(record, func(s distrib.Sibling) bool { return s.Dot == dot && !s.Value.Dropped }):
			return fmt.Errorf("internal error: the write keeps version %s, but has not loaded its value", dot)
		}
	}
	c.sizeDelta -= old.Bytes(len(head))
	lengths := make([]int, len(record))
	for i := range record {
		s := &record[i]
		n, there := separate[s.Dot]
		if there && !s.Value.Dropped {
			lengths[i] = n
			delete(separate, s.Dot)
			continue
		}
		if lengths[i] = len(s.Value.Data); lengths[i] > core.MaxInlineBytes {
			c.ops = append(c.ops, core.Op{Key: core.ValueKey(head, s.Dot), Value: s.Value.Data})
		}
	}
	for dot := range separate {
		c.ops = append(c.ops, core.Op{Key: core.ValueKey(head, dot), Delete: true})
	}
	if len(record) > 0 || next.HasRegister {
		b := bufPool.Get().(*[]byte)
		*b = core.AppendHead((*b)[:0], &next, lengths)
		c.put(head, b)
	} else {
		c.ops = append(c.ops, core.Op{Key: head, Delete: true})
	}
	for _, n := range lengths {
		c.sizeDelta += int64(len(head) + n)
	}
	c.moveDeadline(r.opts.Prefix, key, deadlineOfHead(&old), deadlineOfHead(&next))
	r.noteReplace(c, key, head, &old, record, lengths)
	if r.coverage.Load() == nil {
		return nil
	}
	return c.putVersions(head, next, lengths)
}

// SizeDelta returns the net change since New in the bytes of keys and values, over all versions.
// It ignores DeleteRange, which would have to read the range.
func (r *Replica) SizeDelta() int64 { return r.size.Load() }

// SizeOf returns the size of a record of key as SizeDelta counts it.
func (r *Replica) SizeOf(key []byte, h core.Head) int64 { return h.Bytes(len(r.headKey(key))) }

// Scan calls visit in token order for every record whose token has its high 64 bits between first
// and last, inclusive. The record of a key with a register may be empty. key and h are valid only
// until visit returns. Scan stops at the first error from visit and returns it.
func (r *Replica) Scan(first, last uint64, visit func(key []byte, h core.Head) error) error {
	lower, upper := core.TokenBounds(r.opts.Prefix, first, last)
	return r.scanBetween(r.opts.Prefix, lower, upper, func(_ uint64, key []byte, h core.Head) error { return visit(key, h) })
}

// scanBetween is like Scan for a range of store keys under prefix.
func (r *Replica) scanBetween(prefix, lower, upper []byte, visit func(token uint64, key []byte, h core.Head) error) error {
	return r.scanEntries(r.opts.Store.Scan, prefix, lower, upper, func(token uint64, key, encoded []byte) error {
		h, err := r.decodeHead(prefix, key, encoded)
		if err != nil {
			return err
		}
		return visit(token, key, h)
	})
}
