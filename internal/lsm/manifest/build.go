package manifest

import (
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/invariants"
)

// builder applies edits to a base version to produce a new version. Apply uses it for a single
// edit, and Recover for all edits in a manifest.
type builder struct {
	base           *Version
	basePlacements map[uint64]placement // the tables of base; filled on first use
	tables         map[uint64]placement // tables that the edits added, moved or deleted
	blobs          map[uint64]*Blob     // blob files that the edits added or changed

	deepestLevel int      // see foldLevels
	spilled      []*Table // see foldLevels
	unchecked    bool     // the order of the keys is unknown, so build cannot validate the tree
}

// placement is a table and the level that it is on.
type placement struct {
	level int // noLevel if the table is not in the tree
	table *Table
}

const noLevel = -1

func newBuilder(base *Version) *builder {
	return &builder{base: base, tables: make(map[uint64]placement), blobs: make(map[uint64]*Blob)}
}

// apply applies an edit in the same order as RocksDB: new blob files, blob garbage, deleted tables,
// added tables.
func (b *builder) apply(e *Edit) error {
	for i := range e.BlobsAdded {
		if err := b.addBlob(e.BlobsAdded[i]); err != nil {
			return err
		}
	}
	for _, g := range e.BlobGarbage {
		if err := b.addGarbage(g); err != nil {
			return err
		}
	}
	for _, d := range e.Deleted {
		p := b.find(d.Num)
		if p.level != d.Level || d.Level == noLevel {
			return fmt.Errorf("cannot delete table %06d from level %d: it is %s", d.Num, d.Level, describeLevel(p.level))
		}
		b.tables[d.Num] = placement{level: noLevel}
	}
	for _, a := range e.Added {
		if a.Table == nil || a.Level < 0 || a.Table.Num > maxFileNum {
			return fmt.Errorf("cannot add table %v to level %d: invalid table, level or file number", a.Table, a.Level)
		}
		if p := b.find(a.Table.Num); p.level != noLevel {
			return fmt.Errorf("cannot add table %06d to level %d: it is already %s", a.Table.Num, a.Level, describeLevel(p.level))
		}
		b.shareRefs(a.Table)
		b.tables[a.Table.Num] = placement{a.Level, a.Table}
	}
	return nil
}

// shareRefs sets up the reference count of an added table. If the table is moving from another
// level, it shares the count of the base version's Table for that file, which may be a different
// object.
func (b *builder) shareRefs(t *Table) {
	if old, ok := b.basePlacements[t.Num]; ok {
		if old.table != t {
			t.refs = old.table.refs
		}
	} else if t.refs == nil {
		t.refs = new(atomic.Int32)
	}
}

func describeLevel(level int) string {
	if level == noLevel {
		return "not in the tree"
	}
	return fmt.Sprintf("on level %d", level)
}

// find returns a table's placement after the edits applied so far.
func (b *builder) find(num uint64) placement {
	if p, touched := b.tables[num]; touched {
		return p
	}
	if b.basePlacements == nil {
		b.basePlacements = make(map[uint64]placement)
		for level, tables := range b.base.Levels {
			for _, t := range tables {
				b.basePlacements[t.Num] = placement{level, t}
			}
		}
	}
	if p, ok := b.basePlacements[num]; ok {
		return p
	}
	return placement{level: noLevel}
}

// mutableBlob returns the builder's private copy of a blob file's metadata, or nil if the file does
// not exist.
func (b *builder) mutableBlob(num uint64) *Blob {
	if own := b.blobs[num]; own != nil {
		return own
	}
	old := b.base.Blobs[num]
	if old == nil {
		return nil
	}
	own := *old
	b.blobs[num] = &own
	return &own
}

func (b *builder) addBlob(add Blob) error {
	if add.Num > maxFileNum {
		return fmt.Errorf("cannot add blob file %d: file number is out of range", add.Num)
	}
	if b.blobs[add.Num] != nil || b.base.Blobs[add.Num] != nil {
		return fmt.Errorf("cannot add blob file %06d: it already exists", add.Num)
	}
	if add.GarbageCount != 0 || add.GarbageBytes != 0 {
		return fmt.Errorf("cannot add blob file %06d with garbage: record the garbage in Edit.BlobGarbage", add.Num)
	}
	add.refs = new(atomic.Int32)
	b.blobs[add.Num] = &add
	return nil
}

