package sim

import (
	"cmp"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Options configures a run.
type Options struct {
	Seed  uint64
	Reaps bool      // enables reaping, and keeps keys deleted long enough for it
	Log   io.Writer // if set, receives a line for each traced event
	// CheckTimeout limits the real time spent on the linearizability check of one key, after which
	// the key counts as undecided. The default is one second.
	CheckTimeout time.Duration

	adjust func(*scenario) // if set, modifies the scenario that the seed generated
}

// Stats counts the events of a run.
type Stats struct {
	Gets, GetsOK, Writes, Acked int
	Faults                      [numFaults]int
	Resurfaced                  int // overwritten writes that came back under a second dot
	Divergent                   int // keys whose replicas differed at quiescence, before the full repair
	Unmarked                    int // divergent keys left unmarked because a write had two dots

	LinearGets, LinearWrites, LinearDone int // linearizable operations started, and those that completed
	Uncommitted                          int // linearizable operations that returned an uncommitted value
	RoutedToRegister                     int // eventual writes that a register executed
	FutureBallots                        int // ballots rejected for being too far in the future
	Undecided                            int // keys whose linearizability check timed out

	// Topology changes that were started, that were aborted, and that removed a dead node, and the
	// number of nodes that left.
	Changes, Aborted, Dead, Left int
	Reaped                       int // records reaped, counted once per node
}

// Result is the outcome of a run.
type Result struct {
	Trace      uint64 // hash of all traced events
	Events     uint64
	Duration   time.Duration // virtual time
	Stats      Stats
	Violations []string
	Pages      map[string][]byte // porcupine's HTML visualization of each non-linearizable key
}

// scenario holds the workload and fault parameters that a seed generates.
type scenario struct {
	keys             [][]byte
	tokens           []ring.Token // token of each key
	modes            map[string]keyMode
	sync             core.Sync
	maxDelay         time.Duration // upper bound on the normal network delay
	maxSyncTime      time.Duration // upper bound on the duration of a sync
	lateRate         int           // messages per 1000 that are delayed much longer
	lossRate         int           // messages per 1000 that are dropped
	duplicateRate    int           // requests per 1000 that are delivered twice
	refuseRate       int           // requests per 1000 that are rejected as overloaded
	maxThinkTime     time.Duration // upper bound on a client's pause between operations
	maxFaultGap      time.Duration // upper bound on the time between faults
	maxFaultTime     time.Duration // upper bound on the duration of a fault
	loadDuration     time.Duration
	faultKinds       []fault
	cut              [][]bool      // cut links, indexed by sender and receiver; see metaID
	maxWatchLag      time.Duration // upper bound on the time until a node learns of a topology
	changes          bool          // an operator changes the topology
	reaps            bool
	lateAttempts     bool // client connections break, and their attempts execute late
	jumps            bool // clocks jump by minutes
	nextCrashAllowed time.Duration
}

// Run simulates one seed and checks the result.
func Run(o Options) *Result {
	w := newWorld(o)
	w.checkTimeout = cmp.Or(o.CheckTimeout, time.Second)
	for _, n := range w.nodes {
		n.start()
	}
	w.run(time.Second)
	for _, c := range w.clients {
		c.next()
	}
	w.injectFaults()
	if w.jumps {
		w.jumpClocks()
	}
	if w.changes {
		w.operatorLoop()
	}
	w.run(w.now + w.loadDuration)
	w.heal()
	w.converge()
	violations := w.checkFinalState()
	r := &Result{Duration: w.now, Violations: violations, Pages: w.history.pages}
	for _, n := range w.nodes {
		if n.process != nil {
			n.kill(0) // ends the goroutines of its tasks
		}
	}
	r.Trace, r.Events, r.Stats = w.hash.Sum64(), w.count, w.stats
	return r
}

func newWorld(o Options) *world {
	w := &world{rng: rand.New(rand.NewPCG(o.Seed, 0x5eed)), hash: xxh3.New(), log: o.Log, segmentCache: map[uint64][]ring.Segment{}}
	w.meta.Memory = meta.NewMemory()
	r := w.rng
	pick := func(list ...int) int { return list[r.IntN(len(list))] }
	nodes, clients, keys := pick(3, 3, 4, 5, 5), uint64(1+r.IntN(6)), 1+r.IntN(8)
	w.scenario = scenario{
		maxDelay: time.Duration(pick(1, 5, 5, 30)) * time.Millisecond, lateRate: pick(0, 0, 5, 30), lossRate: pick(0, 0, 5, 30), duplicateRate: pick(0, 0, 10), refuseRate: pick(0, 0, 10),
		maxSyncTime:  time.Duration(pick(1, 1, 20, 200)) * time.Millisecond,
		maxThinkTime: time.Duration(pick(5, 20, 100)) * time.Millisecond, maxFaultGap: time.Duration(pick(300, 1500, 4000)) * time.Millisecond,
		maxFaultTime: time.Duration(pick(1000, 3000, 8000)) * time.Millisecond, loadDuration: time.Duration(pick(5, 10, 20)) * time.Second,
		maxWatchLag: time.Duration(pick(50, 2000, 2000, 8000)) * time.Millisecond, changes: r.IntN(3) == 0,
		reaps: o.Reaps, lateAttempts: o.Seed%4 == 1, jumps: o.Seed%7 == 3,
	}
	if r.IntN(4) == 0 {
		w.sync = core.SyncSoon
	}
	for f := range numFaults {
		if r.IntN(2) == 0 {
			w.faultKinds = append(w.faultKinds, f)
		}
	}
	if len(w.faultKinds) == 0 {
		w.faultKinds = []fault{crash, pause}
	}
	w.bootstrap(nodes)
	w.modes = map[string]keyMode{}
	first := keyMode(r.IntN(3)) // 0 means that no key is linearizable
	for i := range keys {
		w.keys = append(w.keys, fmt.Appendf(nil, "key%d", i))
		w.tokens = append(w.tokens, ring.TokenOf(w.keys[i]))
		if first > 0 {
			w.modes[string(w.keys[i])] = keyMode((i + int(first)) % int(numKeyModes))
		}
	}
	for id := range clients {
		w.clients = append(w.clients, &client{w: w, id: id + 1, lastRead: map[string]*readResult{}})
	}
	if o.adjust != nil {
		o.adjust(&w.scenario)
	}
	return w
}

// durable reports whether a write that the given number of disks acknowledged survives every fault
// in this scenario.
func (w *world) durable(disks int) bool {
	return disks > 1 || w.sync == core.SyncNow && !w.changes && !slices.Contains(w.faultKinds, wipe) && !slices.Contains(w.faultKinds, restore)
}

// converge waits for hints and repairs to finish, and checks that the replicas agree. It then runs
// the final linearizable reads and a full repair, like kvctl repair.
func (w *world) converge() {
	w.awaitQuiescence()
	w.stats.Divergent = len(w.divergentKeys())
	if w.stats.Divergent > 0 && w.pendingWork() == "" && !w.mayHaveLostRepairs() {
		for _, d := range w.divergentKeys() {
			if w.modes[d.key] != eventual { // a decided value may reach a replica's record late
				continue
			}
			if d.duplicated {
				w.stats.Unmarked++
			} else {
				w.history.violation(w, "replicas differ although no hint or dirty slot remains: %s", d)
			}
		}
	}
	w.finalReads()
	for _, n := range w.nodes {
		if n.process != nil {
			mustNot(n.process.dirty.MarkAll())
		}
	}
	w.awaitQuiescence()
}

// mayHaveLostRepairs reports whether a fault may have destroyed the only record of an incomplete
// write. That happens if a coordinator that is not an owner dies, or if hints are lost with a disk
// or with a dead node. Replicas may then differ until a full repair.
func (w *world) mayHaveLostRepairs() bool {
	return w.stats.Faults[crash]+w.stats.Faults[restart]+w.stats.Faults[wipe]+w.stats.Faults[restore]+w.stats.Dead > 0
}

func (w *world) awaitQuiescence() {
	for end := w.now + 2*time.Minute; w.pendingWork() != "" && w.now < end; {
		w.run(w.now + 500*time.Millisecond)
	}
}

// difference describes a key whose versions differ between two owners. The duplicated field is true
// if one of the versions is a write that has more than one dot.
type difference struct {
	key, message string
	duplicated   bool
}

func (d difference) String() string { return d.message }

// divergentKeys returns the differences between the owners of each key.
func (w *world) divergentKeys() (list []difference) {
	for _, key := range w.keys {
		var first core.Record
		for i, n := range w.owners(key) {
			record := w.history.unreaped(key, must(n.data(key)))
			if i == 0 {
				first = record
			} else if !slices.Equal(vclock.Dots(first), vclock.Dots(record)) {
				d := difference{string(key), fmt.Sprintf("%s: %s has %s, but %s has %s", key, w.owners(key)[0].name(), recordString(first), n.name(), recordString(record)), false}
				for _, v := range slices.Concat(first, record) {
					d.duplicated = d.duplicated || w.history.duplicated[v.Op]
				}
				list = append(list, d)
			}
		}
	}
	return list
}

func (n *node) data(key []byte) (core.Record, error) {
	if n.process == nil {
		return nil, nil
	}
	return n.process.data.Read(key)
}

// mergedRecord returns the merge of the owners' records for a key.
func (w *world) mergedRecord(key []byte) (all core.Record) {
	for _, n := range w.owners(key) {
		all = vclock.Merge(all, must(n.data(key)))
	}
	return all
}

// checkFinalState runs the end-of-run checks and returns all violations.
func (w *world) checkFinalState() []string {
	h := &w.history
	if pending := w.pendingWork(); pending != "" {
		h.violation(w, "the cluster did not become quiescent: %s", pending)
		return h.violations
	}
	for _, d := range w.divergentKeys() {
		h.violation(w, "replicas differ after a full repair: %s", d)
	}
	w.checkNoStrandedData()
	h.checkLinearizable(w)
	final := check.Final{}
	h.Reaped = check.Final{}
	for _, key := range w.keys {
		if w.modes[string(key)] != eventual {
			continue
		}
		h.Reaped[string(key)] = opsOf(h.of(string(key)).reaped)
		all := w.mergedRecord(key)
		h.checkVersions(w, string(key), all)
		for _, v := range all {
			final[string(key)] = append(final[string(key)], v.Op)
		}
	}
	for _, v := range check.Eventual(h.History, final) {
		if h.duplicated[v.Op] && strings.HasPrefix(v.Message, "resurrected") {
			w.stats.Resurfaced++
			continue
		}
		h.violation(w, "%s: write %s: %s", v.Key, shortOp(v.Op), v.Message)
	}
	return h.violations
}
