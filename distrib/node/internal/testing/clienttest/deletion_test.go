package clienttest

import (
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/kvtools/valkeyrie/store"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/bulkdelete"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/valkeyriestore"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	firstHistory = flag.Uint64("history", 1, "the first history of TestBulkDeletion")
	histories    = flag.Int("histories", 0, "the number of histories of TestBulkDeletion (default by tier)")
)

// TestBulkDeletion runs FLUSHDB, the deletion by prefix of kvctl and DeleteTree concurrently with
// random writes, while links fail, disks fill and announcements of flushes are delayed.
// checkDeletions checks each history. A seed determines the scenario, but not the order of
// simultaneous events.
func TestBulkDeletion(t *testing.T) {
	count := *histories
	if count == 0 {
		count = testenv.Size(40, 200, 2000)
	}
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	for seed := *firstHistory; seed < *firstHistory+uint64(count) && !t.Failed(); seed++ {
		g.Go(func() error {
			t.Run(fmt.Sprint(seed), func(t *testing.T) {
				r := newDeletionRun(seed)
				defer r.reportFailure(t)
				simulate(t, r.nodes, r.run)
			})
			return nil
		})
	}
	_ = g.Wait() // the goroutines return no errors
}

// faultPlan selects the faults of a history.
type faultPlan string

const (
	noFaults     faultPlan = "no faults"
	deadNode     faultPlan = "the last node is cut off throughout"
	brokenLink   faultPlan = "the link between the first and the last node is cut throughout"
	fullDisk     faultPlan = "the last node's disk is full, so it lacks some earlier writes"
	randomFaults faultPlan = "random faults"
)

// deletionScenario is the part of a history that its seed determines.
type deletionScenario struct {
	seed       uint64
	nodes      uint64
	deleter    opKind
	deletions  int
	namespace  string
	level      string
	keys       int
	operations []opKind // of the writers
	thinkTime  time.Duration
	latency    time.Duration
	faults     faultPlan
	wasAhead   bool // all clocks were far ahead before the history began
}

// deletionRun is one history.
type deletionRun struct {
	deletionScenario
	t       *testing.T
	cluster *simulatedCluster
	redis   map[uint64]*redisNode
	client  *client.Client
	store   store.Store // nil unless the namespace is ordered
	began   time.Time
	ended   atomic.Bool // the deletions have ended

	mu      sync.Mutex // guards the fields below
	history []*operation
	bits    map[string]int // the number of bits that the writes of each key have used
	log     []string       // the faults
}

func oneOf[T any](rng *rand.Rand, list ...T) T { return list[rng.IntN(len(list))] }

func upTo(rng *rand.Rand, limit time.Duration) time.Duration {
	return time.Duration(rng.Int64N(int64(limit) + 1))
}

func newDeletionRun(seed uint64) *deletionRun {
	rng := rand.New(rand.NewPCG(seed, 0))
	s := deletionScenario{
		seed: seed, nodes: oneOf[uint64](rng, 3, 3, 5), keys: oneOf(rng, 6, 20, 80),
		deleter: oneOf(rng, opFlush, opFlush, opDeletePrefix, opDeleteTree), deletions: oneOf(rng, 1, 1, 2),
		namespace: oneOf(rng, "", orderedNamespace, promotedNamespace, lastWriteWinsNamespace), level: oneOf(rng, "linearizable", "quorum"),
		thinkTime: oneOf(rng, 30*time.Millisecond, 300*time.Millisecond), latency: oneOf(rng, 0, 3*time.Millisecond, 30*time.Millisecond),
		faults: oneOf(rng, noFaults, deadNode, brokenLink, fullDisk, randomFaults, randomFaults, randomFaults, randomFaults),
	}
	if s.deleter == opDeleteTree {
		s.namespace = oneOf(rng, orderedNamespace, promotedNamespace)
	}
	s.operations = []opKind{opGet}
	for _, kind := range []opKind{opSet, opDel, opIncr, opExpire, opKeepAlive} {
		if rng.IntN(2) == 0 && (kind != opKeepAlive || s.isOrdered()) {
			s.operations = append(s.operations, kind)
		}
	}
	s.wasAhead = rng.IntN(3) == 0
	if s.deleter == opFlush && rng.IntN(4) == 0 { // a scan can miss every value only if there are few
		s.operations, s.keys = []opKind{opMove}, oneOf(rng, 1, 2)
	}
	return &deletionRun{deletionScenario: s, bits: map[string]int{}}
}

func (s *deletionScenario) isOrdered() bool {
	return s.namespace == orderedNamespace || s.namespace == promotedNamespace
}

