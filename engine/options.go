package engine

import (
	"fmt"
	"log/slog"
	"maps"
	"time"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/memory"
	"github.com/cambiumdb/cambium/internal/lsm/private"
	"github.com/cambiumdb/cambium/sstable/block"
	"github.com/cambiumdb/cambium/wal"
)

// Sync is a policy for when a write is acknowledged, relative to when it becomes durable.
//
// Policies can be mixed from write to write, and a synced write also makes all earlier writes
// durable. Under every policy, the database recovers a prefix of the committed writes after a
// crash. It never loses a write from the middle or part of a batch. If only the process crashes or
// is killed, it loses no acknowledged write.
type Sync uint8

const (
	// SyncDefault means SyncPerWrite in Options. In WriteOptions it means the policy set in
	// Options.
	SyncDefault Sync = iota
	// SyncPerWrite acknowledges a write once the WAL has been fsynced. No acknowledged write is
	// lost in a crash or a power failure. Concurrent writers share one fsync.
	SyncPerWrite
	// SyncPerSecond fsyncs the WAL in the background. A power failure or a crash of the operating
	// system loses at most the last second of acknowledged writes. To keep that bound, a write
	// blocks while the oldest unsynced write is more than a second old.
	SyncPerSecond
	// SyncNone acknowledges a write without waiting for an fsync. The WAL is written out within a
	// second. A power failure loses any data that the disk had not yet persisted.
	SyncNone
)

// String returns "default", "per-write", "per-second" or "none".
func (s Sync) String() string {
	switch s {
	case SyncDefault:
		return "default"
	case SyncPerWrite:
		return "per-write"
	case SyncPerSecond:
		return "per-second"
	case SyncNone:
		return "none"
	}
	return fmt.Sprintf("Sync(%d)", uint8(s))
}

func (s Sync) policy() wal.Policy {
	switch s {
	case SyncPerSecond:
		return wal.PerSecond
	case SyncNone:
		return wal.None
	}
	return wal.PerWrite
}

// Compaction is a compaction policy. The policy may differ from one Open to the next; background
// compactions then gradually reshape the LSM tree.
type Compaction uint8

const (
	// Leveled keeps one sorted run per level, with each level up to 16 times larger than the one
	// above. It has the lowest read and space amplification, and the highest write amplification.
	Leveled Compaction = iota
	// Tiered allows about 14 sorted runs, and lets the upper levels grow to 0.6 times the size of
	// the last level. It has the lowest write amplification, but reads search more runs and the
	// database may take up to twice the space.
	Tiered
)

// String returns "leveled" or "tiered".
func (c Compaction) String() string {
	switch c {
	case Leveled:
		return "leveled"
	case Tiered:
		return "tiered"
	}
	return fmt.Sprintf("Compaction(%d)", uint8(c))
}

// Compression selects the compression algorithm for newly written data. Existing data remains
// readable under any setting.
type Compression uint8

const (
	// DefaultCompression uses Snappy for blob files and for the upper levels, which are rewritten
	// often. It uses zstd for the last two levels, which hold most of the data, except where
	// samples show that zstd would save less than a twelfth over Snappy.
	DefaultCompression Compression = iota
	// NoCompression stores all data uncompressed.
	NoCompression
	// Snappy uses Snappy for all levels and for blob files.
	Snappy
	// Zstd uses zstd for all levels and for blob files.
	Zstd
)

// String returns "default", "none", "snappy" or "zstd".
func (c Compression) String() string {
	switch c {
	case DefaultCompression:
		return "default"
	case NoCompression:
		return "none"
	case Snappy:
		return "snappy"
	case Zstd:
		return "zstd"
	}
	return fmt.Sprintf("Compression(%d)", uint8(c))
}

// Clock supplies the wall-clock time against which TTLs are measured. Now must be safe for
// concurrent use and must not call into the DB. The time may jump. If it moves backward, expired
// values that have not yet been compacted away become visible again. A panic of Now fails the
// database, like one of a Comparator.
type Clock interface{ Now() time.Time }

