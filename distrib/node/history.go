package node

import (
	"context"
	"os"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

// quorumCheckTimePerNode spaces the checks for lost quorums, which visit every range of the ring.
const quorumCheckTimePerNode = 10 * time.Millisecond

// creationTime is how long a new node may take to set up its replica and its etcd member.
const creationTime = 30 * time.Second

// isPartOfCreation reports whether a new cluster has problem p on its way to its normal state.
func isPartOfCreation(p health.Problem) bool {
	return p.Kind == health.Rebuilding || p.Kind == health.MetadataDegraded || p.Kind == health.MetadataUnavailable
}

// startHistory starts to record the history that the console shows. A node without an HTTP port
// records it too, for the consoles of the other nodes.
func (n *Node) startHistory(ctx context.Context) {
	if err := n.history.Start(consoleNode{n}.Now().UnixMilli(), n.server.StoppedCleanly(), release()); err != nil {
		n.cfg.Logger.Warn("failed to read the console's history", "error", err)
	}
	save := func(context.Context) {
		if err := n.history.Save(); err != nil {
			n.cfg.Logger.Warn("failed to save the console's history; will retry", "error", err)
		}
	}
	save(ctx) // a node that crashes at once must still leave a record of this start
	n.server.Every(nil, save)
	n.server.Every(nil, n.historyMonitor())
}

// historyMonitor returns the background duty that feeds Node.history. It never blocks on the disk.
func (n *Node) historyMonitor() func(context.Context) {
	var shared []health.Problem
	var checked time.Time
	began, isCreating := time.Now(), n.server.Self().Incarnation == 1
	return func(context.Context) {
		if !n.ready.Load() {
			return
		}
		c, now := n.clusterState(), consoleNode{n}.Now().UnixMilli()
		// A node that has just started knows nothing about its peers, which is not an outage.
		c.Nodes = slices.DeleteFunc(c.Nodes, func(peer health.Node) bool { return peer.Since.IsZero() })
		if time.Since(checked) >= time.Duration(len(c.Nodes))*quorumCheckTimePerNode {
			shared, checked = slices.DeleteFunc(c.Problems(), func(p health.Problem) bool { return p.Kind == health.NodeDown }), time.Now()
		}
		problems := slices.Clone(shared)
		for _, peer := range c.Nodes {
			if peer.Liveness == core.Down {
				problems = append(problems, health.New(health.NodeDown, "%s", peer.Reason).On(peer.Name))
			}
			problems = append(problems, peer.Problems...)
		}
		// Only a node's first start is a creation. A node that goes down ends it.
		isCreating = isCreating && time.Since(began) < creationTime &&
			!slices.ContainsFunc(problems, func(p health.Problem) bool { return p.Kind == health.NodeDown })
		if isCreating {
			problems = slices.DeleteFunc(problems, isPartOfCreation)
		}
		n.history.Observe(now, problems)
		n.history.Measure(now, n.historyCounters)
	}
}

func (n *Node) historyCounters() history.Counters {
	s := n.storage.Load()
	c := history.Counters{
		Requests: n.operations.Totals(), Written: make([]uint64, len(console.WriteCauses)+1), DiskFree: s.free,
		Syncs: s.engine.WAL.Syncs, SyncTime: s.engine.WAL.SyncTime,
		ProbeTime: time.Duration(n.probeTimer.latest.Load()), ProbeWait: n.probeTimer.unfinished(),
	}
	for _, row := range s.engine.WriteStats.Rows {
		i := slices.Index(console.WriteCauses, row.Cause)
		if i < 0 {
			i = len(console.WriteCauses)
		}
		c.Written[i] += uint64(row.Bytes)
	}
	c.CPU = sysinfo.CPUTime()
	c.Memory, _ = sysinfo.ResidentBytes(os.Getpid()) // 0 on a platform without /proc
	return c
}
