package engine

import (
	"cmp"
	"sync/atomic"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable/block"
)

// A table's metadata is its index and its filter. Lookups are fastest if both are single blocks
// that stay pinned in the block cache, but the metadata of a large database does not fit there. Two
// limits keep it within the cache. The gap between them leaves room for the tables that compactions
// have replaced but that are still open.
const (
	// New tables are partitioned if the database's metadata exceeds 1/partitionDivisor of the
	// cache. Databases that share a cache divide that limit equally.
	partitionDivisor = 3
	// Table readers pin at most 1/pinDivisor of the cache.
	pinDivisor = 2

	metadataPartitionSize = 4 << 10
)

// Tables stop growing when the metadata of one takes 1/writerMetadataDivisor of the memory budget.
const writerMetadataDivisor = 64

// partitionSize returns sstable.WriterOptions.PartitionSize for a new table in a database with the
// given bytes of metadata. It does not depend on the level, because a table can move to the last
// level without being rewritten.
func (db *DB) partitionSize(metadata int64) int {
	if metadata <= db.budget.cache/partitionDivisor/max(1, db.pool.Databases.Load()) {
		return 0
	}
	return cmp.Or(db.opts.tuning.partitionSize, metadataPartitionSize)
}

// cachePrepopulator returns a function that offers a newly written block to the block cache. The
// block is likely to be read, and direct I/O keeps it out of the kernel's page cache.
//
// inputs are the tables that the blocks replace. If the cache is full and has had no hit since the
// call, the function evicts them early. The cache would otherwise be empty after the compaction.
//
// With AdaptiveCachePrepopulation it skips the block if the database is busy and serves no Get.
// Faulting in new cache memory costs about as much CPU as the rest of a flush. At other times, that
// option lets the blocks of a small family evict others.
func (f *Family) cachePrepopulator(version *manifest.Version, inputs []compaction.Input) func(k cache.Key, phys, raw []byte) {
	db := f.db
	adaptive := db.opts.nodeOptions().AdaptiveCachePrepopulation
	isSmall := adaptive && db.isSmallFamily(version)
	var replaced []*manifest.Table
	for _, in := range inputs {
		replaced = append(replaced, in.Tables...)
	}
	hits := &db.tables.Counters.CacheHits
	hitsAtStart := hits.Load()
	var evicted atomic.Int64
	return func(k cache.Key, phys, raw []byte) {
		if adaptive {
			db.load.sample()
			if _, _, busy := db.load.limiter.LastLoad(); busy && !db.load.recentGets.Load() {
				return
			}
			if isSmall {
				block.InsertFrequent(db.cache, k, phys)
				return
			}
		}
		if block.Prepopulate(db.cache, k, phys, raw) || hits.Load() != hitsAtStart {
			return
		}
		if next := evicted.Add(1) - 1; next < int64(len(replaced)) {
			db.cache.EvictFile(replaced[next].Num)
		}
	}
}

// isSmallFamily reports whether a column family takes under half of the database and a quarter of
// its memory. Such a family is typically an index, of which each block serves many keys.
func (db *DB) isSmallFamily(version *manifest.Version) bool {
	return diskspace.SizesOf(version).Stored < min(db.families.sizes.Load().Stored/2, db.pool.Share()/4)
}
