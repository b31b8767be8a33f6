package observe

import (
	"strconv"
	"time"
)

// Storage describes a node's storage engine and its disk. The metrics below explain the fields.
type Storage struct {
	Bytes               int64
	DiskFree, DiskTotal int64            // both are 0 if unknown
	FileBytes           map[string]int64 // by kind of file

	Stalls    int64
	StallTime map[string]time.Duration // by cause
	Stalled   bool

	Debt, Compactions, Flushes int64
	UserBytes                  int64
	WrittenBytes               map[string]int64 // by cause
	WriteAmplification         float64
	Levels                     []LevelSize

	MemtableBytes, CacheBytes, CacheCapacity int64
	CacheHits, CacheMisses, WALSyncs         int64
	WALSyncTime                              time.Duration
	CorruptFiles                             int
}

// LevelSize is the size of one level of the LSM tree.
type LevelSize struct {
	Bytes  int64
	Tables int
}

var (
	stored        = desc("store_bytes", "Disk space used by this node's store.")
	diskFree      = desc("disk_free_bytes", "Free space of the file system that holds the store.")
	diskTotal     = desc("disk_total_bytes", "Size of the file system that holds the store.")
	engineDisk    = desc("engine_disk_bytes", "Disk space used by each kind of file of the storage engine.", "kind")
	stalls        = desc("engine_write_stalls_total", "Times that writes had to wait for flushes, compactions or the WAL.")
	stallTime     = desc("engine_write_stall_seconds_total", "Time that writes were stalled.", "cause")
	stalled       = desc("engine_write_stalled", "1 while writes are stalled, and otherwise 0.")
	debt          = desc("engine_compaction_debt_bytes", "Estimated bytes that compactions still have to rewrite.")
	compactions   = desc("engine_compactions_total", "Completed compactions.")
	flushes       = desc("engine_flushes_total", "Completed flushes of memtables.")
	userBytes     = desc("engine_user_bytes_total", "Bytes of keys and values that the node has written to the storage engine.")
	writtenBytes  = desc("engine_written_bytes_total", "Bytes that the storage engine has written to disk.", "cause")
	amplification = desc("engine_write_amplification", "Bytes written to disk per byte written to the storage engine, since the node started.")
	levelBytes    = desc("engine_level_bytes", "Size of the tables in each level of the LSM tree.", "level")
	levelTables   = desc("engine_level_tables", "Number of tables in each level of the LSM tree.", "level")
	memtables     = desc("engine_memtable_bytes", "Memory used by memtables.")
	cacheHits     = desc("engine_cache_hits_total", "Block cache lookups that found their block.")
	cacheMisses   = desc("engine_cache_misses_total", "Block cache lookups that did not find their block.")
	cacheBytes    = desc("engine_cache_bytes", "Memory used by the block cache.")
	cacheCapacity = desc("engine_cache_capacity_bytes", "Current limit of the block cache.")
	walSyncs      = desc("engine_wal_syncs_total", "Fsyncs of the write-ahead log.")
	walSyncTime   = desc("engine_wal_sync_seconds_total", "Total duration of the fsyncs of the write-ahead log.")
	corruptFiles  = desc("engine_corrupt_files", "Damaged files that the storage engine has found and still uses.")
)

// These are the values of the "cause" labels. Each is exported from the start, so that rate() sees
// its first increase.
var (
	stallCauses = []string{"memtables", "l0files", "debt", "wal"}
	writeCauses = []string{"wal", "flush", "compaction", "blob", "manifest", "stats"}
)

func (s Storage) collect(to sink) {
	to.gauge(stored, float64(s.Bytes))
	if s.DiskTotal > 0 {
		to.gauge(diskFree, float64(s.DiskFree))
		to.gauge(diskTotal, float64(s.DiskTotal))
	}
	for kind, n := range s.FileBytes {
		to.gauge(engineDisk, float64(n), kind)
	}

	to.counter(stalls, float64(s.Stalls))
	for _, cause := range stallCauses {
		to.counter(stallTime, s.StallTime[cause].Seconds(), cause)
	}
	to.flag(stalled, s.Stalled)
	to.gauge(debt, float64(s.Debt))
	to.counter(compactions, float64(s.Compactions))
	to.counter(flushes, float64(s.Flushes))

	to.counter(userBytes, float64(s.UserBytes))
	for _, cause := range writeCauses {
		to.counter(writtenBytes, float64(s.WrittenBytes[cause]), cause)
	}
	to.gauge(amplification, s.WriteAmplification)
	for i, l := range s.Levels {
		to.gauge(levelBytes, float64(l.Bytes), strconv.Itoa(i))
		to.gauge(levelTables, float64(l.Tables), strconv.Itoa(i))
	}

	to.gauge(memtables, float64(s.MemtableBytes))
	to.counter(cacheHits, float64(s.CacheHits))
	to.counter(cacheMisses, float64(s.CacheMisses))
	to.gauge(cacheBytes, float64(s.CacheBytes))
	to.gauge(cacheCapacity, float64(s.CacheCapacity))
	to.counter(walSyncs, float64(s.WALSyncs))
	to.counter(walSyncTime, s.WALSyncTime.Seconds())
	to.gauge(corruptFiles, float64(s.CorruptFiles))
}
