package replica

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Rewriter rewrites the records or the registers of keys that the replica cannot access,
// because its store is a damage.Guard. The writes become durable with the store's next sync.
//
// A range that has lost its records has lost its inline registers with them, and the caller must
// rewrite its registers first. A Rewriter moves no register into a head, so that discarding the
// records never discards a register that it has restored. If only the registers of a range are
// lost, the inline ones are intact, and the guard keeps the replica from moving them.
//
// A Rewriter must not be used for the same range twice, and is not safe for concurrent use.
type Rewriter struct {
	live        *Replica
	raw         *Replica // on the unguarded store; it has its own locks
	space       core.Space
	lostRecords damage.Keys
	undecodable []core.Op // the deletions of the entries that raw has skipped
}

// Rewriter returns a Rewriter for core.SpaceData or core.SpaceRegister.
func (r *Replica) Rewriter(unguarded core.Store, space core.Space, lostRecords damage.Keys) *Rewriter {
	x := &Rewriter{live: r, space: space, lostRecords: lostRecords}
	opts := r.opts
	opts.Store = unguarded
	opts.SkipUndecodable = func(storeKey []byte) {
		x.undecodable = append(x.undecodable, core.Op{Key: bytes.Clone(storeKey), Delete: true})
	}
	x.raw = New(opts)
	return x
}

// Rewrite replaces the entries of span with the merged pages of other replicas. If keep is set, it
// merges the pages into the existing entries, although those may be old.
func (x *Rewriter) Rewrite(span damage.Span, pages []core.Page, keep bool) (err error) {
	if keep {
		err = x.keep(span)
	} else {
		lower, upper := span.Bounds([]byte{byte(x.space)})
		err = x.raw.store.DeleteRange(lower, upper, core.SyncLater)
	}
	var separate []string
	if err == nil && x.space == core.SpaceRegister {
		separate, err = x.restoreInline(span)
	}
	for i := 0; i < len(pages) && err == nil; i++ {
		err = x.add(pages[i].Entries)
	}
	if err == nil {
		err = x.markRegisters(span)
	}
	switch {
	case err != nil || x.live.Versions.coverage.Load() == nil:
		return err
	case x.space == core.SpaceRegister:
		return x.live.Versions.correctEntries(separate, x.raw.store)
	}
	return x.correctVersions(span)
}

// correctVersions makes the index of versions match the restored records of span.
func (x *Rewriter) correctVersions(span damage.Span) error {
	if mutants.Enabled(mutants.KeepVersionsOfLostRecords) {
		return nil
	}
	for more := true; more; {
		end, _, err := x.raw.Versions.correctPage(span, indexPageBytes)
		if err != nil {
			return err
		}
		_, span, more = span.Split(end)
	}
	return nil
}

// keep makes the entries of span usable. The index of deadlines may lack them, so it becomes
// incomplete.
func (x *Rewriter) keep(span damage.Span) error {
	err := x.raw.store.Apply([]core.Op{{Key: indexBegunKey, Delete: true}}, core.SyncLater)
	if err == nil && x.space == core.SpaceRegister {
		err = x.deleteUndecodable(span, func(span damage.Span) error {
			return x.raw.store.scanSeparate(span, func(uint64, []byte, []byte, *register.State) error { return nil })
		})
	}
	for _, part := range x.lostRecords.Within(span) {
		switch {
		case err != nil:
		case x.space == core.SpaceRegister:
			err = x.keepInline(part)
		default:
			err = x.deleteUndecodable(part, x.keepRecords)
		}
	}
	return err
}

// deleteUndecodable calls scan, and deletes the entries that it has skipped.
func (x *Rewriter) deleteUndecodable(span damage.Span, scan func(damage.Span) error) error {
	x.undecodable = nil
	if err := scan(span); err != nil {
		return err
	}
	return x.raw.store.Apply(x.undecodable, core.SyncLater)
}

// keepRecords deletes the records that lack a separately stored value. The others forget their last
// dot, because it may be outdated.
func (x *Rewriter) keepRecords(span damage.Span) error {
	lower, upper := span.Bounds(x.raw.store.prefix)
	return x.raw.store.scanBetween(x.raw.store.prefix, lower, upper, func(_ uint64, key []byte, h core.Head) error {
		next := core.Head{Record: h.Record} // markRegisters sets HasRegister again
		switch err := x.raw.store.readValues(key, &h, h.Record); {
		case errors.Is(err, errValueMissing):
			next.Record = nil
		case err != nil || (h.LastDot == vclock.Dot{} && !h.HasRegister && h.Register == nil):
			return err
		}
		return x.raw.writer.write(func(c *batch) error { return x.raw.writer.replaceHead(c, key, h, next) })
	})
}

