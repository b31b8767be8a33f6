package linear

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// TestOperate checks that every node reads the latest write, and that a key's second write needs
// no prepare.
func TestOperate(t *testing.T) {
	s := newCluster(t, 1, 5)
	first := s.owners("k")[0]
	got := first.operate("k", register.Operation{})
	require.NoError(t, got.err)
	require.Empty(t, got.Record)
	require.Zero(t, s.kinds[register.Prepare]+s.kinds[register.Accept], "reading an absent key must not write")

	put := first.operate("k", putOp("red"))
	require.NoError(t, put.err)
	require.NotZero(t, put.Op)
	require.Equal(t, register.Done, put.Verdict)
	require.Equal(t, "red", texts(put.Record))
	clear(s.kinds)
	put = first.operate("k", casOp("red", "blue"))
	require.NoError(t, put.err)
	require.Zero(t, s.kinds[register.Prepare])
	for _, n := range s.nodes {
		got := n.operate("k", register.Operation{})
		require.NoError(t, got.err)
		require.Equal(t, "blue", texts(got.Record))
		require.False(t, got.Context.Empty())
		swapped := n.operate("k", casOp("red", "green"))
		require.NoError(t, swapped.err)
		require.Equal(t, register.Mismatch, swapped.Verdict)
	}
	require.Equal(t, 8, s.forwarded, "the other nodes must forward to the first owner")
	s.run(time.Second)
	for _, n := range s.owners("k") {
		require.Equal(t, "blue", texts(n.record("k")))
	}
	s.decisions = 0
	require.NoError(t, first.operate("k", putOp("grey")).err)
	s.run(time.Second)
	require.Equal(t, 3, s.decisions)
	for _, n := range s.owners("k") {
		require.Equal(t, "grey", texts(n.record("k")))
	}
	for _, n := range s.nodes {
		n.c.Wait()
		require.Zero(t, n.admitted())
	}
}

// TestPromisesAreReused checks that a node keeps using its promises, however old they are.
func TestPromisesAreReused(t *testing.T) {
	s := newCluster(t, 1, 3)
	for _, ballots := range []int{50, 0, 0} {
		clear(s.kinds)
		for key := range 50 {
			require.NoError(t, s.node(1).operate(strconv.Itoa(key), putOp("red")).err)
		}
		s.run(time.Hour)
		require.Equal(t, 2*ballots, s.kinds[register.Prepare])
	}
}

// TestFailedSwapsAreStaggered checks that the losers of concurrent compare-and-swaps are answered a
// few at a time, even if none retries. Clients that do retry then succeed after few losses.
func TestFailedSwapsAreStaggered(t *testing.T) {
	s := newCluster(t, 1, 3)
	first := s.owners("k")[0]
	require.NoError(t, first.operate("k", putOp("0")).err)
	var all []*opResult
	for i := range 8 {
		r, _ := first.begin("k", casOp("0", fmt.Sprint(i+1)))
		all = append(all, r)
	}
	s.run(time.Second)
	within := func(d time.Duration) (n int) {
		for _, r := range all {
			if r.done && r.took <= d {
				n++
			}
		}
		return n
	}
	require.Equal(t, 8, within(30*time.Millisecond))
	require.Equal(t, register.Done, all[0].Verdict)
	for _, r := range all[1:] {
		require.NoError(t, r.err)
		require.Equal(t, register.Mismatch, r.Verdict)
		require.Equal(t, "1", texts(r.Record))
	}
	require.Less(t, within(all[0].took+releaseFailedAfter/2), 4, "the losers must not all be answered at once")

	losses, ends := 0, 0
	for range 16 { // each client increments the counter 20 times
		left := 20
		var try func(now string)
		try = func(now string) {
			n, err := strconv.Atoi(now)
			require.NoError(t, err)
			op := casOp(now, strconv.Itoa(n+1))
			first.c.StartOperate(t.Context(), []byte("k"), op, func(out *Result, err error) {
				require.NoError(t, err)
				if out.Verdict != register.Done {
					losses++
				} else {
					left--
					if left == 0 {
						ends++
						return
					}
				}
				first.do(first.life, s.between(100*time.Microsecond, time.Millisecond), func() { try(texts(out.Record)) })
			})
		}
		try("1")
	}
	s.await(func() bool { return ends == 16 })
	got := first.operate("k", register.Operation{})
	require.NoError(t, got.err)
	require.Equal(t, strconv.Itoa(1+16*20), texts(got.Record))
	require.Less(t, losses, 3*16*20, "too many lost swaps; without staggering, all but one lose each round")
	s.run(time.Second)
	first.c.Wait()
}

