package engine

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/sstable"
)

var errStaleManifest = errorf(ErrCorruption, "the manifest has lost its last edits")

// checkUnlistedTables returns ErrCorruption if a table proves that RocksDB's manifest has lost its
// last edits. Open would delete that table as the leftover of a crash, but it has writes that are
// newer than the manifest and older than the WAL. The engine's own WAL shows such a loss by itself.
func (r *walReplayer) checkUnlistedTables(names []string) error {
	db := r.db
	// An interrupted flush of unlogged writes also leaves such a table, but keeps its WAL.
	if db.set.LogExists() || slices.Contains(names, filename.Base(filename.Log, db.set.LogNum())) {
		return nil
	}
	versions := db.set.All()
	defer versions.Unref()
	var newest uint64
	for _, t := range versions.Tables() {
		newest = max(newest, t.Num)
	}
	for _, name := range names {
		if t, num, ok := filename.Parse(name); !ok || t != filename.Table || num <= newest {
			continue
		}
		if seq := db.largestSeqOfRocksDBTable(name); seq > db.set.LastSeq() && (r.firstSeq == 0 || seq < r.firstSeq) {
			return fmt.Errorf("corruption: %s has writes that are neither in %s nor in the WAL: %w", name, r.manifestName(), errStaleManifest)
		}
	}
	return nil
}

// largestSeqOfRocksDBTable returns the highest sequence number among the readable entries of a
// table. It returns 0 if the table is unfinished, or is not RocksDB's.
func (db *DB) largestSeqOfRocksDBTable(name string) (seq uint64) {
	file, err := db.fs.Open(filename.Join(db.dir, name), vfs.Direct)
	if err != nil {
		return 0
	}
	r, err := sstable.Open(file, sstable.ReaderOptions{Orders: db.orders})
	if err != nil {
		return 0
	}
	defer r.Close()
	if !builtByRocksDB(r.Properties()) {
		return 0
	}
	for _, d := range r.RangeDels() {
		seq = max(seq, d.Seq)
	}
	it := r.NewIterator(sstable.IterOptions{NoFill: true})
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		seq = max(seq, it.Key().Seq())
	}
	return seq
}