// restoreInline restores the entries of the inline registers in intact records. It returns the keys
// of the other intact records that had a register.
func (x *Rewriter) restoreInline(span damage.Span) (separate []string, _ error) {
	for _, part := range (damage.Keys{span}).Without(x.lostRecords) {
		if err := x.live.Versions.scanVersionsIn(part, func(_ uint64, key []byte, h core.Head) error {
			c := newBatch()
			if h.Register != nil {
				c.markInline(key)
			} else if h.HasRegister {
				separate = append(separate, string(key))
			}
			return x.raw.writer.apply(c, core.SyncLater)
		}); err != nil {
			return nil, err
		}
	}
	return separate, nil
}

// keepInline copies the registers out of lost records.
func (x *Rewriter) keepInline(span damage.Span) error {
	lower, upper := span.Bounds(x.raw.store.prefix)
	return x.raw.store.scanBetween(x.raw.store.prefix, lower, upper, func(_ uint64, key []byte, h core.Head) error {
		if h.Register == nil {
			return nil
		}
		c := newBatch()
		s, err := x.raw.store.registerOf(key, &h)
		if err == nil {
			err = x.adopt(c, key, &s)
		}
		return cmp.Or(err, x.raw.writer.apply(c, core.SyncLater))
	})
}

// add merges records as Copier.MergePage does, or adopts registers as Copier.AdoptPage does.
func (x *Rewriter) add(entries []core.PageEntry) error {
	if x.space == core.SpaceData {
		_, err := x.raw.Copier.MergePage(entries)
		return err
	}
	c := newBatch()
	for _, k := range entries {
		other, err := register.DecodeState(k.Register)
		if err == nil {
			err = x.adopt(c, k.Key, &other)
		}
		if err != nil {
			return fmt.Errorf("copy register state of %q: %w", k.Key, err)
		}
	}
	return x.raw.Copier.bulk.Write(entries, func() error { return x.raw.writer.apply(c, core.SyncLater) })
}

// adopt is like writer.adopt, but does not write the key's record, which may be lost too. It skips
// an inline register that is intact.
func (x *Rewriter) adopt(c *batch, key []byte, other *register.State) error {
	own, inline, err := x.raw.store.readSeparate(key)
	if inline && !x.lostRecords.Has(key) {
		h, err := x.live.Versions.readVersions(key)
		if err != nil || h.Register != nil {
			return err
		}
	}
	next, changed := own.Adopt(other)
	if err != nil || !changed || x.raw.store.isOrphan(key) {
		return err
	}
	return x.raw.writer.add(c, change{key: key, old: keyState{register: own}, next: keyState{register: next}, writesRegister: true})
}

// markRegisters sets core.Head.HasRegister for the keys of span that have a register. When it
// restores registers, it skips the lost records, because their own restore will mark them.
//
// An unmarked head hides the register's value from gets. markRegisters therefore fails if an intact
// range has an undecodable head or register. The live replica reports that entry for healing.
func (x *Rewriter) markRegisters(span damage.Span) error {
	records, registers := x.raw, x.live
	if x.space == core.SpaceRegister {
		records, registers = x.live, x.raw
	}
	var failed error // a scan of x.raw ignores damage.ErrUndecodable
	err := registers.store.scanSeparate(span, func(_ uint64, key, _ []byte, s *register.State) error {
		if !s.HasValue() || (records == x.live && x.lostRecords.Has(key)) {
			return nil
		}
		err := records.markRegister(key)
		failed = cmp.Or(failed, err)
		return err
	})
	return cmp.Or(err, failed)
}

func (r *Replica) markRegister(key []byte) error {
	defer r.locks.lock(key).Unlock()
	h, err := r.store.readHead(key)
	if err != nil || h.HasRegister {
		return err
	}
	next := core.Head{LastDot: h.LastDot, HasRegister: true, Record: h.Record}
	return r.writer.write(func(c *batch) error { return r.writer.replaceHead(c, key, h, next) })
}
