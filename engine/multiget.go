package engine

import (
	"errors"
	"slices"
	"sync"
)

// MultiGet returns the values of keys, in the same order, all read from one consistent state of the
// database. An element is nil if its key has no value, and empty but not nil if the value is empty.
// The caller owns the returned slices.
//
// MultiGet looks the keys up in sorted order and uses up to 16 goroutines, so that disk reads
// overlap. If it returns an error, the values are incomplete and should be ignored.
func (db *DB) MultiGet(keys [][]byte) ([][]byte, error) { return db.defaultFamily.MultiGet(keys) }

// MultiGet is like DB.MultiGet, for this family.
func (f *Family) MultiGet(keys [][]byte) ([][]byte, error) { return f.reader().multiGet(keys) }

func (r reader) multiGet(keys [][]byte) ([][]byte, error) {
	rs, readSeq, err := r.begin()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	now := r.family.db.now().UnixMilli()
	order := make([]int, len(keys))
	for i, key := range keys {
		if err := checkComparable(r.family.meta.Order, key); err != nil {
			return nil, err
		}
		order[i] = i
	}
	slices.SortFunc(order, func(a, b int) int { return r.family.meta.Order.Compare(keys[a], keys[b]) })

	out := make([][]byte, len(keys))
	lookUp := func(part []int) error {
		for _, i := range part {
			err := rs.getAt(keys[i], readSeq, now, func(value []byte) error {
				out[i] = append(make([]byte, 0, len(value)), value...)
				return nil
			})
			if err != nil && !errors.Is(err, ErrNotFound) {
				return err
			}
		}
		return nil
	}
	workers := min(multiGetWorkers, len(keys)/multiGetShare)
	if workers < 2 {
		return out, lookUp(order)
	}
	errs := make([]error, workers)
	var wg sync.WaitGroup
	for w := range workers {
		part := order[w*len(order)/workers : (w+1)*len(order)/workers]
		wg.Go(func() { errs[w] = lookUp(part) })
	}
	wg.Wait()
	return out, errors.Join(errs...)
}

// MultiGet uses at most multiGetWorkers goroutines. Each looks up at least multiGetShare adjacent
// keys, which often share a block.
const (
	multiGetWorkers = 16
	multiGetShare   = 4
)
