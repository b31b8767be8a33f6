package engine

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// AsksForRetry reports whether a reader has given up because of a concurrent writer.
func AsksForRetry(err error) bool { return errors.Is(err, errKeepsChanging) }

// CurrentVersion calls fn with the current version.
func (db *DB) CurrentVersion(fn func(*manifest.Version)) {
	v := db.set.Current(0)
	defer v.Unref()
	fn(v)
}

// EachVersion calls fn with the current version of each column family.
func (db *DB) EachVersion(fn func(*manifest.Version)) {
	versions := db.set.All()
	defer versions.Unref()
	for _, v := range versions {
		fn(v)
	}
}

// TablesOfAllFamilies returns the tables in the current versions.
func (db *DB) TablesOfAllFamilies() []*manifest.Table {
	versions := db.set.All()
	defer versions.Unref()
	return versions.Tables()
}

// LiveFiles returns the sorted base names of the tables and blob files in the current versions.
func (db *DB) LiveFiles() []string {
	db.installMu.Lock() // Verify skips a file until reads use it
	defer db.installMu.Unlock()
	versions := db.set.All()
	defer versions.Unref()
	return slices.Sorted(slices.Values(stateFiles(versions.Snapshot()...)))
}

// HoldLargeWrites blocks all writes of large values until release is called.
func (db *DB) HoldLargeWrites() (release func()) {
	b := db.defaultFamily.getBatchFor(nil, make([]byte, db.budget.largeWrites))
	return func() { releaseBatch(b) }
}

// SaveWriteStats saves the cumulative write statistics, as maintenanceLoop does periodically.
func (db *DB) SaveWriteStats() { db.cumulativeStats.save(false) }

// FlushOften returns o with at most four memtables per flush, so that even a small database has
// tables. It also makes scans use the tombstone span cache for short runs of dead keys.
func FlushOften(o Options) *Options {
	o.tuning.maxPerFlush, o.tuning.skipsBeforeLookup = 4, 1
	return &o
}

// DeadRecords returns the known dead records of each punchable blob file, the number of files whose
// dead records are only partly known, and a count of the punching work that is outstanding.
func (db *DB) DeadRecords() (dead map[uint64]*blob.DeadSet, unknown, waiting int) {
	v := db.set.Current(0)
	defer v.Unref()
	h := &db.puncher
	h.mu.Lock()
	defer h.mu.Unlock()
	dead = make(map[uint64]*blob.DeadSet)
	for num := range punchableBlobFiles(v) {
		dead[num] = h.allDead(num)
		if h.unknown[num] {
			unknown++
		}
		if f := h.files[num]; f == nil || !f.ready.Empty() {
			waiting++
		}
	}
	return dead, unknown, waiting + len(h.pending)
}

// FindDead computes the dead records of each punchable blob file by scanning the tables.
func (db *DB) FindDead() (map[uint64]*blob.DeadSet, error) {
	v := db.set.Current(0)
	defer v.Unref()
	dead, _, err := findDeadRecords(context.Background(), db.tables, v, punchableBlobFiles(v))
	return dead, err
}

// FastMaintenance shortens the maintenance interval, so that tests do not wait for seconds.
func (o *Options) FastMaintenance() { o.tuning.maintenanceInterval = 20 * time.Millisecond }

// LimitReaders leaves memory for about as many table readers as o.MaxOpenFiles, if that is set.
func (o *Options) LimitReaders() { o.tuning.readerBytes = int64(o.MaxOpenFiles) * 3000 }

// LimitMemtablesPerFlush makes flushes smaller and more frequent.
func (o *Options) LimitMemtablesPerFlush(memtables int64) { o.tuning.maxPerFlush = memtables }

// CacheSpansOf makes scans cache the runs of at least that many dead keys.
func (o *Options) CacheSpansOf(keys int) { o.tuning.minSpanKeys = keys }

// ShrinkTree divides the target sizes of tables and levels by 2^bits.
func (o *Options) ShrinkTree(bits int) { o.tuning.shrinkBits = bits }

// ShrinkTables gives a small memtable the default proportions: one flush and two tables.
func (o *Options) ShrinkTables() {
	o.tuning.maxPerFlush = 1
	for 2*o.targetFileBytes() > o.MemtableSize {
		o.tuning.shrinkBits++
	}
}

// PartitionAbove shrinks the block cache so that new tables are partitioned once the database has
// the given bytes of indexes and filters. Few of those then stay pinned. The partitions are tiny.
func (o *Options) PartitionAbove(metadata int64) {
	o.tuning.cacheBytes, o.tuning.partitionSize = metadata*partitionDivisor, 70
}

// Purge rewrites every table that has garbage, as on a full disk.
func (db *DB) Purge() error { return db.defaultFamily.Purge() }

// Purge is like DB.Purge, for this family.
func (f *Family) Purge() error {
	defer f.db.scheduler.Schedule()
	err := f.purge(f.ctx, nil, nil, garbageRule{filters: true})
	f.db.installMu.Lock() // if DropFamily has caused the error, wait until it has marked the family
	defer f.db.installMu.Unlock()
	return cmp.Or(f.usable(), err)
}

// PickPurge reserves a purge of the newest table in L0, and returns a function that runs it.
func (db *DB) PickPurge() (run func() error) {
	db.mu.Lock()
	defer db.mu.Unlock()
	f := db.defaultFamily
	v := f.version()
	defer v.Unref()
	job := f.reserveJob(v, compaction.Purge(v, 0, v.Levels[0][0]), f.runAutomatic)
	return func() error { return job.Run(1) }
}

// PauseCompactions keeps automatic compactions from starting.
func (db *DB) PauseCompactions() { db.scheduler.PauseCompactions() }

// FastRetries shortens the delay before failed background work is retried.
func (o *Options) FastRetries() { o.tuning.retryDelay = 500 * time.Microsecond }

// Admit reserves disk space for b as Apply does, and leaves the write in flight.
func (db *DB) Admit(b *Batch) error {
	_, err := db.disk.Admit(db.ctx, b.rep, int64(b.count), db.opts.Sync.policy())
	return err
}

// CompactIsWaiting reports whether a call of Compact is waiting for another one.
func (db *DB) CompactIsWaiting() bool { return db.defaultFamily.manualCompactions.Load() > 1 }

// LiveFileBytes returns the size of the tables and of the values in blob files that they refer to.
func (db *DB) LiveFileBytes() int64 { return db.families.sizes.Load().Stored }

// NoSurveys is for tests that count the accesses to tables, or depend on the shape of the tree.
func (o *Options) NoSurveys() *Options {
	o.tuning.noSurveys = true
	return o
}

// ReplaceWAL acts as if the WAL had failed, and waits until another one has taken its place.
func (db *DB) ReplaceWAL() {
	old := db.currentWAL()
	db.walErrors.handle(errors.New("replaced by a test"))
	for db.currentWAL() == old {
		time.Sleep(time.Millisecond)
	}
}

// CompactionBlocked schedules compactions, and reports whether a due one does not fit on the disk.
func (db *DB) CompactionBlocked() bool {
	db.scheduler.Schedule()
	return db.disk.CompactionBlocked.Load()
}

// ManifestNum returns the number of the manifest that the database uses.
func (db *DB) ManifestNum() uint64 { return db.set.ManifestNum() }
