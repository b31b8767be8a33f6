package node

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/repair"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// The thresholds of storage problems. docs/operating/monitoring.md repeats them.
const (
	// writeFailureMemory is how long a failed write counts as a problem. A later success does not
	// end that time, because small writes still fit on a disk that rejects large ones.
	writeFailureMemory = 5 * time.Second
	// minOverdueRepairAge allows for the duration of a pass if the repair interval is short.
	minOverdueRepairAge = 24 * time.Hour
	// hungDiskTimeout is how long a write or a sample may take before the disk counts as failing.
	hungDiskTimeout = 30 * time.Second
	// diskProbeInterval is the longest time without an fsync.
	diskProbeInterval = 5 * time.Second
)

// writeFailure is a failed write to the store.
type writeFailure struct {
	at  time.Time
	err error
}

// writeTimer measures one write at a time. If the store hangs, a measured write soon hangs too. The
// zero value is ready for concurrent use.
type writeTimer struct {
	began   atomic.Pointer[time.Time] // of the write being measured, or nil
	longest atomic.Int64              // among the measured writes that have finished since delay
	latest  atomic.Int64              // the duration of the last measured write
}

// measure calls write, and measures it unless another write is being measured.
func (m *writeTimer) measure(write func() error) error {
	if m.began.Load() != nil {
		return write()
	}
	began := time.Now()
	if !m.began.CompareAndSwap(nil, &began) {
		return write()
	}
	err := write()
	m.latest.Store(int64(time.Since(began)))
	m.longest.Store(max(m.longest.Load(), m.latest.Load()))
	m.began.Store(nil)
	return err
}

// delay implements server.Options.WriteDelay.
func (m *writeTimer) delay() time.Duration {
	return max(m.unfinished(), time.Duration(m.longest.Swap(0)))
}

// unfinished returns the age of the write being measured, or 0.
func (m *writeTimer) unfinished() time.Duration {
	if began := m.began.Load(); began != nil {
		return time.Since(*began)
	}
	return 0
}

// writeMonitor remembers the latest failed write.
type writeMonitor struct{ last atomic.Pointer[writeFailure] }

// observe records err if it is the fault of the store, and returns it.
func (m *writeMonitor) observe(err error) error {
	if err != nil && !errors.Is(err, engine.ErrInvalidArgument) && !errors.Is(err, engine.ErrClosed) {
		m.last.Store(&writeFailure{time.Now(), err})
	}
	return err
}

// storageSample is the state of the store and its disk at one time. Health checks and metrics read
// the latest sample, so that they respond even if the disk does not.
type storageSample struct {
	began, at   time.Time // the start and the end of the sampling
	engine      engine.Metrics
	failure     *writeFailure       // the latest one, or nil
	free, total int64               // bytes of the file system; 0 if unknown
	bulkPaused  error               // see headroomGate.paused
	partitions  []replica.Partition // the oversized ones
}

// A partition of an ordered namespace is oversized from this many keys or bytes.
const maxPartitionKeys, maxPartitionBytes = 1_000_000, 1 << 30

// sampleStorage is the background duty that updates Node.storage.
func (n *Node) sampleStorage(context.Context) {
	s := &storageSample{began: time.Now()}
	s.engine, s.failure = n.store.Stats()
	s.free, s.total, _ = sysinfo.DiskSpace(n.dataDir()) // unknown after an error
	s.bulkPaused = n.headroom.paused()
	s.partitions = n.server.Data.Digests.LargePartitions(maxPartitionKeys, maxPartitionBytes)
	s.at = time.Now()
	n.storage.Store(s)
}

// freshStorage returns a new sample, so that a scrape counts the writes that have finished. If the
// disk hangs, it returns the latest sample instead.
func (n *Node) freshStorage() *storageSample {
	const timeout = 100 * time.Millisecond
	began := time.Now()
	sched.Notify(n.sampleWake)
	for n.storage.Load().began.Before(began) && time.Since(began) < timeout {
		time.Sleep(time.Millisecond)
	}
	return n.storage.Load()
}

// writeDelay implements server.Options.WriteDelay. During a stall for compactions, only the probe
// shows the speed of the disk.
func (n *Node) writeDelay() time.Duration {
	writes, probe := n.store.WriteDelay(), n.probeTimer.delay()
	if s := n.storage.Load(); s != nil && slices.Contains([]string{"l0files", "debt"}, s.engine.Stalls.CurrentCause) {
		return probe
	}
	return max(writes, probe)
}

// diskProbe returns the background duty that syncs a small file every diskProbeInterval. Otherwise
// a node without synced writes would not notice that its disk hangs. A write to the store would
// keep the engine from its idle maintenance.
func (n *Node) diskProbe() func(context.Context) {
	path, last := filepath.Join(n.cfg.Dir, "probe"), time.Now()
	return func(context.Context) {
		if time.Since(last) >= diskProbeInterval {
			_ = n.probeTimer.measure(func() error { return syncScratchFile(path) }) // only the time matters
			last = time.Now()
		}
	}
}