// random returns the generator of one goroutine.
func (s *deletionScenario) random(stream uint64) *rand.Rand {
	return rand.New(rand.NewPCG(s.seed, stream))
}

func keyName(i int) string { return fmt.Sprint("dir/k", i) }

// twinOf returns the key to and from which opMove moves the value of key.
func twinOf(key string) string { return key + "-twin" }

func (r *deletionRun) run(t *testing.T, s *simulatedCluster) {
	r.start(t, s)
	var all, deleters sync.WaitGroup
	for i := range 2 * r.nodes {
		all.Go(func() { r.runWriter(r.random(10+i), 1+i/2) })
	}
	for i := range uint64(r.deletions) {
		deleters.Go(func() { r.runDeleter(r.random(20 + i)) })
	}
	for i := uint64(0); r.faults == randomFaults && i <= r.seed%2; i++ {
		all.Go(func() { r.injectFaults(r.random(30 + i)) })
	}
	deleters.Wait()
	time.Sleep(300 * time.Millisecond)
	r.ended.Store(true)
	all.Wait()
	for id := range r.redis {
		r.isolate(id, false)
		s.nodes[id].disk.full.Store(false)
	}
	r.readAllKeys()
	if key, err := checkDeletions(r.history); err != nil {
		t.Errorf("history %d: %v\nthe operations on that key:\n%s", r.seed, err, r.describe(key))
	}
}

// start opens the clients, writes every key, and begins the faults that last throughout.
func (r *deletionRun) start(t *testing.T, s *simulatedCluster) {
	rng := r.random(1)
	r.t, r.cluster, r.redis, r.began = t, s, s.startRedis(), time.Now()
	r.client = s.openWith(client.Options{Namespace: r.namespace})
	if r.isOrdered() {
		var err error
		r.store, err = valkeyriestore.Open(s.openArgs(t.Context(), client.Options{Namespace: r.namespace}))
		require.NoError(t, err)
		t.Cleanup(func() { _ = r.store.Close() }) // it cannot fail
	}
	if r.wasAhead {
		r.updateWithWrongClocks()
	}
	const maxOffset = clockoffset.DefaultMaxOffset
	for from := uint64(1); from <= r.nodes; from++ {
		s.nodes[from].clockOffset.Store(int64(oneOf(rng, 0, -maxOffset/2, maxOffset/2, upTo(rng, maxOffset)-maxOffset/2)))
		for to := uint64(1); to <= r.nodes; to++ {
			s.delay[from][to].Store(int64(upTo(rng, r.latency)))
		}
	}
	c := r.connect(1, r.level)
	defer c.close()
	for i := range r.keys {
		r.execute(c, opSet, keyName(i))
	}
	switch r.faults {
	case deadNode:
		r.isolate(r.nodes, true)
		r.redis[r.nodes].announcementsRefused.Store(rng.IntN(2) == 0)
		time.Sleep(time.Second) // lets the node's requests in flight end
	case brokenLink:
		r.cutLink(1, r.nodes, true)
	case fullDisk:
		s.nodes[r.nodes].disk.full.Store(true)
		for range r.keys {
			r.execute(c, opSet, keyName(rng.IntN(r.keys)))
		}
	}
}

// updateWithWrongClocks sets all clocks ahead, and updates a key through each node. The history
// does not use that key.
func (r *deletionRun) updateWithWrongClocks() {
	for _, n := range r.cluster.nodes {
		n.clockOffset.Store(int64(time.Hour))
	}
	for id := uint64(1); id <= r.nodes; id++ {
		c := r.connect(id, r.level)
		_, _, err := c.do("INCR " + keyName(r.keys))
		c.close()
		require.NoError(r.t, err)
	}
	time.Sleep(time.Second) // lets the requests in flight end
}

func (r *deletionRun) connect(node uint64, level string) *redisClient {
	c := &redisClient{node: r.redis[node], level: level, namespace: r.namespace}
	_ = c.connect() // the first command tries again
	return c
}

// runWriter runs random operations until the deletions have ended. A quarter of the keys get only
// reads and moves, so their absence shows when a deletion has taken effect.
func (r *deletionRun) runWriter(rng *rand.Rand, node uint64) {
	c := r.connect(node, r.level)
	defer c.close()
	for thinkTime := r.thinkTime; !r.ended.Load(); thinkTime += time.Millisecond { // bounds the cost of a slow deletion
		time.Sleep(upTo(rng, thinkTime))
		kind, key := oneOf(rng, r.operations...), rng.IntN(r.keys)
		if key%4 == 0 && kind != opMove {
			kind = opGet
		}
		r.execute(c, kind, keyName(key))
	}
}

