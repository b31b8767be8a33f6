package sim

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/server"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// LargeOptions configures RunLarge.
type LargeOptions struct {
	Seed        uint64
	Nodes, Keys int
	MaxDowntime time.Duration // upper bound on the time for which a node stays down
	Progress    io.Writer     // if set, receives a line for each phase and each stage of a change
}

// LargeResult is the outcome of RunLarge. Times are virtual. A message is a request from one node
// to another, together with its reply. Gossip and the metadata store are not included.
type LargeResult struct {
	TopologyBytes int // the largest topology, as JSON
	// IdleMessages is the rate per node and second without clients, changes or reaping, but with
	// nodes failing. IdleByKind breaks it down.
	IdleMessages float64
	IdleByKind   map[string]float64
	// The time from the commit of each change to its end, and from the last delete until no disk
	// has a trace of any deleted key.
	Join, Removal, Reaping LargePhase

	Writes, Deletes   int // acknowledged
	Crashes, Restarts int
	Rounds            int // reaping rounds that were started
	Duration          time.Duration
	Violations        []string
}

// LargePhase describes one phase of a large run.
type LargePhase struct {
	Duration time.Duration
	Messages float64 // per node, including those of the clients' writes and the idle ones
}

// String returns the duration and the messages.
func (p LargePhase) String() string {
	return fmt.Sprintf("%v, %.0f messages per node (%.1f/s)", p.Duration, p.Messages, p.Messages/p.Duration.Seconds())
}

// String returns a report of several lines.
func (r *LargeResult) String() string {
	var kinds []string
	for _, kind := range slices.Sorted(maps.Keys(r.IdleByKind)) {
		kinds = append(kinds, fmt.Sprintf("%s %.2f", kind, r.IdleByKind[kind]))
	}
	return fmt.Sprintf(`topology: %d bytes of JSON
idle:     %.2f messages per node per second, without gossip (%s)
join:     %v
removal:  %v
reaping:  %v
total:    %v, %d writes, %d deletes, %d crashes, %d clean restarts, %d reaping rounds`,
		r.TopologyBytes, r.IdleMessages, strings.Join(kinds, ", "), r.Join, r.Removal, r.Reaping,
		r.Duration, r.Writes, r.Deletes, r.Crashes, r.Restarts, r.Rounds)
}

const (
	largeZones     = 3
	largeJoinList  = 3
	largeReapAfter = time.Minute
	// startSpacing is the time between the first starts of two nodes.
	startSpacing = 10 * time.Millisecond
	// idleTime covers two periodic scans of each of 1,000 nodes.
	idleTime = 250 * time.Second
	// phaseLimit is the time after which a phase counts as stuck.
	phaseLimit = 4 * time.Hour
)

// largeRun is the part of a world that only RunLarge has.
type largeRun struct {
	LargeOptions
	w          *world
	result     LargeResult
	placements topology.Placements
	messages   map[string]int // by label
	keys       []*largeKey
	byName     map[string]*largeKey
	pending    int // keys with an operation in progress
	churning   bool
	leaving    *node
	roundStart int64 // of the latest reaping round
}

// RunLarge simulates a cluster in which 1 % of the nodes, and at least one, are down at all times.
// One node joins, one leaves, and all deleted keys are reaped. The nodes use the production timers.
func RunLarge(o LargeOptions) *LargeResult {
	l := newLargeRun(o)
	w := l.w
	for _, phase := range []func(){l.start, l.load, l.measureIdle, l.changeMembers, l.reap, l.verify} {
		phase()
		if len(w.history.violations) > 0 {
			break
		}
	}
	l.result.Duration, l.result.Violations = w.now.Round(time.Second), w.history.violations
	for _, n := range w.nodes {
		if n.running != nil {
			n.running.stopTasks()
		}
	}
	return &l.result
}

func newLargeRun(o LargeOptions) *largeRun {
	w := &world{rng: rand.New(rand.NewPCG(o.Seed, 0x1a46e)), hash: xxh3.New(), coverage: Coverage{}}
	w.scenario = scenario{sync: core.SyncNow, maxDelay: 2 * time.Millisecond, maxSyncTime: 2 * time.Millisecond, maxWatchLag: 500 * time.Millisecond}
	w.healing = true // disables the faults of the small scenarios, and holds back reaping
	l := &largeRun{LargeOptions: o, w: w, messages: map[string]int{}}
	w.large = l
	members := make([]core.Member, o.Nodes)
	for i := range members {
		n := w.add()
		members[i] = n.member()
		// The nodes begin as after a clean shutdown. Otherwise each would rebuild from the others.
		must(recovery.MarkStarted(n.store, recovery.Identity{ClusterID: "c", ID: n.id, Name: n.name()}, recovery.RebuildNone, w.sync, 0))
		mustNot(recovery.MarkClean(n.store, "before the run"))
	}
	w.publish(topology.Bootstrap("c", nil, numOwners, nil, members...))
	for _, n := range w.nodes {
		n.cached = w.meta.topology
	}
	l.createKeys()
	return l
}

// configure replaces the options of the small scenarios with the defaults of a real node.
func (l *largeRun) configure(o *server.Options) {
	o.Coordinator.ReplicaTimeout, o.Coordinator.BackgroundTimeout = 0, 0
	o.ScrubInterval, o.RepairInterval, o.RepairRate = 24*time.Hour, 7*24*time.Hour, 16<<20
	o.ReapAfter, o.OnReap, o.Placements = largeReapAfter, l.onReap, &l.placements
	for _, m := range l.w.meta.topology.Members[:largeJoinList] {
		o.Join = append(o.Join, m.Addr)
	}
}

