package engine

import (
	"bytes"
	"cmp"
	"errors"
	"io/fs"
	"iter"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// rewriteTables replaces each table that is damaged or refers to a damaged blob file.
func (r *repairer) rewriteTables() error {
	var kept []*repairTable
	for _, t := range r.tables {
		if t.damaged || slices.ContainsFunc(slices.Collect(maps.Keys(t.refs)), r.blobIsDamaged) {
			if !t.damaged && !r.merging {
				r.replaced = append(r.replaced, filename.Base(filename.Table, t.Num))
			} else {
				r.setAside(filename.Base(filename.Table, t.Num))
			}
			err := r.salvageTable(t.Table, func(s *sstable.Salvaged) (err error) {
				t, err = r.rewriteTable(t, s)
				return err
			})
			if err != nil {
				return err
			}
		}
		if t != nil {
			kept = append(kept, t)
		}
	}
	r.tables = kept
	return nil
}

// blobIsDamaged reports whether the values in a blob file must be copied. That includes a file that
// was never verified, because its references were in a block that was unreadable at the time.
func (r *repairer) blobIsDamaged(num uint64) bool { return r.blobs[num] == nil || r.blobs[num].damaged }

// rewriteTable writes the readable entries of t to a new table that can take its place, and reports
// the others. It returns nil if there are no readable entries.
func (r *repairer) rewriteTable(t *repairTable, s *sstable.Salvaged) (*repairTable, error) {
	it, rangeDels := r.readableEntries(t, s)
	defer it.Close()
	out, err := r.writeTable(t.family, it, rangeDels, t.level)
	if out == nil {
		if r.opts.DryRun && err == nil {
			out = &repairTable{Table: t.Table, family: t.family, refs: maps.Clone(t.refs)}
			maps.DeleteFunc(out.refs, func(num uint64, _ manifest.BlobRef) bool { return r.blobIsDamaged(num) })
		}
		return out, err
	}
	takePlace(out.Table, t.Table)
	out.rank = t.rank
	return out, nil
}

// takePlace gives t the bounds and the epoch of old, which keep the order of the level.
func takePlace(t, old *manifest.Table) {
	t.Smallest, t.Largest = old.Smallest, old.Largest
	t.SmallestSeq, t.LargestSeq = old.SmallestSeq, old.LargestSeq
	t.Extra = old.OrderFields()
}

// readableEntries returns the entries for the replacement of t, and reports the others.
func (r *repairer) readableEntries(t *repairTable, s *sstable.Salvaged) (iterator.Iterator, rangedel.List) {
	r.reportGaps(t, s)
	// The entries of an ingested table take their sequence number from the manifest. The table may
	// lack that number, and no checksum covers it there.
	seqOf := func(seq uint64) uint64 {
		if s.Properties.ExternalVersion > 0 && t.SmallestSeq == t.LargestSeq {
			return t.LargestSeq
		}
		return max(seq, t.SmallestSeq)
	}
	rangeDels := s.RangeDels.TruncateToBounds(t.Order, t.Smallest, t.Largest)
	for i := range rangeDels {
		rangeDels[i].Seq = seqOf(rangeDels[i].Seq)
	}
	var last []byte
	lastIsOperand := false
	it := newCallbackIter(func(emit func(ikey.Key, []byte) error) error {
		return s.Each(func(key ikey.Key, value []byte) error {
			if r.db.readOnly && last != nil && t.Order.Equal(key.User, last) && !lastIsOperand {
				return nil // an older version, which only a snapshot of the open database needs
			}
			last = append(slices.Grow(last[:0], 1), key.User...)
			lastIsOperand = key.Kind() == ikey.KindMerge
			kind, value, err := r.resolveBlobs(t.family, key, value)
			if err != nil {
				return err
			}
			return emit(ikey.Make(key.User, seqOf(key.Seq()), kind), value)
		})
	})
	return it, rangeDels
}

// reportGaps reports the keys that the unreadable parts of a table affect.
func (r *repairer) reportGaps(t *repairTable, s *sstable.Salvaged) {
	name, end := filename.Base(filename.Table, t.Num), t.Order.End(t.Largest)
	for _, g := range s.Gaps {
		if g.End == nil || bytes.Compare(g.End, end) > 0 {
			g.End = end
		}
		r.addRange(t.family, maxKey(g.Start, t.Smallest.User), g.End, name, lostBlocks)
	}
	// A tombstone with sequence number 0 deletes nothing.
	if s.RangeDelsLost && t.LargestSeq > 0 {
		r.addRange(t.family, t.Smallest.User, end, name, lostRangeDels)
	}
}

// resolveBlobs returns the kind and the value to write for an entry. If the entry refers to a
// damaged blob file, the result holds the value itself. If that is unreadable, the result is a
// tombstone, so that no older value of the key takes its place.
func (r *repairer) resolveBlobs(family *Family, key ikey.Key, value []byte) (ikey.Kind, []byte, error) {
	kind := key.Kind()
	indexes, err := blob.References(nil, kind, value)
	if err != nil || !slices.ContainsFunc(indexes, func(x blob.Index) bool { return r.blobIsDamaged(x.File) }) {
		return kind, value, err
	}
	var file uint64
	fetch := func(index []byte) ([]byte, error) {
		x, err := blob.DecodeIndex(index)
		if err != nil {
			return nil, err
		}
		file = x.File
		f, err := r.openFile(filename.Blob, file, vfs.Buffered)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		return blob.Salvage(f, key.User, x)
	}
	if kind == ikey.KindEntity {
		value, err = entity.Inline(value, entity.AllColumns, fetch)
	} else {
		kind = ikey.KindSet
		value, err = fetch(value)
	}
	if isRepairable(err) || errors.Is(err, fs.ErrNotExist) {
		r.addRange(family, key.User, append(bytes.Clone(key.User), 0), filename.Base(filename.Blob, file), lostValue)
		return ikey.KindDelete, nil, nil
	}
	return kind, value, err
}

// writeTable writes one table for the given level, and blob files for its large values. It returns
// nil if there is nothing to write. A dry run only reads the entries.
func (r *repairer) writeTable(f *Family, it iterator.Iterator, rangeDels rangedel.List, level int) (*repairTable, error) {
	if r.opts.DryRun {
		for ok := it.First(); ok && r.ctx.Err() == nil; ok = it.Next() {
		}
		return nil, cmp.Or(it.Err(), r.ctx.Err())
	}
	env := f.standaloneEnv(level)
	res, err := compaction.Flush(r.ctx, env, it, rangeDels)
	if err != nil || res == nil {
		return nil, err
	}
	r.created = append(r.created, stateFiles(res.Edit)...)
	for _, b := range res.Edit.BlobsAdded {
		r.blobs[b.Num] = &repairBlob{Blob: b}
	}
	t := &repairTable{Table: res.Tables[0], family: f, level: level, rank: res.Tables[0].Num}
	for _, ref := range t.Stats.BlobRefs {
		addBlobRef(&t.refs, ref)
	}
	return t, nil
}

// standaloneEnv returns the environment for writing tables that the open database will never read.
// It copies merge operands.
func (f *Family) standaloneEnv(level int) *compaction.Env {
	env := f.compactionEnv(&manifest.Version{Family: f.meta})
	env.Snapshots, env.PrepopulateCache, env.OnTableWrite, env.OnBlobWrite, env.Merger = nil, nil, nil, nil, nil
	env.WriterOptions = func(int) sstable.WriterOptions {
		return f.db.opts.tableOptions(&f.settings, level, manifest.NumLevels-1)
	}
	return env
}

// maxMergeInputs bounds the tables that a repair has open at the same time.
const maxMergeInputs = 16

// mergeTables replaces the tables of each column family by one sorted run in the last level. For
// each key it keeps the entry with the highest sequence number, and those that a merge operand
// needs. No order of the old tables would do, because the sequence numbers of overlapping tables
// can interleave.
func (r *repairer) mergeTables() error {
	for _, t := range r.tables {
		r.setAside(filename.Base(filename.Table, t.Num))
	}
	if r.opts.DryRun {
		return nil
	}
	var merged []*repairTable
	byFamily := r.tablesByFamily()
	for _, f := range r.db.families.all() {
		run, err := r.mergeRun(f.meta.Order, byFamily[f])
		if err != nil {
			return err
		}
		merged = append(merged, run...)
	}
	r.tables = merged
	return nil
}

// mergeRun merges the tables of one column family, one slice of the key space at a time.
func (r *repairer) mergeRun(order *ikey.Order, inputs []*repairTable) (run []*repairTable, _ error) {
	slices.SortFunc(inputs, func(a, b *repairTable) int { return order.CompareKeys(a.Smallest, b.Smallest) })
	var bounds [][]byte // the exclusive end of each slice
	var lo []byte
	size, target := uint64(0), uint64(r.db.opts.targetFileBytes())
	for _, t := range inputs {
		if size >= target && (lo == nil || order.Compare(t.Smallest.User, lo) > 0) {
			lo, size = nonNil(t.Smallest.User), 0
			bounds = append(bounds, lo)
		}
		size += t.Size
	}
	slices.SortFunc(inputs, func(a, b *repairTable) int { return cmp.Compare(b.rank, a.rank) })
	lo = nil
	for _, hi := range append(bounds, nil) {
		var merged []*repairTable // the result so far, which outranks the remaining inputs
		overlapping := slices.DeleteFunc(slices.Clone(inputs), func(t *repairTable) bool { return !t.Overlaps(lo, hi) })
		for group := range slices.Chunk(overlapping, maxMergeInputs-1) {
			t, err := r.mergeSlice(append(merged, group...), lo, hi)
			if err != nil {
				return nil, err
			}
			merged = nil
			if t != nil {
				merged = append(merged, t)
			}
		}
		run, lo = append(run, merged...), hi
	}
	return run, nil
}

// mergeSlice writes the keys in [lo, hi) to one table. inputs is in descending order of rank.
func (r *repairer) mergeSlice(inputs []*repairTable, lo, hi []byte) (*repairTable, error) {
	f := inputs[0].family
	var its []iterator.Iterator
	var rangeDels rangedel.List
	for _, t := range inputs {
		tr, err := r.openTable(t.Table)
		if err != nil {
			return nil, err
		}
		defer tr.Close()
		it := tr.NewIterator(sstable.IterOptions{Compaction: true})
		defer it.Close()
		seekLower(it, lo)
		its = append(its, it)
		rangeDels = append(rangeDels, tr.RangeDels().TruncateToBounds(f.meta.Order, t.Smallest, t.Largest)...)
	}
	it := newCallbackIter(func(emit func(ikey.Key, []byte) error) error { return emitNewest(f.meta.Order, its, hi, emit) })
	defer it.Close()
	return r.writeTable(f, it, rangeDels.Truncate(f.meta.Order, lo, hi), manifest.NumLevels-1)
}

// emitNewest calls emit with the newest entry of each user key before hi, and with the next older
// one after each merge operand. If sequence numbers are equal, the first iterator wins whatever the
// kinds of the entries, unlike in iterator.NewMerging.
func emitNewest(order *ikey.Order, its []iterator.Iterator, hi []byte, emit func(ikey.Key, []byte) error) error {
	var user []byte
	for {
		var best iterator.Iterator
		for _, it := range its {
			if err := it.Err(); err != nil {
				return err
			}
			if it.Valid() && (best == nil || cmp.Or(order.Compare(it.Key().User, best.Key().User), cmp.Compare(best.Key().Seq(), it.Key().Seq())) < 0) {
				best = it
			}
		}
		if best == nil || (hi != nil && order.Compare(best.Key().User, hi) >= 0) {
			return nil
		}
		if err := emit(best.Key(), best.Value()); err != nil {
			return err
		}
		k, oldest := best.Key(), uint64(0) // the entries down to oldest are superseded
		user = append(user[:0], k.User...)
		if k.Kind() == ikey.KindMerge {
			oldest = k.Seq()
		}
		for _, it := range its {
			for it.Valid() && order.Equal(it.Key().User, user) && it.Key().Seq() >= oldest {
				it.Next()
			}
		}
	}
}

// callbackIter presents the entries that a function emits as an iterator. It supports a single
// forward pass, which is all that compaction.Flush needs.
type callbackIter struct {
	iterator.Iterator // nil; the other methods must not be called

	next  func() (ikey.Key, []byte, bool)
	stop  func()
	key   ikey.Key
	value []byte
	err   error
}

var errStopEmitting = errors.New("the iterator was closed")

func newCallbackIter(produce func(emit func(ikey.Key, []byte) error) error) *callbackIter {
	it := &callbackIter{}
	it.next, it.stop = iter.Pull2(func(yield func(ikey.Key, []byte) bool) {
		it.err = produce(func(key ikey.Key, value []byte) error {
			if !yield(key, value) {
				return errStopEmitting
			}
			return nil
		})
	})
	return it
}

func (it *callbackIter) First() bool   { return it.Next() }
func (it *callbackIter) Key() ikey.Key { return it.key }
func (it *callbackIter) Value() []byte { return it.value }
func (it *callbackIter) Err() error    { return it.err }

func (it *callbackIter) Next() (ok bool) {
	it.key, it.value, ok = it.next()
	return ok
}

func (it *callbackIter) Close() error {
	it.stop()
	return nil
}