// execute runs an operation on one key.
func (r *deletionRun) execute(c *redisClient, kind opKind, key string) {
	o := r.begin(kind, key, c.node.id)
	o.isEventual = c.level != "linearizable" && r.namespace != promotedNamespace && (o.kind == opSet || o.kind == opDel)
	command := fmt.Sprint(o.kind, " ", key)
	switch o.kind {
	case opKeepAlive:
		err := r.store.Put(r.t.Context(), key, fmt.Append(nil, o.bit), &store.WriteOptions{TTL: 4 * time.Second, KeepAlive: true})
		r.finish(o, outcomeOf(err), err)
		return
	case opSet, opIncr:
		command = fmt.Sprint(command, " ", o.bit)
	case opExpire:
		command += " 3600"
	case opMove: // the direction alternates
		keys := []string{key, twinOf(key)}
		from := c.moves % 2
		c.moves++
		command = fmt.Sprint(o.kind, " ", keys[from], " ", keys[1-from])
	}
	process := c.node.process.Load()
	reply, result, err := c.do(command)
	o.value, _ = strconv.ParseUint(reply, 10, 64) // 0 for a null
	if c.level == "one" && result == succeeded {  // that level promises no order
		result = inDoubt
	}
	r.finish(o, result, err)
	if strings.HasPrefix(o.detail, "TRYAGAIN a flush") && !process.knewOfFlushSince(r.began.Add(o.start)) {
		r.t.Errorf("history %d: a flush has paused an update after the node learned of its end: %v", r.seed, o)
	}
}

func outcomeOf(err error) outcome {
	if err != nil {
		return inDoubt
	}
	return succeeded
}

// begin adds an operation to the history. A write becomes a read if all bits of its key are used.
func (r *deletionRun) begin(kind opKind, key string, node uint64) *operation {
	time.Sleep(time.Microsecond) // separates the operation from the end of the previous one
	r.mu.Lock()
	defer r.mu.Unlock()
	o := &operation{kind: kind, key: key, node: node, start: time.Since(r.began)}
	switch writesValue := kind == opSet || kind == opIncr || kind == opKeepAlive; {
	case writesValue && r.bits[key] == 63:
		o.kind = opGet
	case writesValue:
		o.bit = 1 << r.bits[key]
		r.bits[key]++
	}
	r.history = append(r.history, o)
	return o
}

func (r *deletionRun) finish(o *operation, result outcome, err error) {
	o.end, o.outcome = time.Since(r.began), result
	if err != nil {
		o.detail = err.Error()
	}
}

// runDeleter runs one deletion. It may fail only under randomFaults.
func (r *deletionRun) runDeleter(rng *rand.Rand) {
	c := r.connect(1+rng.Uint64N(r.nodes-1), r.level)
	defer c.close()
	time.Sleep(upTo(rng, oneOf(rng, 2*time.Second, 8*time.Second)))
	o := r.begin(r.deleter, "", c.node.id)
	var err error
	switch r.deleter {
	case opFlush:
		_, _, err = c.do("FLUSHDB")
	case opDeletePrefix:
		err = r.deletePrefix()
	case opDeleteTree:
		err = r.store.DeleteTree(r.t.Context(), "dir")
	}
	r.finish(o, outcomeOf(err), err)
	if err != nil && r.faults != randomFaults {
		r.t.Errorf("history %d: a deletion has failed although a majority was connected: %v", r.seed, o)
	}
}

func (r *deletionRun) deletePrefix() error {
	list, err := bulkdelete.Scan(r.t.Context(), r.client, client.ScanOptions{Prefix: []byte("dir/")})
	if err != nil {
		return err
	}
	defer list.Close()
	level := client.Level{Strict: true}
	if r.level == "linearizable" {
		level = client.Level{Consistency: client.Linearizable}
	}
	return list.Delete(r.t.Context(), bulkdelete.Options{Level: level, LastWriteWins: r.namespace == lastWriteWinsNamespace})
}

// readAllKeys reads every sibling on every replica. A linearizable read of each key first resolves
// the writes that are in doubt.
func (r *deletionRun) readAllKeys() {
	time.Sleep(5 * time.Second)
	var reading sync.WaitGroup
	for i := range r.keys {
		reading.Go(func() {
			for _, level := range []client.Consistency{client.Linearizable, client.All} {
				o := r.begin(opGet, keyName(i), 0)
				err := r.readValue(o, o.key, level)
				if slices.Contains(r.operations, opMove) {
					err = errors.Join(err, r.readValue(o, twinOf(o.key), level))
				}
				r.finish(o, outcomeOf(err), err)
				if err != nil {
					r.t.Errorf("history %d: a read has failed after the faults: %v", r.seed, o)
					return
				}
			}
		})
	}
	reading.Wait()
}

