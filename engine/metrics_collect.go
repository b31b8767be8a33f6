package engine

import (
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
	"github.com/cambiumdb/cambium/wal"
)

// Metrics returns the current statistics of the database. It lists the directory and stats some
// files, but reads no file contents and does not wait for stalled writes. The fields are not
// sampled atomically. After Close, Metrics returns the zero value.
func (db *DB) Metrics() Metrics {
	var m Metrics
	rs, err := db.loadReadState()
	if err != nil {
		return m
	}
	defer rs.unref()
	m.VisibleSeq = db.visibleSeq.Load()
	m.DroppedTails = slices.Clone(db.droppedTails)
	m.Levels = db.levelMetrics(rs.version)
	m.Memtables = MemtableMetrics{ActiveBytes: rs.mem.Bytes(), Sealed: len(rs.immutable), Limit: db.budget.memtable,
		FlushBytes: db.budget.flushBytes()}
	for _, s := range rs.immutable {
		m.Memtables.SealedBytes += s.Bytes()
	}
	c := db.cache.Metrics()
	m.Cache = CacheMetrics{Capacity: c.Capacity, Bytes: c.Bytes, PinnedBytes: c.PinnedBytes,
		Entries: int64(c.Entries), Hits: int64(c.Hits), Misses: int64(c.Misses), Evictions: int64(c.Evictions),
		CompressedBytes: c.CompressedBytes, CompressedHits: int64(c.CompressedHits)}
	m.WriteStats = db.writeStats.snapshot()
	m.CumulativeWriteStats = db.cumulativeStats.current(m.WriteStats)
	m.Reads = db.readMetrics()
	m.Space = db.space(rs.version)
	m.Pinned = db.pinnedMetrics(rs)
	m.Corruptions = db.corruptions(rs.version)
	m.OpenFiles = db.tables.files.Len()
	log := db.walState()
	m.WAL = log.metrics
	m.Stalls = db.stall.metrics(log)
	m.Stalls.MaxStall = db.opts.MaxStall
	if limit, _ := db.writeController(rs).rate(); !math.IsInf(limit, 1) {
		m.Stalls.RateLimit = int64(limit)
	}
	m.Iterators = int(db.openIterators.Load())
	db.snaps.mu.Lock()
	m.Snapshots = len(db.snaps.seqs)
	db.snaps.mu.Unlock()

	debt := rs.debt() // may be slow the first time, so compute it outside the lock
	db.mu.Lock()
	bg := &db.background
	m.Compaction = CompactionMetrics{Flushes: bg.flushes, Compactions: bg.compactions, Moves: bg.moves,
		Running: bg.compacting + bg.manual, Debt: debt, Duration: bg.duration}
	if bg.flushing {
		m.Compaction.Running++
	}
	db.mu.Unlock()
	return m
}

func (db *DB) levelMetrics(v *manifest.Version) []LevelMetrics {
	out := make([]LevelMetrics, len(v.Levels))
	for i, tables := range v.Levels {
		out[i] = LevelMetrics{Level: i, Tables: len(tables), Bytes: v.LevelBytes(i), Runs: min(1, len(tables))}
		if i == 0 {
			out[i].Runs = len(tables)
		}
	}
	for _, s := range db.policyFor(v, 0).Scores(v) {
		if s.Level < len(out) {
			out[s.Level].Score = s.Score
		}
	}
	return out
}

func (db *DB) readMetrics() ReadMetrics {
	c := &db.tables.counters
	return ReadMetrics{
		Gets: db.reads.gets.Load(), TablesProbed: db.reads.tablesProbed.Load(),
		FilterChecks: int64(c.FilterChecks.Load()), FilterNegatives: int64(c.FilterNegatives.Load()),
		FilterFalsePositives: int64(c.FilterFalsePositives.Load()),
		BlockReads:           int64(c.BlockReads.Load()), BlockBytes: int64(c.BlockBytes.Load()),
	}
}

// walState holds the WAL's metrics, including the time that writes waited for it.
type walState struct {
	metrics                 WALMetrics
	stalls                  int64
	stallTime, longestStall time.Duration
}

func (db *DB) walState() (s walState) {
	log := db.currentWAL()
	if log == nil {
		return s
	}
	w := log.Metrics()
	s.metrics = WALMetrics{Segments: len(log.Segments()), Bytes: int64(w.Bytes), Records: int64(w.Records),
		Syncs: int64(w.Syncs), Groups: int64(w.Groups), Commits: int64(w.GroupedCommits), MaxGroup: int64(w.MaxGroup)}
	s.stalls, s.stallTime, s.longestStall = int64(w.Stalls), w.StallTime, w.LongestStall
	return s
}

// currentWAL returns the WAL, or nil if there is none. It uses db.mu rather than queue.stageMu,
// which is held for as long as writes are stalled.
func (db *DB) currentWAL() *wal.Log {
	db.mu.Lock()
	defer db.mu.Unlock()
	return db.wal
}

// space returns the disk usage. The sizes of live tables come from version, and all others from the
// file system.
func (db *DB) space(version *manifest.Version) SpaceMetrics {
	var s SpaceMetrics
	live := make(map[uint64]bool)
	for _, t := range slices.Concat(version.Levels[:]...) {
		s.Tables += int64(t.Size)
		live[t.Num] = true
	}
	names, err := db.fs.List(db.dir)
	if err != nil {
		return s
	}
	var manifestBytes int64
	for _, n := range names {
		t, num, ok := filename.Parse(n)
		if !ok || (t != filename.Log && t != filename.Blob && t != filename.Manifest && t != filename.Table) || t == filename.Table && live[num] {
			continue
		}
		info, err := db.fs.Stat(filename.Path(db.dir, t, num))
		if err != nil {
			continue
		}
		switch t {
		case filename.Log:
			s.Logs += min(info.Size(), vfs.Allocated(info)) // sparse on a nearly full disk
		case filename.Table:
			s.OtherTables += info.Size()
		case filename.Blob:
			s.Blobs += vfs.Allocated(info) // excludes holes
		case filename.Manifest:
			manifestBytes += info.Size()
		}
	}
	s.Reserve = db.reserve.held()
	s.Disk = s.Tables + s.OtherTables + s.Blobs + s.Logs + s.Reserve + manifestBytes
	return s
}