// TestCommitsAreBatched checks that the decisions of many keys share commit requests, and that a
// key is marked dirty if an owner lacks its value.
func TestCommitsAreBatched(t *testing.T) {
	s := newCluster(t, 1, 3)
	const keys = 3 * register.MaxDecisions
	var lagging string
	for i := range keys {
		key := fmt.Sprint(i)
		owners := s.owners(key)
		if owners[0].id != 1 {
			continue
		}
		value := "v"
		if lagging == "" {
			lagging = key
			value = string(make([]byte, peerstats.MaxSampleBytes)) // too large to be sent with the commit
		}
		s.cut[[2]uint64{1, owners[2].id}] = key == lagging
		r, _ := owners[0].begin(key, putOp(value))
		if key == lagging {
			s.await(func() bool { return r.done })
		}
	}
	s.run(time.Second)
	require.NotEmpty(t, lagging)
	require.Greater(t, s.decisions, keys/2)
	require.Less(t, s.commitRequests, 3*5)
	require.Equal(t, map[string]bool{lagging: true}, s.dirty)
}

// TestLateDecisionStoresNoRecord checks that a decision from an earlier epoch cannot bring back a
// value, which may have been deleted and reaped while the request was in flight.
func TestLateDecisionStoresNoRecord(t *testing.T) {
	s := newCluster(t, 1, 3)
	n := s.node(1)
	n.operate("source", putOp("v"))
	s.run(time.Second)
	learn := func(key string) {
		decision := register.Decision{Key: []byte(key), Ballot: register.Ballot{Epoch: 1}, Value: register.Value{Record: n.record("source")}}
		_, err := n.learn(register.AppendDecisions(nil, []register.Decision{decision}))
		require.NoError(t, err)
	}
	learn("timely")
	require.NotEmpty(t, n.record("timely"))
	s.view = s.view.WithEpoch(2)
	learn("late")
	require.Empty(t, n.record("late"))
	s.view = s.view.WithEpoch(1)
	require.NoError(t, n.handler.Recovery.RaiseFence(2))
	learn("after a restart")
	require.Empty(t, n.record("after a restart"))
}

// TestQueryAsksOnlyAQuorum checks that a read asks the remaining owners only if a member of its
// quorum fails, is slow or disagrees.
func TestQueryAsksOnlyAQuorum(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	self := owners[0].id
	// The order in which reads ask them.
	slices.SortFunc(owners, func(a, b *node) int { return cmp.Compare(a.id-self, b.id-self) })
	read := func(want string) *opResult {
		t.Helper()
		s.run(time.Second) // let the commits arrive
		clear(s.kinds)
		r := owners[0].operate("k", register.Operation{})
		require.NoError(t, r.err)
		require.Equal(t, want, texts(r.Record))
		s.run(time.Second)
		require.Zero(t, s.kinds[register.Prepare])
		return r
	}
	cut := func(is bool) { s.cut[[2]uint64{owners[0].id, owners[1].id}] = is }
	require.NoError(t, owners[0].operate("k", putOp("red")).err)
	asked := 0
	for i := range 1000 { // let the latency estimates converge
		read("red")
		asked += s.kinds[register.Query]
		require.True(t, i > 100 || asked == 2*(i+1))
	}
	require.Less(t, asked, 2100, "at most one read in 20 may be hedged")
	estimate := owners[0].c.Peers.Get(owners[1].id).ReadP95()
	require.Less(t, estimate, 5*time.Millisecond)

	owners[1].refuses = fmt.Errorf("injected failure: %w", core.ErrRefused)
	require.Less(t, read("red").took, 10*time.Millisecond)
	require.Equal(t, 3, s.kinds[register.Query])
	owners[1].refuses = nil

	cut(true)
	took := read("red").took
	require.Greater(t, took, estimate)
	require.Less(t, took, 15*time.Millisecond, "the hedge must come long before the resend")
	require.NoError(t, owners[0].operate("k", putOp("blue")).err)
	cut(false)
	s.run(time.Second) // the key is dirty, but this test runs no anti-entropy
	read("blue")
	require.Equal(t, 2, s.kinds[register.Query], "the proposer knows that its own value is decided")
	owners[0].start()
	read("blue")
	require.Equal(t, 3, s.kinds[register.Query], "the second owner has an older value")
}

