package replica

import (
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Copier stores the pages of records and registers that repair, rebalancing and hints move between
// replicas.
type Copier struct {
	store    *recordStore
	locks    *keyLocks
	versions *VersionIndex
	digests  *DigestTree
	writer   *writer

	bulk          core.BulkGate
	backfillBytes int
}

// MergePage is like Replica.Merge for each entry, but writes them in few batches. It returns the
// number of entries that have added a version. The records become durable with the next Sync. After
// an error, some of them may have been merged.
func (cp *Copier) MergePage(entries []core.PageEntry) (changed int, err error) {
	merge := func(k *core.PageEntry, h core.Head) (core.Head, bool) {
		next := core.Head{LastDot: cp.writer.lastDot(k.Key, h.LastDot), HasRegister: h.HasRegister, Record: vclock.Merge(h.Record, k.Record)}
		return next, !vclock.SameVersions(h.Record, next.Record) && !cp.store.isOrphan(k.Key)
	}
	if changed, err = cp.updateRecords(entries, cp.bulk, merge); err != nil {
		return changed, fmt.Errorf("merge a page of %d records: %w", len(entries), err)
	}
	return changed, nil
}

// RemovePage deletes the records that still have exactly the versions of their entries. The
// deletions become durable with the next Sync.
func (cp *Copier) RemovePage(entries []core.PageEntry) error {
	_, err := cp.updateRecords(entries, nil, func(k *core.PageEntry, h core.Head) (core.Head, bool) {
		return core.Head{}, len(h.Record) > 0 && vclock.SameVersions(h.Record, k.Record)
	})
	if err != nil {
		return fmt.Errorf("remove a page of %d records: %w", len(entries), err)
	}
	return nil
}

// updateRecords calls update with the head of each entry's key, and stores the results for which
// update returns true. It returns their number. Only those entries must pass gate.
func (cp *Copier) updateRecords(
	entries []core.PageEntry, gate core.BulkGate, update func(k *core.PageEntry, h core.Head) (core.Head, bool),
) (changed int, err error) {
	err = cp.locks.forEachGroup(len(entries), func(i int) []byte { return entries[i].Key }, func(group []int) error {
		c := newBatch()
		var needed, stored []core.PageEntry
		for _, i := range group {
			key := entries[i].Key
			h, err := cp.headForUpdate(&entries[i], update)
			if err != nil {
				return fmt.Errorf("key %q: %w", key, err)
			}
			next, ok := update(&entries[i], h)
			if !ok {
				continue
			}
			if err := cp.writer.replace(c, key, h, next); err != nil {
				return fmt.Errorf("key %q: %w", key, err)
			}
			needed = append(needed, entries[i])
			stored = append(stored, core.PageEntry{Key: key, Record: next.Record})
		}
		if len(stored) == 0 {
			return nil
		}
		if err := gate.Write(needed, func() error { return cp.writer.apply(c, core.SyncLater) }); err != nil {
			return err
		}
		for _, k := range stored {
			cp.writer.noteStored(k.Key, k.Record, core.SyncLater)
		}
		changed += len(stored)
		return nil
	})
	return changed, err
}

// headForUpdate is like headForMerge, but also reads no value if update leaves the record alone.
// That is the case on most owners of a hinted write.
func (cp *Copier) headForUpdate(k *core.PageEntry, update func(k *core.PageEntry, h core.Head) (core.Head, bool)) (core.Head, error) {
	return cp.versions.readEntryOrHead(k.Key, func(h core.Head) bool {
		_, changes := update(k, h)
		return !changes || (h.Register == nil && overwritesAll(k.Record, h.Record))
	})
}

// AdoptPage applies register.State.Adopt to the registers of another node's entries. The changes
// become durable with the next Sync. After an error, some of them may have been made.
func (cp *Copier) AdoptPage(entries []core.PageEntry) error {
	return cp.locks.forEachGroup(len(entries), func(i int) []byte { return entries[i].Key }, func(group []int) error {
		c := newBatch()
		var needed []core.PageEntry
		for _, i := range group {
			changed := false
			other, err := register.DecodeState(entries[i].Register)
			if err == nil {
				changed, err = cp.writer.adopt(c, entries[i].Key, &other)
			}
			if err != nil {
				return fmt.Errorf("copy register state of %q: %w", entries[i].Key, err)
			}
			if changed {
				needed = append(needed, entries[i])
			}
		}
		return cp.bulk.Write(needed, func() error { return cp.writer.apply(c, core.SyncLater) })
	})
}