func (b *builder) addGarbage(g BlobGarbage) error {
	own := b.mutableBlob(g.Num)
	if own == nil {
		return fmt.Errorf("cannot record garbage in blob file %06d: it is not in the tree", g.Num)
	}
	if g.Count > own.Count-own.GarbageCount || g.Bytes > own.Bytes-own.GarbageBytes {
		return fmt.Errorf("new garbage of %d values and %d bytes exceeds the live part of %s", g.Count, g.Bytes, own)
	}
	own.GarbageCount += g.Count
	own.GarbageBytes += g.Bytes
	return nil
}

// build validates and returns the new version, which has no references yet. It also returns the
// blob files that the version no longer includes, in no particular order. If a table is on a level
// beyond NumLevels, the error is an *UnsupportedError.
func (b *builder) build() (v *Version, removed []*Blob, err error) {
	v = &Version{Family: b.base.Family}
	var added [NumLevels][]*Table
	var touched [NumLevels]bool
	for num, p := range b.tables {
		if p.level >= NumLevels {
			return nil, nil, unsupported("table %06d is on level %d, but there are only %d levels (num_levels)", num, p.level, NumLevels)
		}
		if p.level != noLevel {
			if p.table.Order != v.Order { // a table that is only moving has readers
				p.table.Order = v.Order
			}
			added[p.level] = append(added[p.level], p.table)
			touched[p.level] = true
		}
		if p, ok := b.basePlacements[num]; ok {
			touched[p.level] = true
		}
	}
	for level, old := range b.base.Levels {
		v.Levels[level] = old
		if touched[level] {
			v.Levels[level] = b.buildLevel(level, old, added[level])
		}
	}
	if v.spilled = len(b.spilled); v.spilled > 0 {
		v.Levels[0] = append(v.Levels[0], b.spilled...)
	}
	removed = b.buildBlobs(v)
	if b.unchecked {
		return v, removed, nil
	}
	if err := v.Check(); err != nil {
		return nil, nil, err
	}
	if invariants.Enabled && v.spilled == 0 {
		b.checkAgainstRebuild(v)
	}
	return v, removed, nil
}

// buildLevel merges the remaining tables of a level with the added ones.
func (b *builder) buildLevel(level int, old, added []*Table) []*Table {
	out := make([]*Table, 0, len(old)+len(added))
	for _, t := range old {
		if _, touched := b.tables[t.Num]; !touched {
			out = append(out, t)
		}
	}
	if len(added) == 0 {
		return out
	}
	if level == 0 { // L0 is small, and a new table can change its sort key (see newestFirst)
		out = append(out, added...)
		sortTables(0, out)
		return out
	}
	sortTables(level, added)
	kept := out
	out = make([]*Table, 0, len(kept)+len(added))
	for _, t := range added {
		n, _ := slices.BinarySearchFunc(kept, t, bySmallest)
		out = append(append(out, kept[:n]...), t)
		kept = kept[n:]
	}
	return append(out, kept...)
}

// buildBlobs fills in v.Blobs and returns the blob files that it dropped. It follows RocksDB's
// rule. A blob file is kept if it is the OldestBlob of some table. It is also kept if it has live
// values and is not older than every table's OldestBlob.
func (b *builder) buildBlobs(v *Version) (removed []*Blob) {
	if len(b.base.Blobs) == 0 && len(b.blobs) == 0 {
		return nil
	}
	all := maps.Clone(b.base.Blobs)
	if all == nil {
		all = make(map[uint64]*Blob, len(b.blobs))
	}
	maps.Copy(all, b.blobs)
	linked := make(map[uint64]bool)
	oldest := ^uint64(0)
	for _, tables := range v.Levels {
		for _, t := range tables {
			if all[t.OldestBlob] != nil {
				linked[t.OldestBlob] = true
				oldest = min(oldest, t.OldestBlob)
			}
		}
	}
	for num, blob := range all {
		if num < oldest || (!linked[num] && blob.GarbageCount >= blob.Count) {
			removed = append(removed, blob)
			delete(all, num)
		}
	}
	v.Blobs = all
	return removed
}

// checkAgainstRebuild rebuilds every level with a full sort and panics if the result differs from
// v.
func (b *builder) checkAgainstRebuild(v *Version) {
	var levels [NumLevels][]*Table
	for level, tables := range b.base.Levels {
		for _, t := range tables {
			if _, touched := b.tables[t.Num]; !touched {
				levels[level] = append(levels[level], t)
			}
		}
	}
	for _, p := range b.tables {
		if p.level != noLevel {
			levels[p.level] = append(levels[p.level], p.table)
		}
	}
	for level, tables := range levels {
		sortTables(level, tables)
		invariants.Check(slices.Equal(tables, v.Levels[level]), "level %d: incremental build gave %v, full rebuild gave %v", level, v.Levels[level], tables)
	}
}
