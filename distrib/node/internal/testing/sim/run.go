package sim

import (
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Options configures a run.
type Options struct {
	Seed uint64
	Log  io.Writer // if set, receives a line for each traced event
}

// Stats counts the events of a run.
type Stats struct {
	GetsOK, Acked int // successful eventual reads and writes
	LinearDone    int // successful linearizable operations
	Faults        [numFaults]int

	// The verified exceptions to the rules. See losses.go and expiry.go.
	Lost       int // acknowledged writes of which a copy was lost with a disk or in a crash
	Unmeasured int // operations during which a node could not measure its clock and used a wrong time

	Refused        int // attempts that were refused for siblings
	Uncommitted    int // linearizable operations that returned an uncommitted value
	CallerRetries  int // writes that a caller repeated with the same identity after an unknown outcome
	Reissued       int // writes that got a new identity
	ExpiredTickets int // attempts that were refused because a reaping round had begun
	Skewed         int // attempts that reached a node that had found its clock to be wrong

	// Reads with a staleness bound that were answered from a copy.
	ReadReplicaHits, ClientCacheHits int

	// Topology changes that were started, that were aborted, and that removed a dead node, and the
	// number of nodes that left.
	Changes, Aborted, Dead, Left int
	// ReplicaChanges counts the Changes that alter the replication factor.
	ReplicaChanges int
	Reaped         int // keys reaped, counted once per node
	ReapedLinear   int // those of them that are linearizable and were reaped under load
	// SkippingRounds counts the reaping rounds that reached the remove stage without some node.
	SkippingRounds int
	// The scans, restores and forced recoveries that have finished.
	Scans, Restores, Recoveries int
	// Notifications counts the waits of watchers that have ended with a change.
	Notifications int
}

// Result is the outcome of a run.
type Result struct {
	Trace      uint64 // hash of all traced events
	Events     uint64
	Duration   time.Duration // virtual time
	Stats      Stats
	Coverage   Coverage
	Violations []string
	Pages      map[string][]byte // porcupine's HTML visualization of each non-linearizable key
}

// scenario holds the workload and fault parameters that a seed generates.
type scenario struct {
	keys            [][]byte
	tokens          []ring.Token // of all keys, sorted
	modes           map[string]keyMode
	sync            core.Sync
	maxDelay        time.Duration // upper bound on the normal network delay
	maxSyncTime     time.Duration // upper bound on the duration of a sync
	requestCost     time.Duration // the CPU time of a request from a peer; 0 except in overload tests
	lateRate        int           // messages per 1000 that are delayed much longer
	lossRate        int           // messages per 1000 that are dropped
	duplicateRate   int           // requests per 1000 that are delivered twice
	refuseRate      int           // requests per 1000 that are rejected as overloaded
	maxThinkTime    time.Duration // upper bound on a client's pause between operations
	maxFaultGap     time.Duration // upper bound on the time between faults
	maxFaultTime    time.Duration // upper bound on the duration of a fault
	idlePeriod      time.Duration // see isIdle
	loadDuration    time.Duration
	faultKinds      []fault
	cut             [][]bool      // cut links, indexed by sender and receiver; see metaID
	maxWatchLag     time.Duration // upper bound on the time until a node learns of a topology
	changes         bool          // an operator changes the topology
	maxNodes        int           // the operator starts no more nodes than this
	reaps           bool
	clocks          clockMode
	overwriteRate   int           // eventual writes per 1000 that have no context
	ttlRate         int           // puts per 1000 that have a TTL, other than locks
	lateAttemptRate int           // attempts per 1000 that execute long after their connection broke
	oneCallRate     int           // eventual puts per 1000 that have no ticket
	abandonRate     int           // tickets per 1000 that are never used
	hotKeyRate      int           // operations per 1000 that go to the first key instead of a random one
	coldKeys        int           // the number of keys at the end of keys that are written only once; see cold.go
	flooded         *node         // receives its replies late; see flood.go
	piles           bool          // the first key grows to the limit of siblings
	linearFrom      time.Duration // until then, mixed keys receive only eventual operations
	operationRate   int           // upper bound on the average number of operations per second
	pageKeys        int           // if not 0, limits the entries of a page
	digestLeafBytes int64         // see server.Options
	upgrades        bool          // see hasUpgrade
	repairInterval  time.Duration // see server.Options
	syncCrashScale  time.Duration // the time between calls at which a crash site counts as rare; 0 disables those crashes
	storageFaults   []fault       // these occur in addition to faultKinds
	transacts       bool          // see txn.go
	typedValues     bool          // see values.go
	dropWakeUps     bool          // see server.Options
}

// Run simulates one seed and checks the result.
func Run(o Options) *Result {
	w := newWorld(o)
	w.startCluster(o.Seed%16 != 9)
	w.disturbClocks()
	for _, c := range w.clients {
		c.next()
	}
	if hasStaleReaders(o.Seed) {
		w.startStaleReaders()
	}
	w.injectFaults()
	w.expectFaults()
	w.injectStorageFaults()
	w.followRunbook()
	w.checkAvailability(w.addClient())
	if hasRepeatedFaults(o.Seed) {
		w.repeatFaults()
	}
	if hasManyNodes(o.Seed) && o.Seed%16 != 4 {
		w.injectLongFault()
	}
	w.writeColdKeys(int(o.Seed / 8 % 3))
	if hasFloods(o.Seed) {
		w.startFloods()
	}
	if hasScans(o.Seed) {
		w.scanLoop(w.addClient(), func() *core.KeyRange { return nil })
	}
	if hasPartition(o.Seed) {
		w.scanLoop(w.addClient(), w.randomRange)
	}
	if w.transacts {
		w.expectTransactions()
	}
	if hasWatchers(o.Seed) {
		w.startWatchers()
	}
	if hasBackup(o.Seed) {
		w.backupLoop(w.addClient())
	}
	if reusesNamespace(o.Seed) {
		w.startNamespaceReuse()
	}
	if w.upgrades {
		w.after(w.between(0, w.loadDuration*3/4), w.finalizeUpgrade)
	}
	if w.changes {
		w.operatorLoop()
	}
	w.run(w.now + w.loadDuration)
	w.awaitTrial()
	w.injectLastFault()
	w.awaitTrial()
	w.heal()
	w.keepDiskFull()
	w.run(max(w.now, w.lastAttemptAt))
	w.awaitQuiescence()
	w.checkWatchers()
	if len(w.checkFinalState()) == 0 {
		if w.backup != nil {
			w.restoreBackup()
		}
		if hasDisaster(o.Seed) {
			w.recoverFromDisaster()
		}
	}
	r := &Result{Duration: w.now, Violations: w.history.violations, Pages: w.history.pages, Coverage: w.coverage}
	w.killAll()
	r.Trace, r.Events, r.Stats = w.hash.Sum64(), w.scheduled, w.stats
	return r
}

// killAll kills all processes, which ends the goroutines of their tasks.
func (w *world) killAll() {
	for _, n := range w.nodes {
		if n.running != nil {
			n.kill(0)
		}
	}
}

// startCluster starts the nodes. If warm is set, it waits without faults until all of them serve
// requests. Otherwise the load and the faults meet a cluster that is still starting.
func (w *world) startCluster(warm bool) {
	slices.SortFunc(w.tokens, ring.Token.Compare)
	lag := w.maxWatchLag
	for _, n := range w.nodes {
		n.start()
	}
	if warm {
		w.healing, w.maxWatchLag = true, 50*time.Millisecond
		for w.now < time.Minute && !w.allHealthy() {
			w.run(w.now + 100*time.Millisecond)
		}
		if w.coldKeys > 0 { // the repairs that follow a start would cover their writes too
			w.awaitQuiescence()
		}
	}
	w.healing, w.maxWatchLag = false, lag
}

// collidingKeys have the same token unless one is in a namespace.
var collidingKeys = storetest.CollidingKeys("")

// hasManyNodes reports whether a seed has so many nodes that reaping and changes can skip some.
func hasManyNodes(seed uint64) bool { return seed%8 == 4 || seed%32 == 8 }

func newWorld(o Options) *world {
	w := &world{rng: rand.New(rand.NewPCG(o.Seed, 0x5eed)), hash: xxh3.New(), log: o.Log, coverage: Coverage{}}
	w.history = history{keys: map[string]*keyHistory{}, pages: map[string][]byte{}}
	r := w.rng
	pick := func(list ...int) int { return list[r.IntN(len(list))] }
	nodes, clients, keys := pick(3, 3, 4, 5, 5), pick(2, 6, 12, 12, 16), 1+r.IntN(8)
	w.scenario = scenario{
		maxDelay: time.Duration(pick(1, 5, 5, 30)) * time.Millisecond, lateRate: pick(0, 0, 5, 30),
		lossRate: pick(0, 0, 5, 30), duplicateRate: pick(0, 0, 10), refuseRate: pick(0, 0, 10),
		maxSyncTime:  time.Duration(pick(1, 1, 20, 200)) * time.Millisecond,
		maxThinkTime: time.Duration(pick(5, 20, 100)) * time.Millisecond, maxFaultGap: time.Duration(pick(300, 1500, 4000)) * time.Millisecond,
		loadDuration: time.Duration(pick(4, 8, 16)) * time.Second, operationRate: 50,
		maxWatchLag: time.Duration(pick(50, 2000, 2000, 8000)) * time.Millisecond, changes: r.IntN(3) == 0,
		reaps:         o.Seed%4 == 0,
		clocks:        []clockMode{goodClocks, goodClocks, goodClocks, goodClocks, oneWrongClock, oneWrongClock, arbitraryClocks}[o.Seed%7],
		overwriteRate: pick(0, 0, 100, 600), ttlRate: pick(0, 0, 100, 600), lateAttemptRate: pick(0, 0, 20, 200),
		hotKeyRate: pick(0, 0, 700), linearFrom: time.Duration(pick(0, 0, 3, 5)) * time.Second,
		oneCallRate: pick(0, 100, 500), abandonRate: pick(0, 20, 100),
	}
	// The ratio is the average number of faults in effect. With many more, no operation succeeds.
	w.maxFaultTime = min(w.maxFaultGap*time.Duration(pick(1, 1, 2, 5)), 8*time.Second)
	if w.clocks == oneWrongClock {
		w.ttlRate = 600
	}
	if r.IntN(4) == 0 {
		w.sync = core.SyncSoon
	}
	for f := range hungDisk { // every fault before hungDisk, which is chosen below
		if r.IntN(2) == 0 {
			w.faultKinds = append(w.faultKinds, f)
		}
	}
	if len(w.faultKinds) == 0 {
		w.faultKinds = []fault{crash, pause}
	}
	if o.Seed%5 == 4 {
		w.faultKinds = append(w.faultKinds, hungDisk)
	}
	if hasDamagedTails(o.Seed) {
		w.faultKinds = append(w.faultKinds, damagedTail)
	}
	if o.Seed%8 == 0 { // in most other scenarios, no reaping round completes before the load ends
		w.changes, w.loadDuration = false, 16*time.Second
		w.maxDelay, w.maxWatchLag = min(w.maxDelay, 5*time.Millisecond), 50*time.Millisecond
		w.maxFaultGap, w.maxFaultTime, w.lateRate, w.lossRate = 4*time.Second, time.Second, min(w.lateRate, 5), min(w.lossRate, 5)
	}
	w.idlePeriod = 6 * time.Second
	if o.Seed%16 == 0 { // keys come back while they are being reaped
		w.idlePeriod, w.maxFaultGap = 2*time.Second, 15*time.Second
	}
	if w.piles = o.Seed%32 == 2; w.piles {
		w.hotKeyRate, w.maxThinkTime, w.loadDuration, w.lateAttemptRate = 900, 20*time.Millisecond, 3*time.Second, 0
		w.operationRate, w.maxFaultGap, w.lateRate, w.lossRate, w.ttlRate = 100, 4*time.Second, 0, 0, min(w.ttlRate, 100)
	}
	if hasManyNodes(o.Seed) {
		nodes = 9
		w.maxDelay, w.maxWatchLag = min(w.maxDelay, 5*time.Millisecond), min(w.maxWatchLag, 2*time.Second)
		w.loadDuration, w.maxFaultGap, w.maxFaultTime = 24*time.Second, 8*time.Second, 8*time.Second
		w.operationRate = 20
	}
	if o.Seed%4 == 3 {
		nodes, w.coldKeys, w.operationRate = 5, 8, 20
	}
	if o.Seed%8 == 3 { // the repairs after other faults would hide a divergence of the cold keys
		w.faultKinds, w.changes, w.loadDuration = []fault{wrongStatus}, false, 4*time.Second
		w.maxFaultTime, w.maxWatchLag, w.lateRate, w.lossRate = 500*time.Millisecond, 50*time.Millisecond, 0, 0
		w.coldKeys, w.refuseRate, clients, keys = 5, 0, 0, 1
	}
	if hasRepeatedFaults(o.Seed) {
		w.configureRepeatedFaults()
	}
	if hasMinorityWrites(o.Seed) {
		w.coldKeys = 4
	}
	w.maxNodes, w.pageKeys = max(7, nodes+2), pick(1, 1, 2)
	w.upgrades = hasUpgrade(o.Seed)
	if o.Seed%3 == 1 || w.upgrades { // the index of versions is then built key by key
		w.digestLeafBytes = 1
	}
	w.typedValues = hasTypedValues(o.Seed)
	w.dropWakeUps = o.Seed%11 < 5
	w.bootstrap(nodes)
	w.modes = map[string]keyMode{}
	first := r.IntN(3) * (1 + r.IntN(2)) // 0 means that no key is linearizable
	if w.transacts = hasTransactions(o.Seed); w.transacts {
		keys = max(keys, 3)
	}
	for i := range keys + w.coldKeys {
		key, mode := fmt.Appendf(nil, "key%d", i), eventual
		if j := keys + w.coldKeys - 1 - i; j < len(collidingKeys) {
			key = collidingKeys[j]
		}
		if first > 0 && !w.piles && i < keys {
			mode = keyMode((i + first) % int(numKeyModes))
		}
		forTxns := w.transacts && i < min(keys, 5)
		if forTxns {
			mode = []keyMode{linearOnly, linearOnly, linearOnly, mixed, linearOnly}[i]
		}
		if i >= keys && hasMinorityWrites(o.Seed) {
			mode = mixed
		}
		if mode == eventual && r.IntN(5) == 0 {
			key = lastWriteWins.Stored(key)
		}
		if mode != eventual && mode != mixed && ((forTxns && o.Seed%19 < 7) || (!forTxns && r.IntN(2) == 0)) {
			key = alwaysLinearizable.Stored(key)
		}
		if hasPartition(o.Seed) && namespaceOf(string(key)) == "" {
			key = keyInPartition(i)
		}
		w.keys, w.tokens, w.modes[string(key)] = append(w.keys, key), append(w.tokens, ring.TokenOf(key)), mode
	}
	for range clients {
		w.addClient()
	}
	w.chooseStorageFaults()
	return w
}

func (w *world) awaitQuiescence() {
	for end := w.now + 2*time.Minute; w.pendingWork() != "" && w.now < end; {
		w.run(w.now + 500*time.Millisecond)
	}
	w.settling = false
}

func (n *node) data(key []byte) (core.Record, error) {
	if n.process == nil {
		return nil, nil
	}
	return n.process.Data.Read(key)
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
	for _, n := range w.presentNodes() {
		n.checkOldData()
	}
	if w.reuse != nil {
		w.reuse.checkReclaimed()
	}
	w.checkNoIntents()
	w.checkConvergence()
	w.checkDigests()
	w.checkNoStrandedData()
	w.finalReads()
	if w.reaps {
		w.reapEverything()
		w.checkDigests()
	}
	h.verify(w)
	return h.violations
}