// Options configures a database. The zero value of every field selects a default that suits most
// programs, and a nil *Options selects all the defaults. Open copies the struct. Options may
// differ from one Open to the next, except for Comparator and MergeOperator.
//
// Compaction, Compression, MinBlobSize, Comparator, MergeOperator and PrefixExtractor configure the
// default column family. The other fields apply to the whole database.
type Options struct {
	// Sync is the policy for writes that do not set WriteOptions.Sync. The default is SyncPerWrite.
	// The other policies are faster but can lose the latest writes in a power failure.
	Sync Sync
	// ErrorIfExists makes Open return ErrExists if the directory already contains a database.
	ErrorIfExists bool
	// AcceptForeignMerges opens a database in which RocksDB may have changed merged values. Without
	// it, an open returns ErrUnsupported if a family has a merge operator, and RocksDB has used
	// another operator or none, or has written a table with values that expire. Set the option for
	// one Open and compact the database, so that no table keeps operands for the other operator.
	// The option also lets Ingest accept tables with such operands.
	AcceptForeignMerges bool
	// Compaction is the compaction policy. The default is Leveled.
	Compaction Compaction
	// Compression selects how tables and blob files are compressed. With DefaultCompression and
	// Zstd, writes that do not wait for a sync are also compressed in the WAL. NoCompression costs
	// disk space and bandwidth, and Zstd costs CPU.
	Compression Compression
	// DisableWALAndL0Compression writes the WAL and L0 tables uncompressed, regardless of
	// Compression. It saves CPU on the write path and costs disk bandwidth: twice as much for
	// values that compress 2:1. Compactions compress the data when they rewrite it, but a table
	// that is only moved to a lower level stays uncompressed.
	DisableWALAndL0Compression bool

	// Comparator defines the order of the keys. If it is nil, a new database is ordered bytewise,
	// and an existing one keeps the built-in comparator that it has.
	Comparator *Comparator
	// MergeOperator enables Merge. If it is nil, the database keeps the built-in operator that it
	// has, if any.
	MergeOperator *MergeOperator
	// PrefixExtractor adds key prefixes to the filters of new tables. If it is zero, the database
	// keeps the extractor that it has, if any.
	PrefixExtractor PrefixExtractor
	// CompactionFilter, if not nil, lets compactions delete keys by a rule of the program.
	CompactionFilter *CompactionFilter
	// Families configures column families other than the default one, by name. Open creates those
	// that do not exist. It also opens all families that are not listed, with their stored options.
	Families map[string]FamilyOptions

	// MemoryBudget is the memory in bytes shared by the memtables, the block cache (including table
	// indexes and filters), iterators and compaction buffers. Memtables and the cache are allocated
	// outside the Go heap. The default is a quarter of the machine's memory or of the cgroup limit,
	// whichever is lower, but at most 1 GiB. On a 32-bit system the default is at most 256 MiB, and
	// a budget above 1 GiB is reduced to that.
	//
	// The minimum is MinMemoryBudget. The budget is not a hard limit, and heavy writes can exceed
	// it. The excess is largest below 64 MiB, because the buffers have a minimum size. Open logs a
	// warning to Options.Logger for a budget below 64 MiB.
	MemoryBudget int64
	// MemoryPool, if not nil, is a budget that this database shares with others. MemoryBudget must
	// then be 0. Metrics.Cache describes the cache of the whole pool.
	MemoryPool *MemoryPool
	// MemtableSize is the size in bytes at which a memtable is full and becomes immutable. The
	// memtables of all column families count together. The default is DefaultMemtableSize. The
	// value is clamped to between 64 KiB and a quarter of MemoryBudget. The upper limit is lower
	// for budgets between 32 and 224 MiB.
	//
	// One flush merges up to 16 immutable memtables into one table per column family, as long as
	// they total at most 128 MiB and fit in the budget. Larger memtables lower write amplification
	// and lengthen recovery after a crash.
	MemtableSize int64
	// MaxOpenFiles limits the file descriptors for reading tables and blob files. Other files are
	// reopened when a read misses the block cache. The WAL, the manifest and the files being
	// written need about 10 more descriptors. The default is a quarter of the process's limit
	// (RLIMIT_NOFILE). Databases that use this default and the default FS share that quarter.
	MaxOpenFiles int
	// MaxKeyBytes is the length limit for keys in writes. The default is DefaultMaxKeyBytes and the
	// maximum is LimitKeyBytes. Long keys make table indexes larger.
	MaxKeyBytes int
	// MaxValueBytes is the length limit for values in writes. The default is DefaultMaxValueBytes
	// and the maximum is LimitValueBytes. Several copies of a value are in memory while it is being
	// written.
	MaxValueBytes int
	// MinBlobSize is the length in bytes at or above which a value is stored in a blob file instead
	// of a table. Values with a TTL always stay in tables. The default is DefaultMinBlobSize, and a
	// negative number disables blob files. A change applies only to data written afterwards.
	//
	// Compactions do not copy values in blob files, which avoids most of their write amplification.
	// The cost is an extra read for each such value. In addition, values under 16 KiB, or any
	// values on a file system that cannot punch holes, may take up to 1.5 times their size until
	// garbage collection rewrites their blob files.
	MinBlobSize int64
	// CompactionThreads is the number of goroutines that may compact concurrently, from 1 to 64.
	// They run separate compactions or share a large one. The default is half of GOMAXPROCS, but at
	// least 1 and at most 4. With the default, the engine uses twice as many, up to GOMAXPROCS,
	// while the database is idle or compactions are far behind. An explicit value is never doubled.
	// More threads take more CPU and disk time from reads and writes.
	CompactionThreads int
	// CompactionRate limits the bytes per second that all compactions together write. Flushes are
	// not counted. The default of 0 adapts to the load: there is no limit while the application
	// writes little, and otherwise the limit is high enough to reduce the backlog. A lower rate
	// leaves more disk bandwidth for reads, but delays writes if compactions cannot keep up.
	CompactionRate int64
	// DisableCatchUp keeps Close from running the compactions that are due. By default it runs a
	// bounded amount of them if the database has been open for less than a minute, so that a
	// short-lived program reclaims space. If such a program exits without Close, the next Open may
	// run them instead, and the option disables that too. It suits a server that must stop at once.
	DisableCatchUp bool
	// VerifyRate limits the bytes per second that one call of Verify reads. The default is 64
	// MiB/s, and a negative number removes the limit. Check is never limited.
	VerifyRate int64
	// PaceCompactions makes compactions run only as fast as the writes and the backlog require,
	// while the database is serving reads or writes. A compaction that only keeps up with the
	// writes then runs for as little as 4 % of the time. Other compactions run for at least a
	// quarter, as flushes do even without the option. The option lowers tail latency if the engine
	// shares its CPUs with other work, but reads have to search more sorted runs for longer. It
	// also limits Verify to a quarter of VerifyRate while the database is busy, and prefetching
	// into the cache to 2 % of the time.
	PaceCompactions bool
	// MaxStall is the longest that a write waits for flushes and compactions to catch up, for
	// example while the disk hangs. The write then fails with ErrStalled. The default is
	// DefaultMaxStall. A lower value reports overload sooner but fails writes that would have
	// succeeded. A higher value suits bulk loads.
	MaxStall time.Duration

	// FS is the file system that holds the database. The default is the operating system's, with
	// direct I/O. See NewMemFS for an alternative.
	FS FS
	// Logger receives messages about recovery, background errors and other events. By default
	// nothing is logged.
	Logger *slog.Logger
	// Events, if not nil, holds callbacks for flushes, compactions, ingests, stalls, background
	// errors and damaged files.
	Events *Events
	// Clock determines when values expire. The default is the system clock.
	Clock Clock

	tuning tuning
	privateOptions
}

