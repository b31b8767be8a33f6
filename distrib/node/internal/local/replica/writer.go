package replica

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// writer turns the new state of keys into batches, and applies them. Its callers must hold the
// locks of those keys.
type writer struct {
	store    *recordStore
	locks    *keyLocks
	versions *VersionIndex
	digests  *DigestTree
	onChange func(key []byte)

	size         atomic.Int64             // see Replica.SizeDelta
	reservations [shards]reservationTable // indexed by key hash; a write stores the key's last dot
}

// storeRecord is like replace, but applies the operations.
func (w *writer) storeRecord(key, head []byte, old, next core.Head, when core.Sync) error {
	next.LastDot = w.lastDot(key, next.LastDot)
	c := newBatch()
	if err := w.replace(c, key, head, old, next); err != nil {
		return err
	}
	if err := w.apply(c, when); err != nil {
		return err
	}
	w.noteStored(key, next.Record, when)
	return nil
}

// noteStored updates the in-memory state after record has been stored. The caller must hold the
// key's lock.
func (w *writer) noteStored(key []byte, record core.Record, when core.Sync) {
	if when != core.SyncNow && !mutants.Enabled(mutants.ReadUnsyncedWrite) { // a linearizable read may rely on the record
		w.locks.markUnsynced(w.locks.stripeOf(key))
	}
	if table := w.reservationsOf(key); vclock.Covers(record, table.get(key).last) {
		table.remove(key)
	}
}

// applyUpdate is like update, but applies the operations with core.SyncLater.
func (w *writer) applyUpdate(key []byte, old, next keyState) error {
	c := newBatch()
	if err := w.update(c, key, old, next); err != nil {
		return err
	}
	return w.apply(c, core.SyncLater)
}

// adopt adds the operations to c that apply register.State.Adopt to the register of key. The caller
// must hold the key's lock.
func (w *writer) adopt(c *batch, key []byte, other *register.State) (changed bool, err error) {
	k, err := w.store.load(key)
	if err != nil {
		return false, err
	}
	if k.head.Register != nil { // an interrupted DeleteRange may have removed only the empty entry
		c.markInline(key)
	}
	next, changed := k.register.Adopt(other)
	if !changed || w.store.isOrphan(key) {
		return false, nil
	}
	return true, w.update(c, key, k, keyState{k.head, next})
}

// replace adds the operations to c that replace the record old with next. It ignores the fields
// Register and External of next, and Covered must be zero. The caller must hold the key's lock.
func (w *writer) replace(c *batch, key, head []byte, old, next core.Head) error {
	if !old.HasRegister {
		return w.putHead(c, key, head, old, next)
	}
	s, err := w.store.registerOf(key, &old)
	switch {
	case errors.Is(err, core.ErrDamaged) && old.Register == nil: // the record does not depend on the register
		return w.putHead(c, key, head, old, next)
	case err != nil:
		return err
	}
	return w.update(c, key, keyState{old, s}, keyState{next, s})
}

// update is like replace, but also replaces the register. It adds no operation for a part that has
// not changed.
func (w *writer) update(c *batch, key []byte, old, next keyState) error {
	head := w.store.headKey(key)
	inline, err := w.store.canInline(key, &next)
	if err != nil {
		return err
	}
	// Even an empty record is marked, so that gets and scans find the accepted value.
	next.head.HasRegister = next.head.HasRegister || next.register.HasValue()
	next.head.Register = nil
	if inline {
		withoutRecord := next.register
		withoutRecord.Value.Record = nil
		next.head.Register = register.AppendState(nil, &withoutRecord)
	}
	next.head.Covered = next.covered()
	switch {
	case !sameHead(&old.head, &next.head):
		err = w.putHead(c, key, head, old.head, next.head)
	case old.covered() != next.head.Covered && w.versions.coverage.Load() != nil:
		entry := old.head
		entry.Covered = next.head.Covered
		err = c.putVersions(head, entry, entry.Lengths())
	}
	if err != nil {
		return err
	}

	changed, wasInline := !sameRegister(&old.register, &next.register), old.head.Register != nil
	switch {
	case inline && !wasInline:
		c.markInline(key)
	case !inline && (changed || wasInline):
		c.putSeparate(key, &next.register)
	}
	if changed || inline != wasInline {
		c.moveDeadline(core.RegisterPrefix(), key, deadlineOfRegister(&old.register), deadlineOfRegister(&next.register))
	}
	if changed {
		// Only a change of the register delays replies until the next sync. A learned record can be
		// recovered from the registers.
		c.unsynced = append(c.unsynced, w.locks.stripeOf(key))
	}
	return nil
}

// putHead adds the operations to c that replace the head old with next, ignoring next.External.
// Unlike replace, it does not move the register.
func (w *writer) putHead(c *batch, key, head []byte, old, next core.Head) error {
	record := next.Record
	if w.onChange != nil && !vclock.SameVersions(old.Record, record) {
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
	c.moveDeadline(w.store.prefix, key, deadlineOfHead(&old), deadlineOfHead(&next))
	w.digests.noteReplace(c, key, head, &old, record, lengths)
	if w.versions.coverage.Load() == nil {
		return nil
	}
	return c.putVersions(head, next, lengths)
}

// apply writes the batch to the store, unless it is empty, and releases it. The caller must not use
// c again, even after an error.
func (w *writer) apply(c *batch, when core.Sync) error {
	var err error
	if len(c.ops) > 0 {
		err = w.applyWithDigests(c, when)
	}
	for _, s := range c.unsynced {
		w.locks.markUnsynced(s)
	}
	if err == nil {
		w.size.Add(c.sizeDelta)
		for _, key := range c.changedKeys {
			w.onChange(key)
		}
	}
	c.release()
	return err
}

// applyWithDigests writes the batch together with the leaves that it changes.
func (w *writer) applyWithDigests(c *batch, when core.Sync) error {
	if len(c.changes) == 0 {
		return w.store.Apply(c.ops, when)
	}
	if err := w.digests.apply(c); err != nil {
		return err
	}
	return w.store.sync(when)
}
