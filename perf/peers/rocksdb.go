//go:build cgo && !norocksdb

package peers

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/linxGnu/grocksdb"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// rocksVariant is one configuration of RocksDB. Each has its own --engine name. --compaction tiered
// selects RocksDB's universal compaction.
type rocksVariant struct {
	direct     bool // reads, flushes and compactions use direct I/O
	sameMemory bool // memtable memory and flush size match Cambium's
}

func init() {
	for name, v := range map[string]rocksVariant{
		"rocksdb":             {},
		"rocksdb-direct":      {direct: true},
		"rocksdb-same-memory": {sameMemory: true},
	} {
		openers[name], settings[name] = v.open, v.settings
	}
}

func (v rocksVariant) sizing(cfg workload.Config) sizing {
	if v.sameMemory {
		return sameMemorySizing(cfg)
	}
	return defaultSizing(cfg)
}

type rocksEngine struct {
	db       *grocksdb.DB
	opts     *grocksdb.Options
	table    *grocksdb.BlockBasedTableOptions
	cache    *grocksdb.Cache
	write    *grocksdb.WriteOptions
	read     *grocksdb.ReadOptions
	counters rocksCounters
	kernel   kernelCount
	syncer   *periodicSyncer

	flushBytes int64 // memtable bytes per flush
}

func (v rocksVariant) open(dir string, cfg workload.Config) (adapter.Engine, error) {
	err := errors.Join(
		needOneOf("rocksdb", "--compaction", cfg.Compaction, "leveled", "tiered"),
		needOneOf("rocksdb", "--compression", cfg.Compression, "default", "none", "snappy", "zstd"),
	)
	if err != nil {
		return nil, err
	}
	s := v.sizing(cfg)
	r := &rocksEngine{
		opts:  grocksdb.NewDefaultOptions(),
		table: grocksdb.NewDefaultBlockBasedTableOptions(),
		cache: grocksdb.NewLRUCache(uint64(s.cache)),
		write: grocksdb.NewDefaultWriteOptions(),
		read:  grocksdb.NewDefaultReadOptions(),

		kernel: countKernel(), flushBytes: s.flushBytes(),
	}
	r.table.SetBlockCache(r.cache)
	r.table.SetFormatVersion(5)
	r.table.SetFilterPolicy(grocksdb.NewBloomFilterFull(10))
	r.table.SetCacheIndexAndFilterBlocks(true)
	r.table.SetCacheIndexAndFilterBlocksWithHighPriority(true)
	r.table.SetPinL0FilterAndIndexBlocksInCache(true)
	v.configure(r.opts, s, cfg)
	r.opts.SetBlockBasedTableFactory(r.table)
	r.counters = attachCounters(r.opts)
	if r.db, err = grocksdb.OpenDb(r.opts, dir); err != nil {
		r.release()
		return nil, err
	}
	switch cfg.Sync {
	case "per-write":
		r.write.SetSync(true)
	case "per-second":
		r.syncer = startSyncer(500*time.Millisecond, func() error { return r.db.FlushWAL(true) })
	case "none":
		r.syncer = startSyncer(time.Second, func() error { return r.db.FlushWAL(false) })
	}
	return r, nil
}

// configure translates cfg to RocksDB's options.
func (v rocksVariant) configure(o *grocksdb.Options, s sizing, cfg workload.Config) {
	o.SetCreateIfMissing(true)
	o.SetWriteBufferSize(uint64(s.memtable))
	o.SetMaxWriteBufferNumber(s.memtables)
	o.SetMinWriteBufferNumberToMerge(s.perFlush)
	o.SetMaxBackgroundJobs(s.compactions + 1) // with up to 7 jobs, RocksDB reserves one for flushes
	o.SetMaxOpenFiles(-1)
	o.SetBytesPerSync(1 << 20)
	// Like Cambium, buffer the WAL until it holds 1 MiB or the periodic syncer flushes it.
	o.SetManualWALFlush(cfg.Sync != "per-write")
	o.SetUseDirectReads(v.direct)
	o.SetUseDirectIOForFlushAndCompaction(v.direct)

	if cfg.Compaction == "tiered" {
		o.SetCompactionStyle(grocksdb.UniversalCompactionStyle)
		o.SetUniversalCompactionOptions(grocksdb.NewDefaultUniversalCompactionOptions())
	} else {
		o.SetLevelCompactionDynamicLevelBytes(true)
		o.SetMaxBytesForLevelBase(uint64(s.firstLevel))
		o.SetTargetFileSizeBase(uint64(s.flushBytes()))
	}
	switch cfg.Compression {
	case "default":
		o.SetCompression(grocksdb.SnappyCompression)
		o.SetBottommostCompression(grocksdb.ZSTDCompression)
	case "none":
		o.SetCompression(grocksdb.NoCompression)
	case "snappy":
		o.SetCompression(grocksdb.SnappyCompression)
	case "zstd":
		o.SetCompression(grocksdb.ZSTDCompression)
	}
}