// readValue adds the bits in all siblings of key to the value of o.
func (r *deletionRun) readValue(o *operation, key string, level client.Consistency) error {
	item, err := r.client.Get(r.t.Context(), []byte(key), client.GetOptions{Level: client.Level{Consistency: level}})
	if err != nil {
		return err
	}
	for _, v := range item.Live() {
		value, _ := strconv.ParseUint(string(v.Data), 10, 64) // every value is a number
		o.value |= value
	}
	return nil
}

// injectFaults injects one fault after another until the deletions have ended.
func (r *deletionRun) injectFaults(rng *rand.Rand) {
	for !r.ended.Load() {
		time.Sleep(upTo(rng, 2*time.Second))
		n := r.redis[1+rng.Uint64N(r.nodes)]
		peer := 1 + (n.id+rng.Uint64N(r.nodes-1))%r.nodes
		delay, link := upTo(rng, oneOf(rng, time.Second, 4*time.Second)), &r.cluster.delay[n.id][peer]
		faults := map[string]func(on bool){
			"isolate":      func(on bool) { r.isolate(n.id, on) },
			"cut link":     func(on bool) { r.cutLink(n.id, peer, on) },
			"cut one way":  r.cluster.cut[n.id][peer].Store,
			"slow link":    func(on bool) { addDelay(link, delay, on) },
			"full disk":    n.disk.full.Store,
			"late flushes": func(on bool) { addDelay(&n.announcementDelay, delay, on) },
			"seems down":   n.announcementsRefused.Store,
			"down":         func(on bool) { r.takeDown(n, on, delay) },
			"restart":      func(on bool) { r.restart(n, on) },
		}
		name := oneOf(rng, slices.Sorted(maps.Keys(faults))...)
		duration := upTo(rng, oneOf(rng, time.Second, 5*time.Second, 15*time.Second))
		weak := r.connect(n.id, "one")
		r.mu.Lock()
		r.log = append(r.log, fmt.Sprintf("%9.3fs for %v: %s, n%d, peer n%d, delay %v", time.Since(r.began).Seconds(), duration, name, n.id, peer, delay))
		r.mu.Unlock()
		faults[name](true)
		ends := time.Now().Add(duration)
		for range rng.IntN(5) { // the fault may keep these writes on a minority
			r.execute(weak, oneOf(rng, opSet, opDel), keyName(rng.IntN(r.keys)))
		}
		weak.close()
		time.Sleep(time.Until(ends))
		faults[name](false)
	}
}

func addDelay(to *atomic.Int64, delay time.Duration, on bool) {
	if !on {
		delay = -delay
	}
	to.Add(int64(delay))
}

// takeDown isolates a node, or reconnects it. The other nodes notice its return after a lag.
func (r *deletionRun) takeDown(n *redisNode, down bool, lag time.Duration) {
	r.isolate(n.id, down)
	if !down {
		time.Sleep(lag)
	}
	n.announcementsRefused.Store(down)
}

// restart stops the Redis server of a node, or starts a new one.
func (r *deletionRun) restart(n *redisNode, stop bool) {
	n.stop() // another fault may have started it
	if !stop {
		n.start()
	}
	n.announcementsRefused.Store(stop)
}

func (r *deletionRun) cutLink(a, b uint64, cut bool) {
	r.cluster.cut[a][b].Store(cut)
	r.cluster.cut[b][a].Store(cut)
}

func (r *deletionRun) isolate(node uint64, cut bool) {
	for other := range r.redis {
		r.cutLink(node, other, cut && other != node)
	}
}

// describe lists the scenario, the faults, the deletions and the operations on keys. An empty key
// selects all keys.
func (r *deletionRun) describe(key string) string {
	lines := append([]string{fmt.Sprintf("%+v", r.deletionScenario)}, r.log...)
	for _, o := range r.history {
		if key == "" || o.key == "" || o.key == key {
			lines = append(lines, o.String())
		}
	}
	return strings.Join(lines, "\n")
}

// reportFailure saves the history of a failed run, which the seed may not repeat exactly.
func (r *deletionRun) reportFailure(t *testing.T) {
	if !t.Failed() {
		return
	}
	t.Logf("to reproduce: go test ./distrib/node/internal/testing/clienttest -run 'TestBulkDeletion$' -history %d -histories 1 -count 20", r.seed)
	file, err := os.CreateTemp("", "cambium-deletion-*.txt")
	require.NoError(t, err)
	_, err = file.WriteString(r.describe(""))
	require.NoError(t, errors.Join(err, file.Close()))
	t.Logf("the history is saved in %s", file.Name())
}
