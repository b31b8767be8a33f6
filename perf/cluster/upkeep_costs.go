package cluster

import (
	"context"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// upkeepCost is the cost of one event. Sizes are in bytes.
type upkeepCost struct {
	Took    time.Duration `json:"took_ns"`          // until the replicas had converged
	Copied  int64         `json:"copied,omitempty"` // the keys and values that the event had to copy
	PeakRSS int64         `json:"peak_rss"`         // of the largest node
	Nodes   []nodeCost    `json:"nodes"`
}

// nodeCost is a reading of a node's counters, or their increase.
type nodeCost struct {
	Stored    int64 `json:"stored"` // the size of its live tables and blob files; not a counter
	Read      int64 `json:"read"`
	Written   int64 `json:"written"`
	Compacted int64 `json:"compacted"` // the part of Written that is the output of compactions
	// Traffic counts both directions of the connections that the node has accepted, so the sum of
	// all nodes has each sent byte once.
	Traffic int64         `json:"traffic"`
	CPU     time.Duration `json:"cpu_ns"`
}

func totalOf(nodes []nodeCost) (sum nodeCost) {
	for _, n := range nodes {
		sum.Stored += n.Stored
		sum.Read += n.Read
		sum.Written += n.Written
		sum.Compacted += n.Compacted
		sum.Traffic += n.Traffic
		sum.CPU += n.CPU
	}
	return sum
}

// setNodes sets c.Nodes from the readings before the event, and at both ends of the idle period
// after it. The CPU time excludes that period.
func (c *upkeepCost) setNodes(before, idle, after []nodeCost) {
	for i, n := range after {
		n.Read -= before[i].Read
		n.Written -= before[i].Written
		n.Compacted -= before[i].Compacted
		n.Traffic -= before[i].Traffic
		n.CPU = idle[i].CPU - before[i].CPU
		c.Nodes = append(c.Nodes, n)
	}
}

// readCounters returns a reading for each node, including one that is down.
func (u *upkeepBench) readCounters(ctx context.Context) (all []nodeCost, err error) {
	for _, sv := range u.servers.list {
		metrics := costs{}
		if sv == u.victim() {
			maps.Copy(metrics, u.exited)
			delete(metrics, tableBytes) // not a counter
		}
		if sv.State().Alive() {
			if err := metrics.addServer(ctx, sv); err != nil {
				return nil, fmt.Errorf("read the metrics of %s: %w", sv.Name, err)
			}
		}
		used, err := sv.Usage()
		if err != nil {
			return nil, fmt.Errorf("read the resource usage of %s, which needs Linux: %w", sv.Name, err)
		}
		if used.Written == 0 {
			return nil, cli.Usagef("the kernel counts no I/O in %s: use a --dir on a disk", u.dir)
		}
		n := nodeCost{Read: used.Read, Written: used.Written, CPU: used.CPU, Compacted: int64(metrics[compactedBytes]), Traffic: int64(metrics[grpcBytes])}
		n.Stored = int64(metrics[tableBytes])
		for _, path := range u.dataFiles(sv, "*.blob") {
			if info, err := os.Stat(path); err == nil { // a compaction may have deleted it
				n.Stored += info.Size()
			}
		}
		all = append(all, n)
	}
	return all, u.servers.check()
}

func (u *upkeepBench) dataFiles(sv *server, pattern string) []string {
	paths, _ := filepath.Glob(filepath.Join(u.dir, sv.Name, "data", pattern)) // fails only for a malformed pattern
	return paths
}

// idleBytesPerSecond bounds the disk I/O of an idle node. It allows for slowScrub and etcd.
const idleBytesPerSecond = 192 << 10

// awaitIdle waits until the disks have been idle for Config.Duration. It returns the readings at
// both ends of that period.
func (u *upkeepBench) awaitIdle(ctx context.Context) (first, last []nodeCost, err error) {
	const readingsPerPeriod = 5
	ctx, cancel := context.WithTimeoutCause(ctx, convergeTimeout, fmt.Errorf("the nodes' disks are still busy after %s", convergeTimeout))
	defer cancel()
	limit := int64(idleBytesPerSecond*u.cfg.Duration.Seconds()) * int64(len(u.servers.list))
	var readings [][]nodeCost
	for {
		if last, err = u.readCounters(ctx); err != nil {
			return nil, nil, err
		}
		if len(readings) == readingsPerPeriod {
			first = readings[0]
			if from, to := totalOf(first), totalOf(last); to.Read+to.Written-from.Read-from.Written <= limit {
				return first, last, nil
			}
			readings = readings[1:]
		}
		readings = append(readings, last)
		if err := sleep(ctx, u.cfg.Duration/readingsPerPeriod); err != nil {
			return nil, nil, err
		}
	}
}

// peakResident samples the servers until ctx is done, and returns the largest resident memory.
func (s *servers) peakResident(ctx context.Context) (peak int64) {
	for {
		peak = slices.Max(append(s.resident(), peak))
		if sleep(ctx, 100*time.Millisecond) != nil {
			return peak
		}
	}
}
