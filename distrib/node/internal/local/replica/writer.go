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

// Overview of a write
//
//  1. Lock: the caller, or writeEach for a page, takes the key's lock in keyLocks.
//  2. Load: it reads the key's state, from the index of versions if it needs no value.
//  3. Decide: a pure function of package vclock or register returns the next state.
//  4. Derive: the writer adds the record and the register to a batch. Then each kind of derived
//     data adds its own consequences of that change.
//  5. Apply: the writer stores the batch atomically, so a crash keeps all of a change or none.

// change is the transition of one key from one state to the next.
type change struct {
	key       []byte
	old, next keyState
	// A head or register in old and next may be zero if the batch does not write it. The heads must
	// be set whenever the key's coverage can change, because the index of versions stores them.
	writesHead, writesRegister bool

	headKey []byte // set by writer.add
	lengths []int  // of the values of the next record; set by writer.add if writesHead is set
}

// derivedData is data that can be computed from the records and the registers.
type derivedData interface {
	// derive adds to c what keeps the data consistent with ch. It must not access the store, and
	// must not modify or retain ch.
	derive(c *batch, ch *change) error
}

// writer turns the new state of keys into batches, and applies them. Its callers must hold the
// locks of those keys, except those of writeEach.
type writer struct {
	store    *recordStore
	locks    *keyLocks
	derived  []derivedData
	digests  *DigestTree // also in derived; its leaves must be locked while a batch is applied
	onChange func(key []byte)

	size         atomic.Int64             // see Replica.SizeDelta
	reservations [shards]reservationTable // indexed by key hash; a write stores the key's last dot
}

// storeRecord is like replace, but applies the operations.
func (w *writer) storeRecord(key []byte, old, next core.Head, when core.Sync) error {
	next.LastDot = w.lastDot(key, next.LastDot)
	c := newBatch()
	if err := w.replace(c, key, old, next); err != nil {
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

// write applies the operations that fill adds to a new batch, with core.SyncLater.
func (w *writer) write(fill func(c *batch) error) error {
	c := newBatch()
	if err := fill(c); err != nil {
		return err
	}
	return w.apply(c, core.SyncLater)
}

// writeEach is like write for n keys, whose locks it takes itself. It calls fill with the index of
// each key, and applies few batches. It stops at the first error.
func (w *writer) writeEach(n int, keyAt func(int) []byte, fill func(c *batch, i int) error) error {
	return w.locks.forEachGroup(n, keyAt, func(group []int) error {
		return w.write(func(c *batch) (err error) {
			for i := 0; i < len(group) && err == nil; i++ {
				err = fill(c, group[i])
			}
			return err
		})
	})
}

// applyUpdate is like update, but applies the operations with core.SyncLater.
func (w *writer) applyUpdate(key []byte, old, next keyState) error {
	return w.write(func(c *batch) error { return w.update(c, key, old, next) })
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
func (w *writer) replace(c *batch, key []byte, old, next core.Head) error {
	if !old.HasRegister {
		return w.replaceHead(c, key, old, next)
	}
	s, err := w.store.registerOf(key, &old)
	switch {
	case errors.Is(err, core.ErrDamaged) && old.Register == nil: // the record does not depend on the register
		return w.replaceHead(c, key, old, next)
	case err != nil:
		return err
	}
	return w.update(c, key, keyState{old, s}, keyState{next, s})
}

// update is like replace, but also replaces the register. It adds no operation for a part that has
// not changed.
func (w *writer) update(c *batch, key []byte, old, next keyState) error {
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

	changed, wasInline := !sameRegister(key, &old.register, &next.register), old.head.Register != nil
	if changed {
		// Only a change of the register delays replies until the next sync. A learned record can be
		// recovered from the registers.
		c.unsynced = append(c.unsynced, w.locks.stripeOf(key))
	}
	return w.add(c, change{
		key: key, old: old, next: next, writesHead: !sameHead(&old.head, &next.head), writesRegister: changed || inline != wasInline,
	})
}

// replaceHead is like replace, but does not move the register.
func (w *writer) replaceHead(c *batch, key []byte, old, next core.Head) error {
	return w.add(c, change{key: key, old: keyState{head: old}, next: keyState{head: next}, writesHead: true})
}

// add adds the head, the register's entry and the derived data of a change to c.
func (w *writer) add(c *batch, ch change) error {
	ch.headKey = w.store.headKey(ch.key)
	ch.lengths = c.change.lengths[:0]
	c.change = ch // &ch would escape through the interface, and cost an allocation
	if ch.writesHead {
		if err := w.putHead(c, &c.change); err != nil {
			return err
		}
	}
	switch {
	case !ch.writesRegister:
	case ch.next.head.Register == nil:
		c.putSeparate(ch.key, &ch.next.register)
	case ch.old.head.Register == nil:
		c.markInline(ch.key)
	}
	for _, d := range w.derived {
		if err := d.derive(c, &c.change); err != nil {
			return err
		}
	}
	return nil
}

// putHead adds the operations to c that replace the old head and its separately stored values, and
// sets ch.lengths. It ignores the field External of the next head.
func (w *writer) putHead(c *batch, ch *change) error {
	old, next := &ch.old.head, &ch.next.head
	if w.onChange != nil && !vclock.SameVersions(old.Record, next.Record) {
		c.changedKeys = append(c.changedKeys, ch.key)
	}
	separate := map[vclock.Dot]int{} // sizes of the values already stored separately
	for _, m := range old.External {
		switch dot := old.Record[m.Sibling].Dot; {
		case m.Bytes > core.MaxInlineBytes:
			separate[dot] = m.Bytes
		case slices.ContainsFunc(next.Record, func(s distrib.Sibling) bool { return s.Dot == dot && !s.Value.Dropped }):
			return fmt.Errorf("internal error: the write keeps version %s, but has not loaded its value", dot)
		}
	}
	c.sizeDelta -= old.Bytes(len(ch.headKey))
	for i := range next.Record {
		s := &next.Record[i]
		n := len(s.Value.Data)
		if stored, there := separate[s.Dot]; there && !s.Value.Dropped {
			n = stored
			delete(separate, s.Dot)
		} else if n > core.MaxInlineBytes {
			c.ops = append(c.ops, core.Op{Key: core.ValueKey(ch.headKey, s.Dot), Value: s.Value.Data})
		}
		ch.lengths = append(ch.lengths, n)
		c.sizeDelta += int64(len(ch.headKey) + n)
	}
	for dot := range separate {
		c.ops = append(c.ops, core.Op{Key: core.ValueKey(ch.headKey, dot), Delete: true})
	}
	if len(next.Record) > 0 || next.HasRegister {
		b := bufPool.Get().(*[]byte)
		*b = core.AppendHead((*b)[:0], next, ch.lengths)
		c.put(ch.headKey, b)
	} else {
		c.ops = append(c.ops, core.Op{Key: ch.headKey, Delete: true})
	}
	return nil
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
	if len(c.digestChanges) == 0 {
		return w.store.Apply(c.ops, when)
	}
	if err := w.digests.apply(c); err != nil {
		return err
	}
	return w.store.sync(when)
}
