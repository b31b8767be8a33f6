package engine

import (
	"bytes"
	"sort"

	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/iterator"
	"github.com/cambiumdb/cambium/internal/manifest"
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
			it.rangeDels = append(it.rangeDels, rangeDelCursor{run: len(runs), set: set, hidingSeq: m.HidingSeq()})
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
			return it.db.tables.newIterator(ts[i], sstable.IterOptions{Lower: it.lower, Upper: it.upper})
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

// rangeDelCursor looks up keys in the range tombstones of one sorted run. It remembers the region
// around the last key, so a scan usually needs two comparisons for each key.
type rangeDelCursor struct {
	run    int               // index of the run among the inputs of Iterator.merged
	tables []*manifest.Table // the run's tables that may have range tombstones; nil for a memtable

	// set holds the tombstones of the memtable, or of the table that covers region. From hidingSeq
	// on, they are newer than all entries that this memtable or table has in their ranges.
	set       *rangedel.Set
	hidingSeq uint64

	region     rangedel.Region
	positioned bool // region is valid
}

// seek returns the region around key for the reader it.
func (c *rangeDelCursor) seek(it *Iterator, key []byte) (*rangedel.Region, error) {
	if c.positioned && c.region.Contains(key) {
		return &c.region, nil
	}
	var err error
	if c.tables == nil {
		c.region = c.set.Region(key, it.readSeq)
	} else {
		c.region, err = c.searchTables(it, key)
	}
	c.positioned = err == nil
	return &c.region, err
}

// searchTables returns the region around key. It opens only the tables whose bounds contain key.
// There can be several if RocksDB split the versions of key across tables.
func (c *rangeDelCursor) searchTables(it *Iterator, key []byte) (region rangedel.Region, err error) {
	ts := c.tables
	i := sort.Search(len(ts), func(i int) bool { return bytes.Compare(ts[i].Smallest.User, key) > 0 })
	if i < len(ts) {
		region.End = ts[i].Smallest.User
	}
	for i--; i >= 0 && ts[i].Contains(key); i-- {
		if ts[i].SmallestSeq > it.readSeq {
			continue
		}
		t, err := it.db.tables.acquire(ts[i])
		if err != nil {
			return region, err
		}
		r := t.rangeDels.Region(key, it.readSeq)
		if r.Covered {
			c.set, c.hidingSeq = t.rangeDels, t.hidingSeq
		}
		t.release()
		region.Intersect(r)
	}
	if i >= 0 {
		region.Intersect(rangedel.Region{Start: rangedel.EndOf(ts[i].Largest)})
	}
	return region, nil
}