// onEpoch is called with the first topology of each epoch.
func (l *largeRun) onEpoch(t *core.Topology) {
	l.result.TopologyBytes = max(l.result.TopologyBytes, len(must(json.Marshal(t))))
	switch {
	case t.Change != nil:
		l.logf("epoch %d: stage %s, driver %d", t.Epoch, t.Change.Stage, t.Change.Driver)
	case topology.IsReaping(t) && t.Reaping.StartMillis != l.roundStart:
		l.roundStart = t.Reaping.StartMillis
		l.result.Rounds++
	}
}

func (l *largeRun) logf(format string, args ...any) {
	if l.Progress != nil {
		fmt.Fprintf(l.Progress, "%9v %s\n", l.w.now.Round(time.Second), fmt.Sprintf(format, args...))
	}
}

func (l *largeRun) violation(format string, args ...any) { l.w.history.violation(l.w, format, args...) }

// await runs the world until pending returns "". It calls pending once per interval.
func (l *largeRun) await(phase string, interval time.Duration, pending func() string) LargePhase {
	w := l.w
	began, before := w.now, l.totalMessages()
	l.logf("%s", phase)
	for reason := pending(); reason != "" && len(w.history.violations) == 0; reason = pending() {
		if w.now-began > phaseLimit {
			l.violation("%s did not complete in %v: %s%s", phase, phaseLimit, reason, l.problems())
		}
		w.run(w.now + interval)
		if (w.now-began)%(5*time.Minute) == 0 {
			l.logf("%s: %s%s", phase, reason, l.problems())
		}
	}
	return LargePhase{w.now - began, float64(l.totalMessages()-before) / float64(l.Nodes)}
}

// problems describes a few of the nodes whose stage tasks are failing.
func (l *largeRun) problems() string {
	var list []string
	for _, n := range l.w.presentNodes() {
		if n.process == nil || len(list) == 3 {
			continue
		}
		if r := must(n.process.Rebalancer.Stage(context.Background(), &api.StageRequest{})); r.Problem != "" {
			list = append(list, fmt.Sprintf("; %s, with %d dirty slots: %s", n.name(), n.process.Dirty.Count(), r.Problem))
		}
	}
	return strings.Join(list, "")
}

func (l *largeRun) totalMessages() (total int) {
	for _, count := range l.messages {
		total += count
	}
	return total
}

// start starts the nodes one after another, and then the failures.
func (l *largeRun) start() {
	w := l.w
	for i, n := range w.nodes {
		w.after(time.Duration(i)*startSpacing, n.start)
	}
	l.await("the start", time.Second, w.pendingWork)
	l.startChurn()
}

// measureIdle counts the messages of a cluster whose only activity is that nodes fail and return.
func (l *largeRun) measureIdle() {
	w := l.w
	w.run(w.now + 10*time.Second) // the last writes reach their third owners
	l.logf("idle")
	before := maps.Clone(l.messages)
	w.run(w.now + idleTime)
	nodeSeconds := float64(l.Nodes) * idleTime.Seconds()
	l.result.IdleByKind = map[string]float64{}
	total := 0
	for label, count := range l.messages {
		count -= before[label]
		if count > 0 {
			l.result.IdleByKind[label], total = float64(count)/nodeSeconds, total+count
		}
	}
	l.result.IdleMessages = float64(total) / nodeSeconds
}

// changeMembers adds one node and removes another, while clients write and reaping is allowed.
func (l *largeRun) changeMembers() {
	w := l.w
	w.reapsAgain = true
	stop := l.rewriteContinuously()
	defer stop()
	joiner := w.add()
	joiner.start()
	l.await("the start of the new node", time.Second, func() string {
		if !joiner.healthy() {
			return "it is starting or rebuilding"
		}
		return ""
	})
	if len(w.history.violations) > 0 {
		return
	}
	l.result.Join = l.change("the join", topology.Change{Kind: topology.Join, Node: joiner.name()})
	w.run(w.now + 10*time.Second) // the removal interrupts a reaping round, if one is due
	l.leaving = l.randomMember()
	l.result.Removal = l.change("the removal", topology.Change{Kind: topology.Leave, Node: l.leaving.name()})
}

// change commits a change, and waits for its end.
func (l *largeRun) change(phase string, c topology.Change) LargePhase {
	w := l.w
	plan, err := topology.NewPlan(w.meta.topology, []topology.Change{c}, func(id uint64) bool { return w.nodes[id-1].process == nil })
	if err != nil {
		l.violation("%s: %v", phase, err)
		return LargePhase{}
	}
	w.publish(plan.Commit(l.randomMember().id))
	return l.await(phase, time.Second, func() string {
		if c := w.meta.topology.Change; c != nil {
			return "it is in stage " + string(c.Stage)
		}
		return ""
	})
}

// reap waits until the deleted keys have disappeared, while nodes continue to fail.
func (l *largeRun) reap() {
	l.awaitClients("the last writes")
	l.result.Reaping = l.await("reaping", 10*time.Second, l.findDeleted)
}

// verify ends the failures, and checks the disks and the results of reads.
func (l *largeRun) verify() {
	w := l.w
	l.churning, w.reapsAgain = false, false
	for _, n := range w.presentNodes() {
		n.start() // does nothing if the node is running
	}
	l.await("healing", 5*time.Second, w.pendingWork)
	if len(w.history.violations) > 0 {
		return
	}
	if found := l.findDeleted(); found != "" {
		l.violation("after healing, %s", found)
	}
	l.checkOwners()
	l.forEachKey(l.read)
	l.awaitClients("the final reads")
}
