package engine

import (
	"bytes"
	"sort"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/iterator"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/mutants"
	"github.com/cambiumdb/cambium/internal/rangedel"
	"github.com/cambiumdb/cambium/sstable"
)

// openRuns returns an iterator for each sorted run, newest first, and sets up the range tombstone
// cursors. A sorted run is a memtable, an L0 table or a deeper level. openRuns takes logarithmic
// time for each run and opens no table.
func (it *Iterator) openRuns() []iterator.Iterator {
	rs := it.readState
	runs := make([]iterator.Iterator, 0, 1+len(rs.immutable)+len(rs.version.Levels[0])+manifest.NumLevels)
	addMemtable := func(m *memTable) {
		if set := m.RangeDels(); set != nil {
			c := rangeDelCursor{run: len(runs), loaded: true}
			c.use(set, m.HidingSeq(), it.readSeq)
			it.rangeDels = append(it.rangeDels, c)
		}
		runs = append(runs, m.NewIterator())
	}
	addTables := func(tables, withRangeDels []*manifest.Table) {
		if len(withRangeDels) > 0 {
			it.rangeDels = append(it.rangeDels, rangeDelCursor{run: len(runs), tables: withRangeDels})
		}
		runs = append(runs, it.newTablesIterator(tables))
	}
	addMemtable(rs.mem)
	for _, m := range rs.immutable {
		addMemtable(m)
	}
	l0 := rs.version.Overlaps(0, it.lower, it.upper)
	for i, t := range l0 {
		if mayHaveRangeDels(t) {
			addTables(l0[i:i+1], l0[i:i+1])
		} else {
			addTables(l0[i:i+1], nil)
		}
	}
	for level := 1; level < manifest.NumLevels; level++ {
		if tables := rs.version.Overlaps(level, it.lower, it.upper); len(tables) > 0 {
			addTables(tables, rs.tablesWithRangeDels(level))
		}
	}
	return runs
}

// newTablesIterator returns an iterator over the sorted, disjoint tables ts. It opens each table
// only when it reaches it, and only if the table may have an entry that the reader can see.
func (it *Iterator) newTablesIterator(ts []*manifest.Table) iterator.Iterator {
	return iterator.NewConcat(len(ts),
		func(i int) (ikey.Key, ikey.Key) { return ts[i].Smallest, ts[i].Largest },
		func(i int) (iterator.Iterator, error) {
			if s := &ts[i].Stats; ts[i].SmallestSeq > it.readSeq || s.Known && s.RangeDeletes > 0 && s.RangeDeletes == s.Entries {
				return iterator.NewSlice(nil), nil
			}
			return it.db.tables.newIterator(ts[i], sstable.IterOptions{Upper: it.upper})
		})
}

func mayHaveRangeDels(t *manifest.Table) bool { return !t.Stats.Known || t.Stats.RangeDeletes > 0 }

// tablesWithRangeDels returns the tables of level that may have range tombstones.
func (rs *readState) tablesWithRangeDels(level int) []*manifest.Table {
	rs.rangeDelOnce.Do(func() {
		for level, tables := range rs.version.Levels {
			for _, t := range tables {
				if mayHaveRangeDels(t) {
					rs.rangeDelLevels[level] = append(rs.rangeDelLevels[level], t)
				}
			}
		}
	})
	return rs.rangeDelLevels[level]
}

// rangeDelCursor looks up keys in the range tombstones of one sorted run.
type rangeDelCursor struct {
	run    int               // index of the run among the inputs of Iterator.merged
	tables []*manifest.Table // the run's tables that may have range tombstones; nil for a memtable

	// If loaded is true, set has the run's tombstones within keys. They are those of one memtable
	// or table, and hidingSeq is its HidingSeq.
	loaded    bool
	keys      rangedel.Range
	set       *rangedel.Set
	hidingSeq uint64
	cursor    rangedel.Cursor // over set
}

func (c *rangeDelCursor) use(set *rangedel.Set, hidingSeq, readSeq uint64) {
	if mutants.Enabled(mutants.SeekPastNewerWrites) {
		hidingSeq = 0
	}
	c.set, c.hidingSeq = set, hidingSeq
	c.cursor.Reset(set, readSeq)
}

// cover is rangedel.Set.Cover for the run, at the iterator's sequence number.
func (c *rangeDelCursor) cover(it *Iterator, key []byte) (seq uint64, ok bool, err error) {
	if !c.loaded || !c.keys.Contains(key) {
		err = c.load(it, key)
		if c.loaded = err == nil; err != nil {
			return 0, false, err
		}
	}
	seq, ok = c.cursor.Cover(key)
	return seq, ok, nil
}

// load loads the tombstones around key. It opens only the tables whose bounds contain key.
func (c *rangeDelCursor) load(it *Iterator, key []byte) error {
	ts := c.tables
	end := sort.Search(len(ts), func(i int) bool { return bytes.Compare(ts[i].Smallest.User, key) > 0 })
	first := end
	for first > 0 && ts[first-1].Contains(key) {
		first--
	}
	if end-first > 1 {
		return c.loadSharedKey(it, key, ts[first:end])
	}
	c.keys = rangedel.Range{}
	c.use(nil, 0, it.readSeq)
	if first > 0 {
		c.keys.Start = rangedel.EndOf(ts[first-1].Largest)
	}
	if end < len(ts) {
		c.keys.End = ts[end].Smallest.User
	}
	if first == end || ts[first].SmallestSeq > it.readSeq {
		return nil
	}
	t, err := it.db.tables.acquire(ts[first])
	if err != nil {
		return err
	}
	defer t.release()
	c.use(t.rangeDels, t.hidingSeq, it.readSeq)
	return nil
}

// loadSharedKey loads the tombstones for a key whose versions RocksDB split across the tables ts.
func (c *rangeDelCursor) loadSharedKey(it *Iterator, key []byte, ts []*manifest.Table) error {
	c.keys = rangedel.Range{Start: bytes.Clone(key), End: append(bytes.Clone(key), 0)}
	var covering rangedel.List
	for _, meta := range ts {
		t, err := it.db.tables.acquire(meta)
		if err != nil {
			return err
		}
		if seq, ok := t.rangeDels.Cover(key, it.readSeq); ok {
			covering = append(covering, rangedel.Tombstone{Start: c.keys.Start, End: c.keys.End, Seq: seq})
		}
		t.release()
	}
	c.use(rangedel.NewSet(covering), ikey.MaxSeq+1, it.readSeq)
	return nil
}
