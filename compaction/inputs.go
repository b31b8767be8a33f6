package compaction

import (
	"fmt"
	"maps"
	"sync"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
)

// inputs holds the state that all subcompactions of a plan share about its input tables.
type inputs struct {
	env        *Env
	plan       *Plan
	tombstones *rangedel.Set // range tombstones of all tables, truncated to each table's bounds
	covering   *rangedel.Set // the same, plus those of the newer tables if the plan is a purge
	skipped    droppedInputs

	mu       sync.Mutex        // guards the fields below
	expected map[uint64]uint64 // table number -> point entries according to the table's properties
	unknown  bool              // some opened table has no usable entry count
}

func newInputs(env *Env, plan *Plan, elision *tombstoneElision) (*inputs, error) {
	in := &inputs{env: env, plan: plan, expected: make(map[uint64]uint64)}
	var all rangedel.List
	for _, input := range plan.Inputs {
		for _, t := range input.Tables {
			list, err := in.rangeDels(t)
			if err != nil {
				return nil, err
			}
			all = append(all, plan.clipOf(input).tombstones(list)...)
		}
	}
	in.tombstones = rangedel.NewSet(env.Version.Order, all)
	newer, err := in.newerRangeDels()
	if err != nil {
		return nil, err
	}
	in.covering = in.tombstones
	if len(newer) > 0 {
		in.covering = rangedel.NewSet(env.Version.Order, append(newer, all...))
	}
	in.skipped = findDroppedInputs(env, plan, elision, in.covering)
	return in, nil
}

// rangeDels returns the range tombstones of t. It opens t only if the table may have any.
func (in *inputs) rangeDels(t *manifest.Table) (rangedel.List, error) {
	if t.Stats.Known && t.Stats.RangeDeletes == 0 {
		return nil, nil // recordExpected checks this if the table is opened
	}
	r, release, err := in.env.OpenTable(t)
	if err != nil {
		return nil, err
	}
	defer release()
	return r.RangeDels().TruncateToBounds(t.Order, t.Smallest, t.Largest), nil
}

// recordExpected records the number of point entries that the properties of an opened table
// declare. It also checks that the table's statistics do not omit range tombstones.
func (in *inputs) recordExpected(t *manifest.Table, r *sstable.Reader) error {
	p := r.Properties()
	if t.Stats.Known && t.Stats.RangeDeletes == 0 && len(r.RangeDels()) > 0 {
		return fmt.Errorf("table %06d has range tombstones, but its statistics report none", t.Num)
	}
	in.mu.Lock()
	defer in.mu.Unlock()
	if p.NumEntries == 0 || p.NumRangeDeletions > p.NumEntries {
		in.unknown = true
	} else {
		in.expected[t.Num] = p.NumEntries - p.NumRangeDeletions
	}
	return nil
}

// verifyCount checks that the number of entries that the parts of a plan have read matches the
// counts in the tables' properties.
func verifyCount(parts []*inputs, read uint64) error {
	var expected uint64
	tables := make(map[uint64]uint64)
	for _, in := range parts {
		if in.unknown {
			return nil
		}
		if b := in.plan.backfill; b != nil {
			expected += uint64(len(b.entries))
		}
		maps.Copy(tables, in.expected)
	}
	for _, n := range tables {
		expected += n
	}
	if read != expected {
		return fmt.Errorf("read %d entries, but the properties of the input tables declare %d", read, expected)
	}
	return nil
}

// inputReader reads the input entries of one subcompaction. It opens all L0 tables at once, and the
// tables of each deeper level one at a time.
type inputReader struct {
	in    *inputs
	keys  keyRange
	reuse *blockReuser // nil if blocks are not reused

	merged   iterator.Iterator
	releases []func() // functions that release the open table readers
}

// open returns an unpositioned iterator that merges all inputs. The iterator may return keys
// outside r.keys. The caller must call close even if open fails.
func (r *inputReader) open() (iterator.Iterator, error) {
	var its []iterator.Iterator
	for _, input := range r.in.plan.Inputs {
		tables := r.tables(input)
		clip := r.in.plan.clipOf(input)
		if input.Level > 0 {
			if len(tables) > 0 {
				its = append(its, clip.iterator(r.openLevel(tables, input.Level == r.in.plan.Output)))
			}
			continue
		}
		for _, t := range tables {
			it, release, err := r.openTable(t, false)
			if err != nil {
				for _, it := range its {
					it.Close()
				}
				return nil, err
			}
			r.releases = append(r.releases, release)
			its = append(its, clip.iterator(it))
		}
	}
	if b := r.in.plan.backfill; b != nil {
		its = append(its, iterator.NewSlice(b.entries)) // the merge never seeks, so any order works
	}
	r.merged = iterator.NewMerging(r.in.env.Version.Order, its...)
	return r.merged, nil
}

// tables returns the tables of input that this reader has to read.
func (r *inputReader) tables(input Input) (out []*manifest.Table) {
	for _, t := range input.Tables {
		if !r.in.skipped.tables[t.Num] && rangeOf(t).overlaps(r.keys) {
			out = append(out, t)
		}
	}
	return out
}

// openLevel returns an iterator over the tables of a sorted level that keeps one table open at a
// time.
func (r *inputReader) openLevel(tables []*manifest.Table, reusable bool) iterator.Iterator {
	at := len(r.releases)
	r.releases = append(r.releases, func() {})
	bounds := func(i int) (smallest, largest ikey.Key) { return tables[i].Smallest, tables[i].Largest }
	return iterator.NewConcat(r.in.env.Version.Order, len(tables), bounds, func(i int) (iterator.Iterator, error) {
		// The previous table's iterator is closed, so release its reader.
		r.releases[at]()
		r.releases[at] = func() {}
		it, release, err := r.openTable(tables[i], reusable)
		if err == nil {
			r.releases[at] = release
		}
		return it, err
	})
}

// openTable returns an iterator over t and a function that releases its reader. reusable is true
// for tables in the output level, whose compressed blocks the output may reuse.
func (r *inputReader) openTable(t *manifest.Table, reusable bool) (iterator.Iterator, func(), error) {
	table, release, err := r.in.env.OpenTable(t)
	if err != nil {
		return nil, nil, err
	}
	if err := r.in.recordExpected(t, table); err != nil {
		release()
		return nil, nil, err
	}
	o := sstable.IterOptions{Compaction: true, Readahead: r.in.env.readahead(r.in.plan), Upper: r.keys.hi}
	if r.reuse != nil && reusable {
		o.OnBlock = r.reuse.observe
	}
	return table.NewIterator(o), release, nil
}

// close closes the iterators and then releases the table readers. It is idempotent.
func (r *inputReader) close() error {
	var err error
	if r.merged != nil {
		err = r.merged.Close()
	}
	for _, release := range r.releases {
		release()
	}
	r.merged, r.releases = nil, nil
	return err
}