// TestLateAccept checks that if an accept arrives after its commit, either the owner still learns
// the value or the key is marked dirty.
func TestLateAccept(t *testing.T) {
	s := newCluster(t, 1, 3)
	s.maxDelay = 40 * time.Millisecond
	for i := range 100 {
		key := fmt.Sprint(i)
		first := s.owners(key)[0]
		require.NoError(t, first.operate(key, putOp("red")).err)
		require.NoError(t, first.operate(key, register.Operation{}).err)
	}
	s.run(10 * time.Second)
	for i := range 100 {
		for _, n := range s.nodes {
			key := fmt.Sprint(i)
			require.True(t, s.dirty[key] || texts(n.record(key)) == "red", key)
		}
	}
	require.Less(t, len(s.dirty), 100)
}

// TestLateReplyToAnnouncement is like TestLateAccept, but more rounds follow the one that announces
// the decision. The lagging owner's reply then belongs to a round that is over.
func TestLateReplyToAnnouncement(t *testing.T) {
	const keys = 500
	s := newCluster(t, 1, 3)
	s.maxDelay = 15 * time.Millisecond
	for i := range keys {
		key := fmt.Sprint(i)
		for _, op := range []register.Operation{putOp("red"), {}, {}, {}} {
			require.NoError(t, s.owners(key)[0].operate(key, op).err)
		}
	}
	s.run(10 * time.Second)
	for i := range keys {
		for _, n := range s.nodes {
			key := fmt.Sprint(i)
			require.True(t, s.dirty[key] || texts(n.record(key)) == "red", key)
		}
	}
	require.Less(t, len(s.dirty), keys/2)
}

// TestRefusedAnnouncement checks that a key is marked dirty if an owner refuses the request that
// announces a decision, and the next round begins before the retry.
func TestRefusedAnnouncement(t *testing.T) {
	s := newCluster(t, 1, 3)
	for i := range 100 {
		key := fmt.Sprint(i)
		first, last := s.owners(key)[0], s.owners(key)[2]
		require.NoError(t, first.operate(key, putOp("red")).err)
		s.run(5 * time.Millisecond) // the accept arrives, but no commit is sent yet
		last.refuses = fmt.Errorf("injected failure: %w", core.ErrRefused)
		require.NoError(t, first.operate(key, register.Operation{}).err)
		require.NoError(t, first.operate(key, register.Operation{}).err)
		s.run(time.Second)
		last.refuses = nil
		require.True(t, s.dirty[key] || texts(last.record(key)) == "red", key)
	}
}

// TestSequentialPutsNeedNoRepair checks that commits which overlap the next round mark nothing
// dirty on a healthy cluster.
func TestSequentialPutsNeedNoRepair(t *testing.T) {
	s := newCluster(t, 1, 3)
	s.maxDelay = 101 * time.Microsecond // messages arrive in order
	for i := range 300 {
		require.NoError(t, s.owners("k")[0].operate("k", putOp(fmt.Sprint(i))).err)
	}
	s.run(time.Second)
	require.Empty(t, s.dirty)
	for _, n := range s.nodes {
		require.Equal(t, "299", texts(n.record("k")))
	}
}

// TestOperationsShareRounds checks that all waiting operations join the next round.
func TestOperationsShareRounds(t *testing.T) {
	s := newCluster(t, 1, 3)
	first := s.owners("k")[0]
	var all []*opResult
	for range 100 {
		r, _ := first.begin("k", putOp("v"))
		all = append(all, r)
	}
	s.run(time.Second)
	for _, r := range all {
		require.NoError(t, r.err)
		require.True(t, r.done)
	}
	require.LessOrEqual(t, s.kinds[register.Accept], 2*3)
}

