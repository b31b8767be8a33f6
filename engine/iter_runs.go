package engine

import (
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
	"github.com/cambiumdb/cambium/sstable"
)

// openRuns returns an iterator for each sorted run, newest first, and sets up the range tombstone
// cursors. A sorted run is a memtable, an L0 table or a deeper level. openRuns takes logarithmic
// time for each run and opens no table.
func (it *Iterator) openRuns() []iterator.Iterator {
	rs := it.readState
	runs := make([]iterator.Iterator, 0, 1+len(rs.immutable)+len(rs.version.Levels[0])+manifest.NumLevels)
	addMemtable := func(m *memTable, readSeq uint64) {
		if set := m.RangeDels(); set != nil {
			c := rangeDelCursor{run: len(runs), loaded: true}
			c.use(set, m.HidingSeq(), readSeq)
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
	if it.own != nil {
		addMemtable(it.own, it.ownSeq)
	}
	for m := range rs.memtables() {
		addMemtable(m, it.readSeq)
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
	return iterator.NewConcat(it.order, len(ts),
		func(i int) (ikey.Key, ikey.Key) { return ts[i].Smallest, ts[i].Largest },
		func(i int) (iterator.Iterator, error) {
			if s := &ts[i].Stats; ts[i].SmallestSeq > it.readSeq || (s.Known && s.RangeDeletes > 0 && s.RangeDeletes == s.Entries) {
				return iterator.NewSlice(nil), nil
			}
			return it.openTable(ts[i])
		})
}

// openTable returns an iterator over t. It is empty if the table's prefix filter rules out all keys
// within the bounds.
func (it *Iterator) openTable(t *manifest.Table) (iterator.Iterator, error) {
	r, err := it.db.tables.Acquire(t)
	if err != nil {
		return nil, err
	}
	may, err := r.MayContainRange(it.lower, it.upper)
	if may && err == nil {
		return r.NewIterator(sstable.IterOptions{Lower: it.lower, Upper: it.upper, OnClose: r.Release}), nil
	}
	r.Release()
	if err != nil {
		return nil, err
	}
	return iterator.NewSlice(nil), nil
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
	readSeq   uint64
	cursor    rangedel.Cursor // over set
}

func (c *rangeDelCursor) use(set *rangedel.Set, hidingSeq, readSeq uint64) {
	if mutants.Enabled(mutants.SeekPastNewerWrites) {
		hidingSeq = 0
	}
	c.set, c.hidingSeq, c.readSeq = set, hidingSeq, readSeq
	c.cursor.Reset(set, readSeq)
}

// cover is rangedel.Set.Cover for the run, at the iterator's sequence number.
func (c *rangeDelCursor) cover(it *Iterator, key []byte) (seq uint64, ok bool, err error) {
	if !c.loaded || !c.keys.Contains(it.order, key) {
		shared, err := c.load(it, key)
		c.loaded = err == nil && shared == nil
		if err != nil {
			return 0, false, err
		}
		if shared != nil {
			return it.coverSharedKey(key, shared)
		}
	}
	seq, ok = c.cursor.Cover(key)
	return seq, ok, nil
}

// load loads the tombstones around key. It opens only the tables whose bounds contain key. If
// RocksDB has split the versions of key across several tables, it returns those instead.
func (c *rangeDelCursor) load(it *Iterator, key []byte) (shared []*manifest.Table, _ error) {
	ts := c.tables
	end := sort.Search(len(ts), func(i int) bool { return it.order.Compare(ts[i].Smallest.User, key) > 0 })
	first := end
	for first > 0 && ts[first-1].Contains(key) {
		first--
	}
	c.keys = rangedel.Range{}
	c.use(nil, 0, it.readSeq)
	if end-first > 1 {
		return ts[first:end], nil
	}
	if first > 0 {
		if c.keys.Start = it.order.End(ts[first-1].Largest); c.keys.Start == nil {
			c.keys.Start = append([]byte{}, key...)
		}
	}
	if end < len(ts) {
		c.keys.End = nonNil(ts[end].Smallest.User)
	}
	if first == end || ts[first].SmallestSeq > it.readSeq {
		return nil, nil
	}
	t, err := it.db.tables.Acquire(ts[first])
	if err != nil {
		return nil, err
	}
	defer t.Release()
	c.use(t.TruncatedRangeDels(), t.HidingSeq, it.readSeq)
	return nil, nil
}

// coverSharedKey is like cover, for a key whose versions are in all of the tables ts.
func (it *Iterator) coverSharedKey(key []byte, ts []*manifest.Table) (newest uint64, covered bool, _ error) {
	for _, meta := range ts {
		t, err := it.db.tables.Acquire(meta)
		if err != nil {
			return 0, false, err
		}
		if seq, ok := t.TruncatedRangeDels().Cover(key, it.readSeq); ok {
			newest, covered = max(newest, seq), true
		}
		t.Release()
	}
	return newest, covered, nil
}
