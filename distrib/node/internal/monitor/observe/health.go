package observe

import (
	"math"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// Health describes the condition of a node, and of its cluster as the node sees it.
type Health struct {
	Problems          []health.Problem
	MetadataReachable bool
	WithoutQuorum     float64 // fraction of all keys
	Corruptions       int64
	Release           string
	ClusterVersion    uint32
	// These are the times of the latest successes, or zero if there was none.
	LastRepair, LastScrub, LastBackup time.Time
}

var (
	problems       = desc("problems", "Problems of this node, and of the cluster as this node sees it.", "kind", "severity")
	ready          = desc("ready", "1 while /readyz returns 200, and otherwise 0.")
	metadata       = desc("metadata_reachable", "1 if this node's latest read from the metadata store succeeded, and otherwise 0.")
	withoutQuorum  = desc("ranges_without_quorum_ratio", "Fraction of all keys for which no majority of the replicas is available.")
	build          = desc("build_info", "Always 1. The labels hold the node's release and its compatibility window.", "release", "min_version", "max_version")
	clusterVersion = desc("cluster_version", "Version of the stored formats, which finalizing an upgrade raises.")
	corruptions    = desc("corruptions_total", "Times that this node has found corrupt files and quarantined them.")
	repairAge      = desc("repair_age_seconds", "Time since this node's last complete anti-entropy pass, or since its first start if there was none.")
	scrubAge       = desc("scrub_age_seconds", "Time since this node last verified all of its files, or +Inf if it never has.")
	backupAge      = desc("backup_age_seconds", "Time since the start of the cluster's last successful backup, or +Inf if there was none.")
)

func (h Health) collect(to sink) {
	counts := map[health.Kind]int{}
	for _, p := range h.Problems {
		counts[p.Kind]++
	}
	for _, k := range health.Kinds() {
		to.gauge(problems, float64(counts[k]), string(k), k.Severity().String())
	}
	isReady, _ := health.Readiness(h.Problems, false)
	to.flag(ready, isReady)
	to.flag(metadata, h.MetadataReachable)
	to.gauge(withoutQuorum, h.WithoutQuorum)
	w := version.Supported()
	to.gauge(build, 1, h.Release, strconv.Itoa(int(w.Min)), strconv.Itoa(int(w.Max)))
	to.gauge(clusterVersion, float64(h.ClusterVersion))
	to.counter(corruptions, float64(h.Corruptions))
	to.gauge(repairAge, age(h.LastRepair))
	to.gauge(scrubAge, age(h.LastScrub))
	to.gauge(backupAge, age(h.LastBackup))
}

// age returns the seconds since t. It is infinite for the zero time, so that an alert on a large
// age also covers work that has never succeeded.
func age(t time.Time) float64 {
	if t.IsZero() {
		return math.Inf(1)
	}
	return max(0, time.Since(t).Seconds())
}
