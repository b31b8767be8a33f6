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
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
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

// Replica holds the records that a node keeps under one prefix of its store. Each of its parts is
// built from the parts that are listed above it.
type Replica struct {
	opts   Options
	syncer groupSyncer

	store *recordStore
	locks *keyLocks

	Versions  *VersionIndex
	Digests   *DigestTree
	Deadlines *DeadlineIndex

	writer *writer

	Copier    *Copier
	Reaper    *Reaper
	Reclaimer *Reclaimer
}

// shards is the number of parts of the in-memory tables, each with its own lock.
const shards = 64

// New returns a Replica over opts.Store.
func New(opts Options) *Replica {
	store := &recordStore{Store: opts.Store, prefix: opts.Prefix, orphans: opts.IsOrphan, skipUndecodable: opts.SkipUndecodable}
	locks := &keyLocks{seed: opts.Node}
	r := &Replica{opts: opts, store: store, locks: locks}
	r.Versions = &VersionIndex{store: store, locks: locks, bulk: opts.Bulk}
	r.Digests = &DigestTree{store: store, locks: locks, versions: r.Versions, root: digestNode{shift: rootShift}}
	r.Deadlines = &DeadlineIndex{store: store, locks: locks, versions: r.Versions, epochs: opts.ActorEpochs}
	r.writer = &writer{store: store, locks: locks, derived: []derivedData{r.Deadlines, r.Digests, r.Versions}, digests: r.Digests, onChange: opts.OnChange}
	r.Copier = &Copier{
		store: store, locks: locks, versions: r.Versions, digests: r.Digests, writer: r.writer, bulk: opts.Bulk, backfillBytes: opts.BackfillBytes,
	}
	r.Reaper = &Reaper{store: store, locks: locks, deadlines: r.Deadlines, writer: r.writer}
	r.Reclaimer = &Reclaimer{store: store, locks: locks, versions: r.Versions, deadlines: r.Deadlines, writer: r.writer}
	return r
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
	h, err := r.read(key, maxBytes, r.store.readValues)
	if errors.Is(err, errValueMissing) {
		// A write removed a separately stored value after the head was read. Retry under the lock.
		defer r.locks.lock(key).Unlock()
		h, err = r.read(key, maxBytes, r.store.loadValues)
	}
	if err != nil {
		return core.Head{}, fmt.Errorf("read record of %q: %w", key, err)
	}
	return h, nil
}

func (r *Replica) read(key []byte, maxBytes int, load func([]byte, *core.Head, core.Record) error) (core.Head, error) {
	h, err := r.store.readHead(key)
	if bytes := int(h.Bytes(len(key))); err == nil && maxBytes > 0 && bytes > maxBytes {
		err = &core.WithheldError{Bytes: bytes}
	}
	if err == nil {
		err = load(key, &h, h.Record)
	}
	return h, err
}

// MergeResult describes a record after Merge.
type MergeResult struct {
	Changed  bool // the record has gained a version
	Siblings int  // see core.CountSiblings
}

// Merge merges versions of key into the local record.
func (r *Replica) Merge(key []byte, other core.Record, sync core.Sync) (result MergeResult, err error) {
	defer r.locks.lock(key).Unlock()
	if r.store.isOrphan(key) {
		return result, errNamespaceDropped
	}
	h, err := r.Versions.headForMerge(key, other)
	if err != nil {
		return result, fmt.Errorf("merge %q: %w", key, err)
	}
	record := vclock.Merge(h.Record, other)
	if vclock.SameVersions(h.Record, record) {
		return MergeResult{Siblings: core.CountSiblings(record)}, r.store.sync(sync)
	}
	if err := r.writer.storeRecord(key, h, core.Head{LastDot: h.LastDot, HasRegister: h.HasRegister, Record: record}, sync); err != nil {
		return result, fmt.Errorf("merge %q: %w", key, err)
	}
	return MergeResult{Changed: true, Siblings: core.CountSiblings(record)}, nil
}

// Sync makes all writes that completed before the call durable.
func (r *Replica) Sync() error {
	n := r.locks.beginSync()
	if err := r.store.sync(core.SyncNow); err != nil {
		return err
	}
	r.locks.noteSynced(n)
	return nil
}

// SyncTo is like Sync for the given durability.
func (r *Replica) SyncTo(sync core.Sync) error {
	if sync == core.SyncNow {
		return r.Sync()
	}
	return r.store.sync(sync)
}

// SizeDelta returns the net change since New in the bytes of keys and values, over all versions.
// It ignores DeleteRange, which would have to read the range.
func (r *Replica) SizeDelta() int64 { return r.writer.size.Load() }

// SizeOf returns the size of a record of key as SizeDelta counts it.
func (r *Replica) SizeOf(key []byte, h core.Head) int64 { return h.Bytes(len(r.store.headKey(key))) }

// ValuesLoaded returns the number of non-empty values that the replica has read from its store,
// whether or not it needed their bytes. Copies of separate registers do not count.
func (r *Replica) ValuesLoaded() int64 { return r.store.valuesLoaded.Load() }

// Scan calls visit in token order for every record whose token has its high 64 bits between first
// and last, inclusive. The record of a key with a register may be empty. key and h are valid only
// until visit returns. Scan stops at the first error from visit and returns it.
func (r *Replica) Scan(first, last uint64, visit func(key []byte, h core.Head) error) error {
	lower, upper := core.TokenBounds(r.store.prefix, first, last)
	return r.store.scanBetween(r.store.prefix, lower, upper, func(_ uint64, key []byte, h core.Head) error { return visit(key, h) })
}
