package replica

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Reaper removes the dead keys of a Replica. It owns the markers in core.SpaceDead.
//
// A reaping round calls its methods in the following order. Package topology makes sure that all
// owners of a key finish one step before any of them starts the next.
//
//  1. MarkDead marks the dead records, and measures them and the dead registers. The round then
//     publishes a floor that covers the measurements of all nodes.
//  2. MarkRegisters marks the registers that lie below that floor.
//  3. ShareMark copies the markers of the other owners, and their registers if those are later.
//  4. CompareMark vetoes each key on whose register the owners disagree.
//  5. Reap removes the marked keys that have no veto.
type Reaper struct {
	store     *recordStore
	locks     *keyLocks
	deadlines *DeadlineIndex
	writer    *writer
}

// firstDead and endDead bound the store keys of markers. A marker's key is the record's head key
// with the prefix firstDead. Markers are valid only during one round.
var firstDead, endDead = []byte{byte(core.SpaceDead)}, []byte{byte(core.SpaceDead) + 1}

// marker notes that the round may remove a key. Its first byte is 1 if the key has a veto, and
// otherwise 0. The dots of the dead record follow, unless only the register is dead.
type marker []byte

func newMarker(dead core.Record) marker { return appendDots([]byte{0}, dead) }

func (m marker) vetoed() bool { return m[0] != 0 }

// covers reports whether r is the record that was marked.
func (m marker) covers(r core.Record) bool { return bytes.Equal(m[1:], appendDots(nil, r)) }

func markerKey(key []byte) []byte { return core.HeadKey(firstDead, ring.TokenOf(key).Hi, key) }

func (r *Reaper) putMarker(key []byte, m marker) error {
	return r.store.Apply([]core.Op{{Key: markerKey(key), Value: m}}, core.SyncLater)
}

// ensureMarker returns the marker of key. If there is none, it stores one that covers no record.
func (r *Reaper) ensureMarker(key []byte) (marker, error) {
	m, err := r.store.Get(markerKey(key))
	if errors.Is(err, core.ErrNotFound) {
		m = newMarker(nil)
		err = r.putMarker(key, m)
	}
	if err != nil {
		return nil, err
	}
	return r.decodeMarker(key, m)
}

// Dead summarizes dead records and registers.
type Dead struct {
	Count   int               // a key may count several times, for its record and for its register
	Time    distrib.Timestamp // the latest time at which one of them died
	Version uint64            // the highest version of the registers
}

// Add includes other in d.
func (d *Dead) Add(other Dead) {
	*d = Dead{d.Count + other.Count, max(d.Time, other.Time), max(d.Version, other.Version)}
}

// MarkDead discards the previous markers, and marks the records that were dead at the given time,
// in Unix milliseconds. It returns a summary of those records and of the registers that were dead
// by then. It calls pace with the size of each entry that it reads. pace may block, and its error
// ends the call. MarkDead reads live keys only if it has to build the index of deadlines.
//
// An eventual delete leaves the key's register live. MarkDead calls updateRegister for each dead
// record that the register lacks. That function may block, and must not retain the key.
func (r *Reaper) MarkDead(by int64, pace func(bytes int) error, updateRegister func(key []byte)) (found Dead, err error) {
	err = r.store.DeleteRange(firstDead, endDead, core.SyncLater)
	if err == nil {
		err = r.deadlines.scanDead(r.store.prefix, by, pace, func(k *dueKey) error {
			since, dead := register.DeadSince(k.head.Record)
			if !dead || since.Millis() > by {
				return nil
			}
			if k.register.HasValue() && hasUncovered(k.head.Record, k.register.Value.Record) {
				updateRegister(k.key)
			}
			found.Add(Dead{Count: 1, Time: since})
			return r.putMarker(k.key, newMarker(k.head.Record))
		})
	}
	if err == nil {
		err = r.deadlines.scanDead(core.RegisterPrefix(), by, pace, func(k *dueKey) error {
			s := &k.register
			if since, dead := s.Value.DeadSince(); dead && since.Millis() <= by {
				found.Add(Dead{1, since, s.Value.Version})
			}
			return nil
		})
	}
	if err != nil {
		return Dead{}, fmt.Errorf("mark dead records: %w", err)
	}
	return found, nil
}

// hasUncovered reports whether record has a version that other neither contains nor supersedes.
func hasUncovered(record, other core.Record) bool {
	return slices.ContainsFunc(record, func(s distrib.Sibling) bool { return !vclock.Covers(other, s.Dot) })
}

// MarkRegisters marks the registers that are reapable under f. It also marks those that hold only a
// promise, however recent, so that ShareMark finds any value that another owner has accepted for
// it. It calls pace as MarkDead does.
func (r *Reaper) MarkRegisters(f ring.Floor, pace func(bytes int) error) error {
	err := r.deadlines.scanDead(core.RegisterPrefix(), f.Time.Millis(), pace, func(k *dueKey) (err error) {
		if k.register.Reapable(f) || !k.register.HasValue() {
			_, err = r.ensureMarker(k.key)
		}
		return err
	})
	if err != nil {
		return fmt.Errorf("mark dead registers: %w", err)
	}
	return nil
}

