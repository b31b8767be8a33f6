package engine

import (
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/wal"
)

// Metrics returns the current statistics of the database. It lists the directory and stats some
// files, but reads no file contents and does not wait for stalled writes. The fields are not
// sampled atomically. After Close, Metrics returns the zero value.
func (db *DB) Metrics() Metrics {
	var m Metrics
	groups := db.loadMemtableGroups()
	states, err := db.loadReadStates()
	if err != nil || groups == nil {
		return m
	}
	defer states.unref()
	m.VisibleSeq = db.visibleSeq.Load()
	m.DroppedTails = slices.Clone(db.tails.list)
	m.Levels = make([]LevelMetrics, manifest.NumLevels)
	var debt int64
	for _, rs := range states {
		f := rs.familyMetrics()
		m.Families, debt = append(m.Families, f), debt+f.Debt
		for i, l := range f.Levels {
			all := m.Levels[i]
			m.Levels[i] = LevelMetrics{
				Level:  i,
				Tables: all.Tables + l.Tables,
				Bytes:  all.Bytes + l.Bytes,
				Runs:   max(all.Runs, l.Runs),
				Score:  max(all.Score, l.Score),
			}
		}
	}
	m.Memtables = MemtableMetrics{ActiveBytes: groups[0].Bytes(), Sealed: len(groups) - 1, SealedBytes: groups[1:].bytes(),
		Limit: db.budget.memtable, FlushBytes: db.budget.flushBytes()}
	c := db.cache.Metrics()
	m.Cache = CacheMetrics{Capacity: c.Capacity, Bytes: c.Bytes, PinnedBytes: c.PinnedBytes,
		Entries: int64(c.Entries), Hits: int64(c.Hits), Misses: int64(c.Misses), Evictions: int64(c.Evictions),
		CompressedBytes: c.CompressedBytes, CompressedHits: int64(c.CompressedHits)}
	m.WriteStats = db.writeStats.snapshot()
	m.CumulativeWriteStats = db.cumulativeStats.current(m.WriteStats)
	m.Reads = db.reads.metrics(&db.tables.Counters)
	m.Space = db.space(states.versions())
	m.Pinned = db.pinnedMetrics(states)
	m.Corruptions = db.damage.list(db.set, states.versions()...)
	m.OpenFiles = db.tables.Files.Len()
	log := walStateOf(db.currentWAL())
	m.WAL = log.metrics
	m.Stalls = db.stall.metrics(log)
	m.Stalls.MaxStall = db.opts.MaxStall
	if limit, _ := db.stall.writeController(groups).Rate(); !math.IsInf(limit, 1) {
		m.Stalls.RateLimit = int64(limit)
	}
	m.Iterators = int(db.openIterators.Load())
	m.Snapshots = db.snaps.count()

	db.mu.Lock()
	m.Compaction = db.completed
	m.Compaction.Running = db.scheduler.StateLocked().Running()
	m.Compaction.Debt = debt
	db.mu.Unlock()
	return m
}

func (rs *readState) familyMetrics() FamilyMetrics {
	m := FamilyMetrics{Name: rs.family.meta.Name, Levels: rs.family.levelMetrics(rs.version), Debt: rs.debt()}
	for mem := range rs.memtables() {
		if !mem.Empty() {
			m.MemtableBytes += mem.Bytes()
		}
	}
	m.TableBytes, _ = pacing.TreeBytes(rs.version)
	for _, b := range rs.version.Blobs {
		m.BlobBytes += int64(b.Bytes - b.GarbageBytes)
	}
	return m
}

func (f *Family) levelMetrics(v *manifest.Version) []LevelMetrics {
	out := make([]LevelMetrics, len(v.Levels))
	for i, tables := range v.Levels {
		out[i] = LevelMetrics{Level: i, Tables: len(tables), Bytes: v.LevelBytes(i), Runs: min(1, len(tables))}
		if i == 0 {
			out[i].Runs = len(tables)
		}
	}
	for _, s := range f.policyFor(v, 0).Scores(v) {
		if s.Level < len(out) {
			out[s.Level].Score = s.Score
		}
	}
	return out
}

func (r *readCounters) metrics(c *sstable.Counters) ReadMetrics {
	return ReadMetrics{
		Gets: r.gets.Load(), TablesProbed: r.tablesProbed.Load(),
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

func walStateOf(log *wal.Log) (s walState) {
	if log == nil {
		return s
	}
	w := log.Metrics()
	s.metrics = WALMetrics{Segments: len(log.Segments()), Bytes: int64(w.Bytes), Records: int64(w.Records),
		Syncs: int64(w.Syncs), Groups: int64(w.Groups), Commits: int64(w.GroupedCommits), MaxGroup: int64(w.MaxGroup), SyncTime: w.SyncTime}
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

// space returns the disk usage. The sizes of live tables come from versions, and all others from
// the file system.
func (db *DB) space(versions manifest.Versions) SpaceMetrics {
	var s SpaceMetrics
	live := make(map[uint64]bool)
	for _, t := range versions.Tables() {
		s.Tables += int64(t.Size)
		live[t.Num] = true
	}
	names, err := db.fs.List(db.dir)
	if err != nil {
		return s
	}
	var others int64
	for _, n := range names {
		t, num, _ := filename.Parse(n)
		if t == filename.Table && live[num] {
			continue
		}
		info, err := db.fs.Stat(filename.Join(db.dir, n))
		if err != nil || info.IsDir() {
			continue
		}
		used := min(info.Size(), vfs.Allocated(info)) // a file may be sparse
		switch t {
		case filename.Log:
			s.Logs += used
		case filename.Table:
			s.OtherTables += info.Size()
		case filename.Blob:
			s.Blobs += vfs.Allocated(info) // excludes holes
		case filename.Reserve:
			s.Reserve = used
		default:
			others += used
		}
	}
	s.Disk = s.Tables + s.OtherTables + s.Blobs + s.Logs + s.Reserve + others
	return s
}
