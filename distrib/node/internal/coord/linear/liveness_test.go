package linear

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// The bounds that linearizable operations must meet in simulated time, with the default timeouts.
const (
	maxIncrement = 5 * time.Second
	maxFailover  = time.Second
)

// newDefaultCluster returns a cluster with a node's default timeouts. Its failure detector never
// notices a fault.
func newDefaultCluster(t testing.TB, seed, nodes uint64) *cluster {
	s := newCluster(t, seed, nodes)
	s.replicaTimeout, s.backgroundTimeout = 0, 0
	for _, n := range s.nodes {
		n.start()
	}
	return s
}

// networkFaults are the ways to cut the node n off from the node m. A frozen node looks the same to
// its peers as one that is cut off in both directions.
var networkFaults = []func(s *cluster, n, m *node){
	func(s *cluster, n, m *node) { s.cut[[2]uint64{n.id, m.id}], s.cut[[2]uint64{m.id, n.id}] = true, true },
	func(s *cluster, n, m *node) { s.cut[[2]uint64{n.id, m.id}] = true },
	func(s *cluster, n, m *node) { s.cut[[2]uint64{m.id, n.id}] = true },
}

// isolate applies one of networkFaults between n and every other node.
func (s *cluster) isolate(n *node, fault int) {
	for _, m := range s.nodes {
		if m != n {
			networkFaults[fault](s, n, m)
		}
	}
}

// loopStyle is the way in which a client increments the counter.
type loopStyle uint8

const (
	naive     loopStyle = iota // gets before each compare-and-swap, and does not number its attempts
	numbered                   // retries with the value in the mismatch, like Update in the Go client
	pipelined                  // like numbered, but builds on uncommitted values
)

// counter is a workload in which clients increment one key.
type counter struct {
	*cluster
	stopAt     time.Duration // the clients start no increment after this time
	running    int
	increments int
	longest    time.Duration
	lastOpID   uint64
}

// client increments the key through n until stopAt. delay is the time that the client needs between
// reading a value and writing the next one.
func (c *counter) client(n *node, style loopStyle, delay time.Duration) {
	c.running++
	var began time.Duration
	var attempt uint32
	var get, increment func()
	var swap func(*Result)
	send := func(op register.Operation, then func(*Result)) {
		op.AllowUncommitted = style == pipelined
		c.after(c.between(100*time.Microsecond, 500*time.Microsecond), func() {
			n.c.StartOperate(context.Background(), []byte("k"), op, func(r *Result, err error) {
				require.NoError(c.t, err)
				then(r)
			})
		})
	}
	increment = func() {
		began, attempt = c.now, 0
		if c.now < c.stopAt {
			get()
		} else {
			c.running--
		}
	}
	get = func() { send(register.Operation{}, swap) }
	swap = func(seen *Result) {
		value, _ := strconv.Atoi(texts(seen.Record))
		op := casOp(texts(seen.Record), strconv.Itoa(value+1))
		c.lastOpID++
		binary.BigEndian.PutUint64(op.ID[8:], c.lastOpID)
		op.Since = c.timestamp()
		attempt++
		if style != naive {
			op.If, op.Expect, op.Attempt = register.IfWritten, seen.Record[0].Op[:], attempt
		}
		c.after(delay, func() {
			send(op, func(r *Result) {
				switch {
				case r.Verdict <= register.AlreadyApplied:
					c.increments++
					c.longest = max(c.longest, c.now-began)
					increment()
				case style == naive:
					get()
				default:
					swap(r)
				}
			})
		})
	}
	increment()
}

// contention is a scenario with 64 clients on one key. They are spread over all nodes.
type contention struct {
	name   string
	styles []loopStyle   // assigned to the clients in turn
	slow   time.Duration // the delay of the first client; the others have none
	fault  bool          // the key's first owner is cut off in the middle
}

var contentions = []contention{
	{name: "numbered", styles: []loopStyle{numbered}, slow: 200 * time.Millisecond},
	{name: "naive", styles: []loopStyle{naive}, slow: 50 * time.Millisecond},
	{name: "pipelined", styles: []loopStyle{pipelined}, slow: 50 * time.Millisecond},
	{name: "numbered among pipelined", styles: []loopStyle{numbered, pipelined, pipelined}, slow: 50 * time.Millisecond},
	{name: "naive among numbered", styles: []loopStyle{naive, numbered, numbered}, slow: 20 * time.Millisecond},
	{name: "numbered with a fault", styles: []loopStyle{numbered}, slow: 50 * time.Millisecond, fault: true},
	{name: "naive with a fault", styles: []loopStyle{naive}, slow: 50 * time.Millisecond, fault: true},
}

