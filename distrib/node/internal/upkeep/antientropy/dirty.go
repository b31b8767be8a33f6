package antientropy

import (
	"errors"
	"fmt"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"

	"github.com/RoaringBitmap/roaring/v2"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// slotBits sets the granularity of a DirtySet: the token space is divided into 2^slotBits equal
// slots.
const slotBits = 16

// DirtySet is the set of token slots in which replicas may differ, for example because a write
// missed a replica, a hint was refused or a node crashed. It is persisted in the node's store and
// is safe for concurrent use.
//
// A slot passed to Mark stays dirty until a repair succeeds that began at least InFlightWindow
// after the call. A repair that begins sooner could run ahead of a write that is still in flight.
type DirtySet struct {
	store core.Store
	now   func() time.Time

	saveMu sync.Mutex // serializes saves; acquired before mu

	// For each bucket, the remaining lifetime of its durable intent or 0, and whether a caller is
	// waiting for such an intent. See intents.go.
	intents [1 << bucketBits]atomic.Int32
	wanted  [1 << bucketBits]atomic.Bool

	mu    sync.Mutex // guards the fields below
	slots *roaring.Bitmap
	// Slots passed to Postpone, until their next repair begins.
	postponed roaring.Bitmap
	// Slots marked since rotatedAt, and in the interval before it. A repair does not clear them.
	recent       [2]*roaring.Bitmap
	rotatedAt    time.Time
	repairing    []ring.Span // ranges being repaired, which still count as dirty
	version      int         // incremented on every change to the set
	savedVersion int         // latest version written to the store; changes only under saveMu too
}

// OpenDirty loads the DirtySet from a node's store. If the stored set is undecodable, all slots are
// dirty. If now is nil, OpenDirty uses time.Now.
func OpenDirty(store core.Store, now func() time.Time) (*DirtySet, error) {
	if now == nil {
		now = time.Now
	}
	d := &DirtySet{store: store, now: now, slots: roaring.New(), recent: [2]*roaring.Bitmap{roaring.New(), roaring.New()}, rotatedAt: now()}
	b, err := store.Get(core.DirtyKey)
	if errors.Is(err, core.ErrNotFound) {
		return d, nil
	}
	if err != nil {
		return nil, fmt.Errorf("load dirty slots: %w", err)
	}
	if d.slots.UnmarshalBinary(b) != nil || d.slots.Validate() != nil || (!d.slots.IsEmpty() && d.slots.Maximum() >= 1<<slotBits) {
		d.slots = roaring.New()
		d.slots.AddRange(0, 1<<slotBits)
	}
	return d, nil
}

// Mark marks the slot of a token as dirty. The argument is the high 64 bits of the token. The mark
// becomes durable within a second.
func (d *DirtySet) Mark(token uint64) error {
	return d.update(func() bool {
		d.rotate()
		return d.recent[0].CheckedAdd(slotIndex(token))
	})
}

// MarkRecent marks all slots that overlap the given ranges as dirty. Right after OpenDirty, a
// repair clears them only if it begins at least twice InFlightWindow later.
func (d *DirtySet) MarkRecent(list ...ring.Span) error {
	return d.update(func() bool {
		d.rotate()
		for _, s := range list {
			addRange(d.recent[0], s)
		}
		return true
	})
}

// rotate moves the marks that are at least InFlightWindow old into d.slots, where the next repair
// can clear them. The caller must hold d.mu.
func (d *DirtySet) rotate() {
	if now := d.now(); now.Sub(d.rotatedAt) >= InFlightWindow {
		d.slots.Or(d.recent[1])
		d.recent = [2]*roaring.Bitmap{roaring.New(), d.recent[0]}
		d.rotatedAt = now
	}
}

// MarkRange marks all slots that overlap the given ranges as dirty. Unlike with Mark, the next
// repair clears them, so the marks must not stand for writes from this node that are still in
// flight.
func (d *DirtySet) MarkRange(list ...ring.Span) error {
	return d.update(func() bool {
		for _, s := range list {
			addRange(d.slots, s)
		}
		return true
	})
}

// Postpone records that the repair of s met a non-retryable error. The caller must call it between
// BeginRepair and EndRepair. A postponed slot appears only in Unrepaired, until it is marked again
// or its next repair begins. OpenDirty loads it as an ordinary dirty slot.
func (d *DirtySet) Postpone(s ring.Span) {
	d.mu.Lock()
	defer d.mu.Unlock()
	addRange(&d.postponed, s)
}

// BeginRepair records that the dirty slots in s are about to be repaired. Next now skips them,
// unless they were marked recently or are marked again. They count as dirty until EndRepair, and
// remain dirty after a crash.
func (d *DirtySet) BeginRepair(s ring.Span) {
	d.mu.Lock()
	defer d.mu.Unlock()
	d.rotate()
	d.slots.RemoveRange(uint64(slotIndex(s.First)), uint64(slotIndex(s.Last))+1)
	d.postponed.RemoveRange(uint64(slotIndex(s.First)), uint64(slotIndex(s.Last))+1)
	d.repairing = append(d.repairing, s)
}

// EndRepair ends the repair of ranges that were passed to BeginRepair. The repaired argument
// reports whether all owners of those ranges now have the same data, except in postponed slots. If
// it is false, the slots stay dirty.
func (d *DirtySet) EndRepair(repaired bool, list ...ring.Span) error {
	return d.update(func() bool {
		for _, s := range list {
			i := slices.Index(d.repairing, s)
			d.repairing = slices.Delete(d.repairing, i, i+1)
			if !repaired {
				addRange(d.slots, s)
			}
		}
		return repaired && len(list) > 0
	})
}

// all returns the dirty slots, including those being repaired. The caller must hold d.mu.
func (d *DirtySet) all() *roaring.Bitmap {
	all := d.pending()
	if len(d.repairing) == 0 {
		return all
	}
	all = all.Clone()
	for _, s := range d.repairing {
		addRange(all, s)
	}
	return all
}

// pending returns the slots that are waiting for a repair. The caller must hold d.mu.
func (d *DirtySet) pending() *roaring.Bitmap {
	if d.recent[0].IsEmpty() && d.recent[1].IsEmpty() {
		return d.slots
	}
	return roaring.Or(d.slots, roaring.Or(d.recent[0], d.recent[1]))
}

func addRange(b *roaring.Bitmap, s ring.Span) {
	b.AddRange(uint64(slotIndex(s.First)), uint64(slotIndex(s.Last))+1)
}

// update calls do with d.mu held; do reports whether it changed the set. update returns once that
// change and all earlier ones have been written to the store. Concurrent updates share a write.
func (d *DirtySet) update(do func() bool) error {
	d.mu.Lock()
	if do() {
		d.version++
	}
	version, stored := d.version, d.savedVersion
	d.mu.Unlock()
	if stored >= version {
		return nil
	}
	d.saveMu.Lock()
	defer d.saveMu.Unlock()
	if d.savedVersion >= version { // a concurrent save included this version
		return nil
	}
	return d.save(nil, core.SyncSoon)
}

// save writes the set to the store, with the intents and the added buckets. The caller must hold
// d.saveMu.
func (d *DirtySet) save(added []int, sync core.Sync) error {
	d.mu.Lock()
	current := d.version
	slots := roaring.Or(d.all(), &d.postponed)
	d.addIntents(slots, added)
	slots.RunOptimize()
	b, err := slots.ToBytes()
	d.mu.Unlock()
	if err == nil {
		err = d.store.Apply([]core.Op{{Key: core.DirtyKey, Value: b}}, sync)
	}
	if err != nil {
		return fmt.Errorf("save dirty slots: %w", err)
	}
	d.mu.Lock()
	d.savedVersion = current
	d.mu.Unlock()
	return nil
}

// SlotOf returns the bounds of the slot that contains token.
func SlotOf(token uint64) ring.Span {
	first := token &^ (1<<(64-slotBits) - 1)
	return ring.Span{First: first, Last: first | (1<<(64-slotBits) - 1)}
}

// Next returns the first run of adjacent slots that wait for a repair, starting at or after the
// slot of token. It returns false if there is none.
func (d *DirtySet) Next(token uint64) (s ring.Span, ok bool) {
	d.mu.Lock()
	defer d.mu.Unlock()
	return nextRun(d.pending(), token)
}

// Unrepaired returns a function like Next for a snapshot of the set. The snapshot includes the
// slots whose repair is in flight or postponed, and the slots that overlap extra.
func (d *DirtySet) Unrepaired(extra ...ring.Span) (next func(token uint64) (ring.Span, bool)) {
	d.mu.Lock()
	defer d.mu.Unlock()
	snapshot := roaring.Or(d.all(), &d.postponed)
	for _, s := range extra {
		addRange(snapshot, s)
	}
	return func(token uint64) (ring.Span, bool) { return nextRun(snapshot, token) }
}

// nextRun returns the first run of adjacent slots in due, starting at or after the slot of token.
func nextRun(due *roaring.Bitmap, token uint64) (s ring.Span, ok bool) {
	it := due.Iterator()
	it.AdvanceIfNeeded(slotIndex(token))
	if !it.HasNext() {
		return ring.Span{}, false
	}
	first := it.Next()
	before := due.Rank(first)
	// Binary search for the offset of the first clean slot after first.
	gap := sort.Search(1<<slotBits-int(first), func(n int) bool {
		return due.Rank(first+uint32(n))-before < uint64(n)
	})
	last := first + uint32(gap) - 1
	return ring.Span{First: uint64(first) << (64 - slotBits), Last: SlotOf(uint64(last) << (64 - slotBits)).Last}, true
}

// Repairing reports whether any range is between BeginRepair and EndRepair.
func (d *DirtySet) Repairing() bool {
	d.mu.Lock()
	defer d.mu.Unlock()
	return len(d.repairing) > 0
}

// Count returns the number of dirty slots, out of 65,536.
func (d *DirtySet) Count() int {
	d.mu.Lock()
	defer d.mu.Unlock()
	return int(d.all().GetCardinality())
}

func slotIndex(token uint64) uint32 { return uint32(token >> (64 - slotBits)) }
