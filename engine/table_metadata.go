package engine

import "cmp"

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
	if metadata <= db.budget.cache/partitionDivisor/max(1, db.pool.databases.Load()) {
		return 0
	}
	return cmp.Or(db.opts.tuning.partitionSize, metadataPartitionSize)
}