// run returns the duration of the slowest increment. The clients keep contending for longer than
// maxIncrement, so that a starved one exceeds it.
func (o contention) run(t *testing.T, seed uint64) time.Duration {
	c := &counter{cluster: newDefaultCluster(t, seed, 3+2*(seed%2)), stopAt: maxIncrement + 500*time.Millisecond}
	c.maxDelay = 6 * time.Millisecond
	first := c.owners("k")[0]
	require.NoError(t, first.operate("k", putOp("0")).err)
	var nodes []*node
	for _, n := range c.nodes {
		if n != first || !o.fault {
			nodes = append(nodes, n)
		}
	}
	for i := range 64 {
		c.client(nodes[(i+int(seed))%len(nodes)], o.styles[i%len(o.styles)], map[int]time.Duration{0: o.slow}[i])
	}
	if o.fault {
		c.after(c.between(500*time.Millisecond, 2*time.Second), func() { c.isolate(first, int(seed)%len(networkFaults)) })
	}
	c.await(func() bool { return c.running == 0 })
	require.Equal(t, strconv.Itoa(c.increments), texts(nodes[0].operate("k", register.Operation{}).Record))
	if !o.fault {
		require.Equal(t, 2, c.kinds[register.Prepare], "a healthy cluster must keep its first proposer")
	}
	t.Logf("%s, seed %d: %d increments, the slowest in %s", o.name, seed, c.increments, c.longest.Round(time.Millisecond))
	return c.longest
}

// TestContentionIsFair checks that no client starves, not even one that is much slower than the
// others.
func TestContentionIsFair(t *testing.T) {
	for i, o := range contentions[:testenv.Size(2, len(contentions), len(contentions))] {
		for seed := range testenv.Seeds(t, livenessSeeds()) {
			require.Less(t, o.run(t, seed+uint64(i)), maxIncrement, o.name)
		}
	}
}

// TestPollingDoesNotBlockWrites checks that a client that keeps retrying a hopeless
// compare-and-swap cannot keep the key reserved.
func TestPollingDoesNotBlockWrites(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	first := s.owners("k")[0]
	require.NoError(t, first.operate("k", putOp("held")).err)
	op, acquired := casOp("free", "mine"), false
	op.Attempt = 50
	var poll func()
	poll = func() {
		op.Attempt++
		first.c.StartOperate(context.Background(), []byte("k"), op, func(r *Result, err error) {
			require.NoError(t, err)
			if acquired = r.Verdict == register.Done; !acquired {
				s.after(20*time.Millisecond, poll)
			}
		})
	}
	poll()
	s.run(50 * time.Millisecond)
	release, _ := first.begin("k", casOp("held", "free"))
	s.run(maxTurn + 50*time.Millisecond)
	require.True(t, release.done && acquired)
}

// An owner whose disk hangs is only suspect, because it answers pings. A brief silence of another
// owner must not make an operation depend on it.
func TestPauseBesideHungDisk(t *testing.T) {
	for _, when := range []string{"before the silence", "during the silence", "marked down"} {
		t.Run(when, func(t *testing.T) {
			s := newDefaultCluster(t, 1, 3)
			owners := s.owners("k")
			proposer, paused, hung := owners[0], owners[1], owners[2]
			hung.diskHangs = true
			proposer.peerStatus[hung.id] = core.Suspect
			paused.pausedUntil = s.now + time.Second
			for when != "before the silence" && !proposer.c.Peers.Get(paused.id).Silent() {
				proposer.c.ping(paused.id)
				s.run(10 * time.Millisecond)
			}
			if when == "marked down" {
				proposer.peerStatus[paused.id] = core.Down
			}
			require.NoError(t, proposer.operate("k", putOp("a")).err)
		})
	}
}