// syncScratchFile creates, writes, syncs and removes the file at path.
func syncScratchFile(path string) error {
	f, err := os.Create(path)
	if err != nil {
		return err
	}
	_, err = f.WriteAt([]byte{0}, 0)
	return errors.Join(err, f.Sync(), f.Close(), os.Remove(path))
}

// problems returns the problems that s, h and speed show at time now.
func (s *storageSample) problems(
	h repair.StorageHealth, speed server.StoreSpeed, diskFull bool, repairInterval time.Duration, now time.Time,
) (list []health.Problem) {
	add := func(kind health.Kind, format string, args ...any) {
		list = append(list, health.New(kind, format, args...))
	}
	var failure error
	if s.failure != nil && s.at.Sub(s.failure.at) < writeFailureMemory {
		failure = s.failure.err
	}
	switch {
	case diskFull, errors.Is(failure, engine.ErrNoSpace):
		add(health.DiskFull, "the disk is full: %s of %s are free, and new values are refused with no space left on device",
			cli.Bytes(s.free), cli.Bytes(s.total))
	case s.bulkPaused != nil:
		add(health.DiskLow, "%v", s.bulkPaused)
	// A node that uses a small part of a large, shared disk is not about to fill it.
	case s.free < s.total/10 && s.free < s.engine.Space.Disk+1<<30:
		add(health.DiskLow, "only %s of %s are free", cli.Bytes(s.free), cli.Bytes(s.total))
	}
	switch {
	case now.Sub(s.at) > hungDiskTimeout:
		add(health.StoreFailing, "the disk has not responded for %s", now.Sub(s.at).Round(time.Second))
	case speed.Hung, speed.WriteDelay > hungDiskTimeout:
		add(health.StoreFailing, "writes to the store take more than %s", speed.WriteDelay)
	case errors.Is(failure, engine.ErrStalled):
		add(health.WriteStall, "%v", failure)
	case failure != nil && !errors.Is(failure, engine.ErrNoSpace):
		add(health.StoreFailing, "writes fail: %v", failure)
	case speed.WriteDelay >= server.SlowWriteDelay:
		add(health.StoreSlow, "writes to the store take more than %s", speed.WriteDelay)
	}
	switch {
	case h.Damaged:
		add(health.Corruption, "the store is corrupt: %s", h.Problem)
	case h.Corruptions > 0:
		add(health.CorruptionHealed, "the node has found corrupt files since it started, and has healed")
	}
	if age := now.Sub(h.LastFullRepair); !h.LastFullRepair.IsZero() && age > max(2*repairInterval, minOverdueRepairAge) {
		add(health.RepairOverdue, "no anti-entropy pass has completed since %s", h.LastFullRepair.UTC().Format(time.RFC3339))
	}
	for _, p := range s.partitions {
		namespace, name := core.SplitStored(p.Key)
		add(health.PartitionOversized, "the partition %.80q of namespace %s has %s keys and %s", name, namespace, cli.Count(p.Keys), cli.Bytes(p.Bytes))
	}
	return list
}

// metrics returns the values of the storage metrics.
func (s *storageSample) metrics() observe.Storage {
	m := &s.engine
	o := observe.Storage{
		Bytes: m.Space.Disk, DiskFree: s.free, DiskTotal: s.total,
		FileBytes: map[string]int64{"tables": m.Space.Tables + m.Space.OtherTables, "blobs": m.Space.Blobs, "wal": m.Space.Logs, "reserve": m.Space.Reserve},
		Stalls:    m.Stalls.Count, StallTime: m.Stalls.ByCause, Stalled: m.Stalls.CurrentCause != "",
		Debt: m.Compaction.Debt, Compactions: m.Compaction.Compactions, Flushes: m.Compaction.Flushes,
		UserBytes: m.WriteStats.UserBytes, WrittenBytes: map[string]int64{}, WriteAmplification: m.WriteStats.WriteAmplification(),
		MemtableBytes: m.Memtables.ActiveBytes + m.Memtables.SealedBytes, CacheBytes: m.Cache.Bytes, CacheCapacity: m.Cache.Capacity,
		CacheHits: m.Cache.Hits, CacheMisses: m.Cache.Misses, WALSyncs: m.WAL.Syncs, WALSyncTime: m.WAL.SyncTime,
		CorruptFiles: len(m.Corruptions),
	}
	for _, r := range m.WriteStats.Rows {
		o.WrittenBytes[r.Cause] += r.Bytes
	}
	for _, l := range m.Levels {
		o.Levels = append(o.Levels, observe.LevelSize{Bytes: l.Bytes, Tables: l.Tables})
	}
	return o
}
