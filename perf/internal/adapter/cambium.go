package adapter

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
	"github.com/cambiumdb/cambium/sstable"
)

// BuiltIn returns the engines that are linked into kvbench itself.
func BuiltIn() Engines { return Engines{workload.Cambium: OpenCambium} }

// OpenCambium is the Opener for Cambium's engine.
func OpenCambium(dir string, cfg workload.Config) (Engine, error) {
	opts, err := cambiumOptions(cfg)
	if err != nil {
		return nil, err
	}
	c := &cambiumEngine{}
	opts.Events = &engine.Events{Flushed: c.flushed, Compacted: c.compacted}
	if c.db, err = engine.Open(dir, &opts); err != nil {
		return nil, err
	}
	return c, nil
}

// cambiumOptions translates cfg to engine options. Zero fields select the engine's defaults.
func cambiumOptions(cfg workload.Config) (engine.Options, error) {
	o := engine.Options{MemoryBudget: cfg.EngineBudget(), MemtableSize: int64(cfg.Memtable), MinBlobSize: int64(cfg.ValueThreshold),
		CompactionRate: int64(cfg.CompactionRate), MaxStall: cfg.MaxStall}
	var ok1, ok2, ok3 bool
	o.Sync, ok1 = map[string]engine.Sync{
		"per-write": engine.SyncPerWrite, "per-second": engine.SyncPerSecond, "none": engine.SyncNone,
	}[cfg.Sync]
	o.Compaction, ok2 = map[string]engine.Compaction{
		"leveled": engine.Leveled, "tiered": engine.Tiered,
	}[cfg.Compaction]
	o.Compression, ok3 = map[string]engine.Compression{
		"default": engine.DefaultCompression, "none": engine.NoCompression, "snappy": engine.Snappy, "zstd": engine.Zstd,
	}[cfg.Compression]
	if !ok1 || !ok2 || !ok3 {
		return o, cli.Usagef("cambium does not support one of --sync %q, --compaction %q and --compression %q", cfg.Sync, cfg.Compaction, cfg.Compression)
	}
	return o, nil
}

// CambiumMetadataBytes returns the total size of the filters and indexes of the closed database in
// dir.
func CambiumMetadataBytes(dir string) (int64, error) {
	entries, err := os.ReadDir(dir)
	if err != nil {
		return 0, err
	}
	var total uint64
	for _, e := range entries {
		if filepath.Ext(e.Name()) != ".sst" {
			continue
		}
		f, err := vfs.OS(nil).Open(filepath.Join(dir, e.Name()), vfs.Direct)
		if err != nil {
			return 0, err
		}
		table, err := sstable.Open(f, sstable.ReaderOptions{})
		if err != nil {
			return 0, err
		}
		total += table.Properties().FilterSize + table.Properties().IndexSize
		if err := table.Close(); err != nil {
			return 0, err
		}
	}
	return int64(total), nil
}

type cambiumEngine struct {
	db *engine.DB

	mu   sync.Mutex // guards jobs
	jobs []FinishedJob
}

func (c *cambiumEngine) flushed(f engine.FlushInfo) {
	c.addJob(FinishedJob{
		Job:   report.Job{Kind: "flush", From: -1, Duration: f.Duration, Written: f.Bytes},
		Start: time.Now().Add(-f.Duration),
	})
}

func (c *cambiumEngine) compacted(i engine.CompactionInfo) {
	j := report.Job{
		Kind: "compaction", Reason: i.Reason, From: i.FromLevel, To: i.ToLevel,
		Duration: i.Duration, Read: i.BytesRead, Written: i.BytesWritten,
	}
	if i.BytesWritten == 0 && i.OutputTables > 0 {
		j.Kind = "move"
	}
	c.addJob(FinishedJob{Job: j, Start: i.Start})
}

func (c *cambiumEngine) addJob(j FinishedJob) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.jobs = append(c.jobs, j)
}

// TakeJobs implements JobReporter.
func (c *cambiumEngine) TakeJobs() []FinishedJob {
	c.mu.Lock()
	defer c.mu.Unlock()
	jobs := c.jobs
	c.jobs = nil
	return jobs
}

func (c *cambiumEngine) Put(key, value []byte) error { return c.db.Put(key, value, nil) }

func (c *cambiumEngine) Apply(ops []Op) error {
	b := c.db.NewBatch()
	for _, op := range ops {
		if op.Delete {
			b.Delete(op.Key)
		} else {
			b.Put(op.Key, op.Value)
		}
	}
	return c.db.Apply(b, nil)
}

func (c *cambiumEngine) Get(key []byte, use func([]byte)) (bool, error) {
	err := c.db.View(key, func(v []byte) error {
		use(v)
		return nil
	})
	if errors.Is(err, engine.ErrNotFound) {
		return false, nil
	}
	return err == nil, err
}

// MultiGet implements MultiGetter.
func (c *cambiumEngine) MultiGet(keys [][]byte, use func(i int, value []byte)) error {
	values, err := c.db.MultiGet(keys)
	if err != nil {
		return err
	}
	for i, v := range values {
		if v != nil {
			use(i, v)
		}
	}
	return nil
}

func (c *cambiumEngine) Scan(start []byte, limit int, visit func(key, value []byte)) (int, error) {
	it := c.db.NewIterator(nil)
	n := 0
	for ok := it.SeekGE(start); ok; ok = it.Next() {
		visit(it.Key(), it.Value())
		n++
		if n == limit {
			break
		}
	}
	return n, errors.Join(it.Err(), it.Close())
}

func (c *cambiumEngine) Settle(ctx context.Context) error {
	if err := c.db.Flush(); err != nil {
		return err
	}
	return c.db.WaitIdle(ctx)
}

func (c *cambiumEngine) Close() error { return c.db.Close() }

func (c *cambiumEngine) Stats() Stats {
	m := c.db.Metrics()
	s := Stats{
		Debt: m.Compaction.Debt, FlushBytes: m.Memtables.FlushBytes, CacheBytes: m.Cache.Capacity,
		Stalls: report.StallStats{
			Count: m.Stalls.Count, Total: m.Stalls.Total, Longest: m.Stalls.Longest, LongestCause: m.Stalls.LongestCause, ByCause: m.Stalls.ByCause,
		},
		Reads: report.ReadStats{
			Gets: m.Reads.Gets, TablesProbed: m.Reads.TablesProbed,
			FilterChecks: m.Reads.FilterChecks, FilterNegatives: m.Reads.FilterNegatives,
			FilterFalsePositives: m.Reads.FilterFalsePositives,
			BlockReads:           m.Reads.BlockReads, BlockBytes: m.Reads.BlockBytes,
			CacheHits: m.Cache.Hits, CacheMisses: m.Cache.Misses,
		},
	}
	for _, r := range m.WriteStats.Rows {
		s.Writes = append(s.Writes, report.WriteRow(r))
	}
	for _, l := range m.Levels {
		s.Levels = append(s.Levels, report.LevelStats{Level: l.Level, Tables: l.Tables, Bytes: l.Bytes, Runs: l.Runs})
	}
	return s
}