// TestPausesOfTwoOwners pauses one owner for less than the replica timeout. Another owner pauses
// too, crashes or is cut off. A majority answers in time, so no operation may fail.
func TestPausesOfTwoOwners(t *testing.T) {
	const longestPause = time.Second
	for seed := range testenv.Seeds(t, uint64(200)) {
		s := newDefaultCluster(t, seed, 3)
		owners := s.owners("k")
		for i, n := range owners[1:] {
			s.after(s.between(0, longestPause), func() {
				switch seed % 6 {
				case uint64(i):
					s.isolate(n, s.rng.IntN(len(networkFaults)))
				case uint64(i) + 2:
					n.kill()
				default: // the node is overloaded just before its pause
					n.refuses = fmt.Errorf("%w: %w", core.ErrOverloaded, core.ErrRefused)
					s.after(s.between(0, 4*retryDelay), func() {
						n.refuses = nil
						n.pausedUntil = s.now + s.between(0, longestPause)
					})
				}
			})
		}
		for s.now < 2*longestPause {
			op := register.Operation{}
			if s.rng.IntN(2) == 0 {
				op = putOp(strings.Repeat("v", []int{1, register.LargeBytes}[s.rng.IntN(2)]))
			}
			require.NoError(t, owners[0].operate("k", op).err)
			s.run(s.between(0, longestPause/5))
		}
	}
}

// slowestFailover cuts off each owner in each way, at a random moment of a stream of writes and
// reads through all other nodes. It returns the duration of the slowest operation.
func slowestFailover(t *testing.T, seed uint64) (longest time.Duration) {
	for i := range 3 * len(networkFaults) * 2 {
		s := newDefaultCluster(t, seed<<8+uint64(i), 3+2*((seed+uint64(i))%2))
		owners := s.owners("k")
		victim, fault, size := owners[i/2%3], i/6, []int{1, register.LargeBytes}[(i+i/2)%2]
		faultAt := s.between(20*time.Millisecond, 60*time.Millisecond)
		s.after(faultAt, func() { s.isolate(victim, fault) })
		if s.rng.IntN(2) == 0 { // another owner is suspect, but answers
			suspect := owners[(i/2+1+s.rng.IntN(2))%3]
			for _, n := range s.nodes {
				n.peerStatus[suspect.id] = core.Suspect
			}
		}
		running := 0
		for _, n := range s.nodes {
			if n == victim {
				continue
			}
			running++
			after := 0 // operations since the fault
			var next func()
			next = func() {
				op, began := register.Operation{}, s.now
				if s.rng.IntN(2) == 0 {
					op = putOp(strings.Repeat("v", size))
				}
				n.c.StartOperate(context.Background(), []byte("k"), op, func(_ *Result, err error) {
					require.NoError(t, err)
					longest = max(longest, s.now-began)
					if s.now > faultAt {
						after++
					}
					if after == 5 {
						running--
						return
					}
					s.after(time.Millisecond, next)
				})
			}
			next()
		}
		s.await(func() bool { return running == 0 })
	}
	t.Logf("seed %d: the slowest operation took %s", seed, longest.Round(time.Millisecond))
	return longest
}

func TestFailover(t *testing.T) {
	for seed := range testenv.Seeds(t, livenessSeeds()) {
		require.Less(t, slowestFailover(t, seed), maxFailover)
	}
}

// TestSourceOfLargeValueFails checks that a proposer gives up on an owner that fails just after it
// has been chosen to supply a large value.
func TestSourceOfLargeValueFails(t *testing.T) {
	// Before the fetch, a get asks all owners because they differ. A put asks only a quorum.
	for asked, op := range map[int]register.Operation{3: {}, 2: putOp("next")} {
		for seed := range testenv.Seeds(t, uint64(4)) {
			s := newDefaultCluster(t, seed, 3)
			owners := s.owners("k")
			owners[0].kill()
			require.NoError(t, owners[1].operate("k", putOp(strings.Repeat("v", register.LargeBytes))).err)
			owners[0].start()
			s.run(time.Second)
			s.steps = 0
			r, _ := owners[0].begin("k", op)
			s.await(func() bool { return s.steps > asked })
			require.Equal(t, asked+1, s.steps, "only the fetch is in flight")
			s.isolate(s.node(s.lastStepTo), 0)
			for _, other := range owners[1:] {
				if seed%2 == 1 && other.id != s.lastStepTo { // it is suspect, but has answered
					owners[0].peerStatus[other.id] = core.Suspect
				}
			}
			s.await(func() bool { return r.done })
			require.NoError(t, r.err)
			require.Less(t, r.took, maxFailover)
		}
	}
}