// TestOperateInMinority checks that an operation fails immediately without a majority, and that the
// error lists the reachable and the down owners.
func TestOperateInMinority(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	for _, n := range owners[1:] {
		n.kill()
		owners[0].peerStatus[n.id] = core.Down
	}
	r := owners[0].operate("k", putOp("v"))
	require.Equal(t, coordinator.Failed, r.outcome(t))
	require.Less(t, r.took, 100*time.Millisecond)
	require.ErrorContains(t, r.err, "linearizable put \"k\": FAILED: 0 of 2 required replicas acknowledged")
	require.ErrorContains(t, r.err, fmt.Sprintf("only n%d can be reached", owners[0].id))
	require.ErrorContains(t, r.err, fmt.Sprintf("n%d down; n%d down", owners[1].id, owners[2].id))
	require.Zero(t, s.kinds[register.Prepare])
	owners[1].start() // it is still marked down, so only a probe finds it
	s.run(time.Second)
	r = owners[0].operate("k", putOp("v"))
	require.NoError(t, r.err)
}

// TestFirstOwnerKilled checks that another node takes over quickly, and applies the in-flight
// operation once.
func TestFirstOwnerKilled(t *testing.T) {
	s := newCluster(t, 1, 5)
	owners := s.owners("k")
	require.NoError(t, owners[2].operate("k", putOp("0")).err)
	r, _ := owners[2].begin("k", casOp("0", "1"))
	s.run(3 * time.Millisecond)
	owners[0].kill()
	s.await(func() bool { return r.done })
	require.NoError(t, r.err)
	require.LessOrEqual(t, r.Verdict, register.AlreadyApplied)
	require.Less(t, r.took, 200*time.Millisecond)
	got := owners[1].operate("k", register.Operation{})
	require.NoError(t, got.err)
	require.Equal(t, "1", texts(got.Record))
}

// TestFirstOwnerHangs checks that the forwarding node executes an operation that the first owner
// does not answer.
func TestFirstOwnerHangs(t *testing.T) {
	s := newCluster(t, 1, 5)
	owners := s.owners("k")
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	for _, n := range s.nodes {
		s.cut[[2]uint64{owners[0].id, n.id}] = true // its answers are lost
	}
	r := owners[2].operate("k", casOp("0", "1"))
	require.NoError(t, r.err)
	require.LessOrEqual(t, r.Verdict, register.AlreadyApplied)
	require.Less(t, r.took, time.Second)
}

// TestDuelingProposers checks that two competing proposers make progress, and that the later owner
// forwards its operations to the first.
func TestDuelingProposers(t *testing.T) {
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	owners[1].peerStatus[owners[0].id] = core.Down
	require.NoError(t, owners[0].operate("k", putOp("0")).err)
	var all []*opResult
	for i := range 200 {
		s.run(time.Millisecond)
		r, _ := owners[i%2].begin("k", putOp("v"))
		all = append(all, r)
		if i == 100 {
			owners[1].peerStatus[owners[0].id] = core.Up
		}
	}
	s.run(2 * time.Second)
	for _, r := range all {
		require.True(t, r.done)
		require.NoError(t, r.err)
	}
	require.NotZero(t, s.forwarded)
}

// TestOperateCanceled checks that a canceled write is FAILED if it was never proposed, and UNKNOWN
// otherwise.
func TestOperateCanceled(t *testing.T) {
	s := newCluster(t, 1, 3)
	s.noEventual = true // a write with cached promises begins with its accept
	owners := s.owners("k")
	for _, n := range owners[1:] {
		s.cut[[2]uint64{owners[0].id, n.id}] = true
	}
	r, cancel := owners[0].begin("k", putOp("v"))
	s.run(100 * time.Millisecond)
	cancel(errCanceledByTest)
	s.run(time.Millisecond)
	require.Equal(t, coordinator.Failed, r.outcome(t))
	require.ErrorIs(t, r.err, errCanceledByTest)

	clear(s.cut)
	require.NoError(t, owners[0].operate("k", putOp("v")).err)
	for _, n := range owners[1:] {
		s.cut[[2]uint64{n.id, owners[0].id}] = true
	}
	r, cancel = owners[0].begin("k", putOp("w"))
	s.run(100 * time.Millisecond)
	cancel(errCanceledByTest)
	s.run(time.Millisecond)
	require.Equal(t, coordinator.Unknown, r.outcome(t))
}