func (r *rocksEngine) Put(key, value []byte) error {
	return errors.Join(r.db.Put(r.write, key, value), r.syncer.markDirty())
}

func (r *rocksEngine) Delete(key []byte) error {
	return errors.Join(r.db.Delete(r.write, key), r.syncer.markDirty())
}

func (r *rocksEngine) Apply(ops []adapter.Op) error {
	b := grocksdb.NewWriteBatch()
	defer b.Destroy()
	for _, op := range ops {
		if op.Delete {
			b.Delete(op.Key)
		} else {
			b.Put(op.Key, op.Value)
		}
	}
	return errors.Join(r.db.Write(r.write, b), r.syncer.markDirty())
}

func (r *rocksEngine) Get(key []byte, use func([]byte)) (bool, error) {
	v, err := r.db.GetPinned(r.read, key)
	if err != nil || !v.Exists() {
		return false, err
	}
	defer v.Destroy()
	use(v.Data())
	return true, nil
}

func (r *rocksEngine) Scan(start []byte, limit int, visit func(key, value []byte)) (int, error) {
	it := r.db.NewIterator(r.read)
	defer it.Close()
	n := 0
	if start == nil {
		it.SeekToFirst()
	} else {
		it.Seek(start)
	}
	for ; it.Valid(); it.Next() {
		visit(it.Key().Data(), it.Value().Data())
		if n++; n == limit {
			break
		}
	}
	return n, it.Err()
}

func (r *rocksEngine) Settle(ctx context.Context) error {
	flush := grocksdb.NewDefaultFlushOptions()
	defer flush.Destroy()
	if err := r.db.Flush(flush); err != nil {
		return err
	}
	return waitIdle(ctx, func() bool {
		// Do not wait for rocksdb.compaction-pending. Universal compaction can report a pending
		// compaction and then find nothing to compact.
		for _, name := range []string{
			"rocksdb.mem-table-flush-pending", "rocksdb.num-running-flushes", "rocksdb.num-running-compactions",
		} {
			if n, _ := r.db.GetIntProperty(name); n != 0 {
				return false
			}
		}
		return true
	})
}

func (r *rocksEngine) Stats() adapter.Stats {
	s := r.counters.stats()
	s.FlushBytes = r.flushBytes
	s.Writes = r.kernel.addUnattributed(s.Writes, "pages")
	debt, _ := r.db.GetIntProperty("rocksdb.estimate-pending-compaction-bytes")
	s.Debt = int64(debt)
	tree := r.db.GetColumnFamilyMetadata()
	for _, l := range tree.LevelMetas() {
		level := report.LevelStats{Level: l.Level(), Tables: len(l.SstMetas()), Bytes: int64(l.Size())}
		if level.Runs = min(1, level.Tables); level.Level == 0 {
			level.Runs = level.Tables
		}
		s.Levels = append(s.Levels, level)
	}
	return s
}

// Close flushes the WAL first, because RocksDB does not do so on close if manual_wal_flush is set.
func (r *rocksEngine) Close() error {
	err := errors.Join(r.syncer.stop(), r.db.FlushWAL(true))
	r.db.Close()
	r.release()
	return err
}

func (r *rocksEngine) release() {
	r.read.Destroy()
	r.write.Destroy()
	r.opts.Destroy()
	r.table.Destroy()
	r.cache.Destroy()
	r.counters.free()
}

// rocksVersion is the only RocksDB release that this version of the Go binding supports.
const rocksVersion = "7.8"

func (v rocksVariant) settings(cfg workload.Config) []setting {
	s := v.sizing(cfg)
	files, style, size := "page cache in addition to the block cache", "leveled, dynamic level sizes (tiered: universal with default options)", cli.Bytes(s.flushBytes())
	if v.direct {
		files = "direct I/O"
	}
	if cfg.Compaction == "tiered" {
		style, size = "universal with default options", "one sorted run"
	}
	list := append(commonSettings(s),
		setting{"version", rocksVersion + " through grocksdb " + moduleVersion("github.com/linxGnu/grocksdb")},
		setting{"written in", "C++; cgo adds about 0.1 µs per call"},
		syncSetting(cfg.Sync, "the benchmark syncs every 500 ms; writes never wait for it", "the WAL buffer is written after 1 MiB or 1 s"),
		setting{"filters and indexes", "in the cache at high priority; pinned for L0"},
		setting{"filter", "Bloom, 10 bits per key, every level"},
		setting{"compression", compressionName(cfg, "snappy; zstd 3 in the last level")},
		setting{"large values", "in tables (default)"},
		setting{"files", files},
		setting{"log", "page cache"},
		setting{"compaction", style},
		setting{"table size", size},
		setting{"background", fmt.Sprintf("1 flush and %d compactions", s.compactions)},
		setting{"stops writes", "default: slows at 20 L0 files, stops at 36"},
		setting{"not measured", "the manifest and rewritten or dropped WAL pages (reported as unattributed), the longest single stall; block reads are cache misses; timers and histograms are off"},
	)
	if cfg.Compaction == "tiered" {
		list = append(list, setting{"first level", "none"})
	}
	return list
}