// privateOptions lets Options embed the holder under an unexported name.
type privateOptions = private.Holder

// nodeOptions returns the options that only the cluster's node sets.
func (o *Options) nodeOptions() *private.Options { return private.Of(&o.privateOptions) }

// WriteOptions configures one write. A nil *WriteOptions selects the database's sync policy and no
// TTL.
type WriteOptions struct {
	// Sync overrides Options.Sync for this write, unless it is SyncDefault.
	Sync Sync
	// TTL, if positive, makes the value expire that long after the call, rounded up to a whole
	// millisecond. An expired value reads as absent. A negative TTL is invalid.
	//
	// TTL applies to Put and to the new value of CompareAndSwap. Deletes ignore it. Merge and
	// Apply reject it. In a batch, use Batch.PutTTL instead.
	TTL time.Duration
}

// Defaults and limits for the fields of Options.
const (
	// DefaultMaxKeyBytes is the default of Options.MaxKeyBytes.
	DefaultMaxKeyBytes = 1 << 10
	// DefaultMaxValueBytes is the default of Options.MaxValueBytes.
	DefaultMaxValueBytes = 10 << 20
	// LimitKeyBytes is the highest allowed Options.MaxKeyBytes.
	LimitKeyBytes = 64 << 10
	// LimitValueBytes is the highest allowed Options.MaxValueBytes.
	LimitValueBytes = 1 << 30
	// DefaultMemtableSize is the default of Options.MemtableSize.
	DefaultMemtableSize = 64 << 20
	// DefaultMinBlobSize is the default of Options.MinBlobSize.
	DefaultMinBlobSize = 4 << 10
	// MinMemoryBudget is the lowest allowed Options.MemoryBudget.
	MinMemoryBudget = 8 << 20
	// DefaultMaxStall is the default of Options.MaxStall.
	DefaultMaxStall   = time.Minute
	maxDefaultBudget  = 1 << 30
	defaultVerifyRate = 64 << 20
)