// TestFirstPutWaitsOnceForSilentOwner checks that the accept does not rely on the owner that has
// just left the prepare unanswered.
func TestFirstPutWaitsOnceForSilentOwner(t *testing.T) {
	for _, silent := range []int{1, 2} {
		s := newDefaultCluster(t, 1, 3)
		owners := s.owners("k")
		s.cut[[2]uint64{owners[0].id, owners[silent].id}] = true
		r := owners[0].operate("k", putOp("0"))
		require.NoError(t, r.err)
		require.Less(t, r.took, 2*peerstats.InitialEstimate)
	}
}

// TestSlowOwnerIsNotReplaced checks that a first owner that answers pings stays the only proposer,
// although its results take long enough for several retries.
func TestSlowOwnerIsNotReplaced(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	owners := s.owners("k")
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	owners[0].delayResults = true
	swap, _ := owners[1].begin("k", casOp("0", "1"))
	put, _ := owners[2].begin("k", putOp("0"))
	s.run(20 * time.Second)
	for _, answer := range owners[0].held {
		answer()
	}
	s.await(func() bool { return swap.done && put.done })
	require.NoError(t, errors.Join(swap.err, put.err))
	require.Equal(t, 2, s.kinds[register.Prepare])
}

// An operation without a deadline must end even if its first owner answers only pings.
func TestOwnerWithoutResultsIsReplaced(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	owners := s.owners("k")
	owners[0].delayResults = true
	for _, n := range owners[1:] { // the last owner's operation is first relayed
		require.NoError(t, n.operate("k", putOp("0")).err)
	}
}

// A prepare that reaches only the proposer's own acceptor preempts no round. That acceptor must
// still catch up, or it would keep an intent that has ended.
func TestProposerOvertakesOwnPromise(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	owners, key := s.owners("k"), []byte("k")
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	s.run(time.Second)
	higher := register.Ballot{Epoch: 1, Time: s.timestamp(), Node: owners[1].id, Incarnation: 1}
	_, _, err := owners[0].handler.Data.Step(key, 1, 0, &register.Request{Kind: register.Prepare, Ballot: higher})
	require.NoError(t, err)
	for range 2 {
		require.NoError(t, owners[0].operate("k", putOp("1")).err)
	}
	own, err := owners[0].handler.Data.Register(key)
	require.NoError(t, err)
	require.Positive(t, own.Accepted.Compare(higher))
}

// TestRelay checks that a node that cannot reach the first owner does not compete with it.
func TestRelay(t *testing.T) {
	for _, cutOff := range []int{1, 2} {
		s := newDefaultCluster(t, 1, 3)
		owners := s.owners("k")
		require.NoError(t, owners[0].operate("k", putOp("0")).err)
		networkFaults[0](s, owners[0], owners[cutOff])
		var all []*opResult
		for i := range 300 {
			r, _ := owners[i%3].begin("k", putOp("v"))
			all = append(all, r)
			s.run(4 * time.Millisecond)
		}
		s.run(maxFailover)
		for _, r := range all {
			require.True(t, r.done && r.err == nil && r.took < maxFailover, "owner %d is cut off: %+v", cutOff, r)
		}
		require.Less(t, s.kinds[register.Prepare], 20, "owner %d is cut off, and the proposers keep competing", cutOff)
	}
}

// TestCanceledWhileHeld checks the outcomes of writes that are canceled during a turn or a
// holdback.
func TestCanceledWhileHeld(t *testing.T) {
	s := newDefaultCluster(t, 1, 3)
	first := s.owners("k")[0]
	require.NoError(t, first.operate("k", putOp("0")).err)
	loser := casOp("old", "new")
	loser.Attempt = 5
	require.Equal(t, register.Mismatch, first.operate("k", loser).Verdict)
	parked, cancel := first.begin("k", casOp("0", "1"))
	s.run(20 * time.Millisecond)
	cancel(context.Canceled)
	s.run(time.Second)
	require.Equal(t, coordinator.Failed, parked.outcome(t))

	for began := s.now; s.now < began+holdbackAfter+maxRetryGap; {
		require.Equal(t, register.Mismatch, first.operate("k", casOp("old", "new")).Verdict)
	}
	held, cancel := first.begin("k", casOp("0", "2"))
	s.run(maxRetryGap / 2)
	require.False(t, held.done)
	cancel(context.Canceled)
	s.await(func() bool { return held.done })
	require.NoError(t, held.err)
	require.Equal(t, register.Done, held.Verdict)
	s.run(time.Second)
	first.c.Wait()
}

// livenessSeeds returns the number of seeds for each scenario.
func livenessSeeds() uint64 { return uint64(testenv.Size(1, 1, 30)) }