// describeMarked returns the entry of a marked key for core.ListMarked. If durable is
// false, the caller must sync before it sends the entry.
func (r *Reaper) describeMarked(key, encoded []byte) (k core.PageEntry, durable bool, err error) {
	m, err := r.decodeMarker(key, encoded)
	if err != nil {
		return k, false, err
	}
	s := r.locks.lock(key)
	defer s.Unlock()
	own, err := r.store.load(key)
	if m.covers(own.head.Record) {
		k.Dots = vclock.Dots(own.head.Record)
	}
	k.Register = register.AppendState(nil, &own.register)
	return k, r.locks.isDurable(s), err
}

// ShareMark marks a key that another owner has marked, given that owner's entry from a listing of
// marked keys. All owners then remove the key in the same round. Otherwise repair would keep
// copying it back to those that have removed it. ShareMark also adopts the owner's register.
func (r *Reaper) ShareMark(theirs core.PageEntry) error {
	return r.withMarked(theirs, func(m marker, own *keyState, _ *register.State) marker {
		if m.covers(own.head.Record) || !slices.Equal(vclock.Dots(own.head.Record), theirs.Dots) {
			return nil
		}
		return newMarker(own.head.Record)
	})
}

// CompareMark vetoes the removal of a key unless another owner's register agrees with this node's
// under f. theirs is as for ShareMark. CompareMark also adopts the owner's register.
func (r *Reaper) CompareMark(theirs core.PageEntry, f ring.Floor) error {
	return r.withMarked(theirs, func(m marker, own *keyState, other *register.State) marker {
		if own.register.Agrees(other, f) {
			return nil
		}
		m[0] = 1
		return m
	})
}

// withMarked locks and marks the key of another owner's entry, and calls update with the marker,
// the key's state and the other owner's register. It stores the marker that update returns, unless
// that is nil. Then it adopts the other owner's register.
func (r *Reaper) withMarked(theirs core.PageEntry, update func(m marker, own *keyState, other *register.State) marker) error {
	key := theirs.Key
	other, err := register.DecodeState(theirs.Register)
	if err != nil {
		return err
	}
	defer r.locks.lock(key).Unlock()
	own, err := r.store.load(key)
	if err != nil {
		return err
	}
	m, err := r.ensureMarker(key)
	if err == nil {
		m = update(m, &own, &other)
	}
	if err == nil && m != nil {
		err = r.putMarker(key, m)
	}
	if err != nil || other.Accepted == own.register.Accepted {
		return err
	}
	return r.writer.write(func(c *batch) error {
		_, err := r.writer.adopt(c, key, &other)
		return err
	})
}

// Reap removes the marked keys that allow selects, that have no veto, and whose register is still
// reapable under f. It removes such a key's register, and its record unless that has changed since
// it was marked. The caller must ensure that no version that such a record overwrote remains
// anywhere in the cluster, because it would reappear.
//
// Reap calls reaped for each key from which it has removed something. record is the removed record,
// without the separately stored values, and is empty if Reap has removed only a register. key is
// valid only until reaped returns.
func (r *Reaper) Reap(ctx context.Context, f ring.Floor, allow func(key []byte) bool, reaped func(key []byte, record core.Record)) error {
	lower, upper := core.TokenBounds(firstDead, 0, math.MaxUint64)
	err := r.store.scanEntries(r.store.Scan, firstDead, lower, upper, func(_ uint64, key, encoded []byte) error {
		m, err := r.decodeMarker(key, encoded)
		if err != nil {
			return err
		}
		if !allow(key) {
			return ctx.Err()
		}
		record, removed, err := r.reap(key, m, f)
		if err != nil {
			return fmt.Errorf("reap %q: %w", key, err)
		}
		if removed {
			reaped(key, record)
		}
		return ctx.Err()
	})
	if err != nil {
		return err
	}
	return r.store.DeleteRange(firstDead, endDead, core.SyncLater)
}

// reap removes one key as Reap describes.
func (r *Reaper) reap(key []byte, m marker, f ring.Floor) (record core.Record, removed bool, err error) {
	defer r.locks.lock(key).Unlock()
	k, err := r.store.load(key)
	if err != nil || m.vetoed() || !k.register.Reapable(f) {
		return nil, false, err
	}
	next := keyState{head: k.head}
	// All owners hold the value, so it is as good as decided. If the record lacks it, the record
	// takes it over and waits for the next round.
	switch learned := k.register.Learn(k.register.Accepted, k.head.Record); {
	case learned != nil:
		next.head.Record = vclock.Merge(k.head.Record, learned)
	case m.covers(k.head.Record) && (len(k.head.Record) > 0 || k.head.HasRegister):
		record, next.head = k.head.Record, core.Head{}
	case k.register.Promised.Zero():
		return nil, false, nil
	}
	return record, true, r.writer.applyUpdate(key, k, next)
}
