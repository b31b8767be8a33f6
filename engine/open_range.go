package engine

import (
	"bytes"

	"github.com/cambiumdb/cambium/internal/batch"
	"github.com/cambiumdb/cambium/internal/ikey"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// Open-ended range deletions.
//
// A range tombstone in RocksDB's format needs an end key, and no key is greater than all others. A
// Batch therefore encodes an open end as an empty end key, which no other range has. The commit
// leader replaces it with a key that is greater than every key that exists at that point in the
// commit order. Later writes have higher sequence numbers, so the tombstone does not affect them.
//
// The end key is the shortest run of 0xff bytes that is long enough. That is a single byte unless
// a key starts with 0xff, so the bounds of tables stay short in the manifest.

// closeOpenRanges returns a copy of c's batch in which every range deletion has an end key. The
// caller must hold queue.stageMu, so that no key is added in the meantime.
func (db *DB) closeOpenRanges(c *commit) ([]byte, error) {
	rs, err := db.loadReadState()
	if err != nil {
		return nil, err
	}
	defer rs.unref()
	n := rs.endKeyLen()
	for op := range batchOps(c.rep, c.count) {
		n = max(n, endKeyLen(op.Key))
	}
	size := int64(len(c.rep)) + int64(c.openRanges)*int64(n+batch.OpOverhead)
	if size > MaxBatchBytes {
		return nil, errBatchTooLarge()
	}
	end := bytes.Repeat([]byte{0xff}, n)
	rep := make([]byte, batch.HeaderLen, size)
	for op := range batchOps(c.rep, c.count) {
		if op.Kind == ikey.KindRangeDelete && len(op.Value) == 0 {
			op.Value = end
		}
		rep = batch.AppendOp(rep, op.Kind, op.Key, op.Value)
	}
	return rep, nil
}

// endKeyLen returns the length of the shortest run of 0xff bytes that is greater than key.
func endKeyLen(key []byte) int {
	n := 0
	for n < len(key) && key[n] == 0xff && !mutants.Enabled(mutants.EndOpenRangeEarly) {
		n++
	}
	return n + 1
}

// endKeyLen returns the length of a run of 0xff bytes that is greater than every key in rs.
func (rs *readState) endKeyLen() (n int) {
	for _, m := range append([]*memTable{rs.mem}, rs.immutable...) {
		it := m.NewIterator()
		if it.Last() {
			n = max(n, endKeyLen(it.Key().User))
		}
		it.Close()
	}
	for level, tables := range rs.version.Levels {
		if level > 0 && len(tables) > 0 {
			tables = tables[len(tables)-1:]
		}
		for _, t := range tables {
			need := endKeyLen(t.Largest.User)
			if t.Largest.IsExclusiveBound() && need > len(t.Largest.User) {
				need-- // the bound is such a run already; a longer one would grow with each deletion
			}
			n = max(n, need)
		}
	}
	return n
}