// withDefaults returns a copy of o with the defaults filled in, or an error that names the first
// invalid field. o may be nil.
func (o *Options) withDefaults() (Options, error) {
	var r Options
	if o != nil {
		r = *o
	}
	if r.Sync == SyncDefault {
		r.Sync = SyncPerWrite
	}
	if r.Sync > SyncNone {
		return r, badOption("Sync", r.Sync, "one of the Sync constants")
	}
	if err := r.validateFamilies(); err != nil {
		return r, err
	}
	r.Families = maps.Clone(r.Families)
	switch {
	case r.MemoryPool != nil && r.MemoryBudget != 0 && r.MemoryBudget != r.MemoryPool.pool.Budget:
		return r, badOption("MemoryBudget", r.MemoryBudget, "0, because MemoryPool is set")
	case r.MemoryPool != nil && r.MemoryPool.pool.Budget < MinMemoryBudget:
		return r, badOption("MemoryPool", r.MemoryPool.pool.Budget, fmt.Sprintf("a pool of at least %d bytes (8 MiB)", MinMemoryBudget))
	case r.MemoryPool != nil:
		r.MemoryBudget = r.MemoryPool.pool.Budget
	case r.MemoryBudget == 0:
		r.MemoryBudget = min(maxDefaultBudget, max(MinMemoryBudget, min(sysinfo.AvailableMemory(), addressableMemory())/4))
	}
	r.MemoryBudget = min(r.MemoryBudget, addressableMemory())
	if r.MemoryBudget < MinMemoryBudget {
		return r, badOption("MemoryBudget", r.MemoryBudget, fmt.Sprintf("at least %d bytes (8 MiB)", MinMemoryBudget))
	}
	if r.MemtableSize < 0 {
		return r, badOption("MemtableSize", r.MemtableSize, "a positive number of bytes, or 0 for the default")
	}
	if r.MemtableSize == 0 {
		r.MemtableSize = DefaultMemtableSize
	}
	r.MemtableSize = max(64<<10, min(r.MemtableSize, memory.MemtableLimit(r.MemoryBudget)/2))
	if r.MaxOpenFiles == 0 {
		r.MaxOpenFiles = sharedFilesLimit()
	}
	if r.MaxOpenFiles < 0 {
		return r, badOption("MaxOpenFiles", r.MaxOpenFiles, "a positive number, or 0 for the default")
	}
	if r.MaxKeyBytes == 0 {
		r.MaxKeyBytes = DefaultMaxKeyBytes
	}
	if r.MaxKeyBytes < 1 || r.MaxKeyBytes > LimitKeyBytes {
		return r, badOption("MaxKeyBytes", r.MaxKeyBytes, fmt.Sprintf("1 to %d", LimitKeyBytes))
	}
	if r.MaxValueBytes == 0 {
		r.MaxValueBytes = DefaultMaxValueBytes
	}
	if r.MaxValueBytes < 1 || r.MaxValueBytes > LimitValueBytes {
		return r, badOption("MaxValueBytes", r.MaxValueBytes, fmt.Sprintf("1 to %d", LimitValueBytes))
	}
	if r.MinBlobSize == 0 {
		r.MinBlobSize = DefaultMinBlobSize
	}
	if r.CompactionThreads == 0 {
		r.CompactionThreads, r.tuning.spareThreads = defaultCompactionThreads()
	}
	if r.CompactionThreads < 1 || r.CompactionThreads > 64 {
		return r, badOption("CompactionThreads", r.CompactionThreads, "1 to 64")
	}
	if r.CompactionRate < 0 {
		return r, badOption("CompactionRate", r.CompactionRate, "a positive number of bytes per second, or 0 to adapt to the load")
	}
	if r.VerifyRate == 0 {
		r.VerifyRate = defaultVerifyRate
	}
	if r.MaxStall == 0 {
		r.MaxStall = DefaultMaxStall
	}
	if r.MaxStall < 0 {
		return r, badOption("MaxStall", r.MaxStall, "a positive duration, or 0 for the default")
	}
	if r.Logger == nil {
		r.Logger = slog.New(slog.DiscardHandler)
	}
	r.Logger = slog.New(recoveringHandler{r.Logger.Handler()})
	if r.FS == nil {
		r.FS = vfs.OS(r.Logger)
	}
	if r.Events == nil {
		r.Events = &Events{}
	}
	if r.Clock == nil {
		r.Clock = systemClock{}
	}
	r.tuning = r.tuning.withDefaults()
	return r, nil
}

func badOption(name string, got any, want string) error {
	return fmt.Errorf("option %s is %v, want %s: %w", name, got, want, ErrInvalidArgument)
}

type systemClock struct{}

func (systemClock) Now() time.Time { return time.Now() }

// blobCompression returns the compression for blob files. It is the same as for L0, because blob
// values are compressed during a flush, where speed matters most.
func (c Compression) blobCompression() block.Compression { return c.blockCompression(0, 0) }

// compressesWAL reports whether the WAL is compressed. RocksDB supports only zstd there.
func (o *Options) compressesWAL() bool {
	return !o.DisableWALAndL0Compression && (o.Compression == DefaultCompression || o.Compression == Zstd)
}

// blockCompression returns the compression for tables written to level. lastLevel is the deepest
// level that contains data.
func (c Compression) blockCompression(level, lastLevel int) block.Compression {
	switch c {
	case NoCompression:
		return block.None
	case Snappy:
		return block.Snappy
	case Zstd:
		return block.Zstd
	}
	if level >= 2 && level >= lastLevel-1 {
		return block.Zstd
	}
	return block.Snappy
}
