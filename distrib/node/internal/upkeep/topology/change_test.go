package topology

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/transfer"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// preload writes keys that the tests do not overwrite.
func (c *cluster) preload(keys int) {
	for i := range keys {
		_, err := c.randomLiveNode().co.Put(c.t.Context(), keyOf(i), distrib.Value{Data: make([]byte, 2000)}, quorum.WriteOptions{W: 3})
		require.NoError(c.t, err)
	}
}

// requirePlaced requires that all owners of key have the same versions, and that no other member
// has any. It returns the owners' record.
func (c *cluster) requirePlaced(key []byte) (record core.Record) {
	v := c.node(c.topology().Members[0].ID).rebalancer.views.current.Load()
	require.Nil(c.t, v.topology.Change)
	var owners []uint64
	for _, s := range v.view.Replicas(ring.TokenOf(key)) {
		owners = append(owners, s.Node)
	}
	first := true
	for id, n := range c.nodes {
		held, err := n.Data.Read(key)
		require.NoError(c.t, err)
		switch {
		case !slices.Contains(owners, id):
			if hasMember(v.topology.Members, id) {
				require.Empty(c.t, held, "node %d stores %q but does not own it", id, key)
			}
		case first:
			record, first = held, false
		default:
			require.Equal(c.t, vclock.Dots(record), vclock.Dots(held), "versions of %q on node %d (owners %v)", key, id, owners)
		}
	}
	return record
}

// requirePreloaded requires that each preloaded key is on its owners, with exactly one version.
func (c *cluster) requirePreloaded(keys int) {
	for i := range keys {
		require.Len(c.t, c.requirePlaced(keyOf(i)), 1)
	}
}

// requireMoved requires that the bytes moved are within 10% of the plan's estimate.
func (c *cluster) requireMoved(p *api.PlanResponse) {
	require.NotZero(c.t, p.Bytes)
	require.InEpsilon(c.t, p.Bytes, c.moved(p.Id), 0.1, "plan %s", p.Id)
}

// TestJoinAndLeave checks the placement of every key and the amount of data moved after a join, a
// join combined with a leave, and a weight change.
func TestJoinAndLeave(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 5)
		defer c.stop()
		const keys = 300
		c.preload(keys)
		check := func() {
			t.Helper()
			c.requirePreloaded(keys)
		}
		p := c.join("n4")
		require.Len(t, p.Moves, 3)
		c.awaitChange()
		check()
		c.requireMoved(p)
		p = c.change(&api.Change{Kind: "join", Node: "n5"}, &api.Change{Kind: "leave", Node: "n1"})
		c.awaitChange()
		require.Equal(t, "n2 n3 n4 n5", joinNames(c.topology().Members))
		_, err := c.node(1).co.Put(t.Context(), keyOf(0), distrib.Value{}, quorum.WriteOptions{W: 1})
		require.ErrorContains(t, err, "this node has left the cluster")
		check()
		c.requireMoved(p)
		p = c.change(&api.Change{Kind: "weight", Node: "n2", Weight: 0.5})
		c.awaitChange()
		check()
		c.requireMoved(p)
	})
}

// TestChangeReplicas changes the replication factor. Before each change, some keys get a write that
// only one owner has, so a new quorum would miss it unless the change copies it.
func TestChangeReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		const keys = 20
		c.preload(keys)
		for round, changes := range [][]*api.Change{
			{{Kind: "replicas", Replicas: 2}},
			{{Kind: "replicas", Replicas: 4}, {Kind: "join", Node: "n4"}},
			{{Kind: "replicas", Replicas: 1}},
		} {
			for i := range keys {
				owners := c.node(1).rebalancer.views.current.Load().view.Replicas(ring.TokenOf(keyOf(i)))
				_, err := c.node(owners[len(owners)-1].Node).Data.Merge(keyOf(i), concurrentWrite(uint64(round)), core.SyncNow)
				require.NoError(t, err)
			}
			requireAllWrites := func() {
				for i := range keys {
					got, err := c.node(1).co.Get(t.Context(), keyOf(i), quorum.ReadOptions{R: 1})
					require.NoError(t, err)
					require.Len(t, got.Record, round+2)
				}
			}
			c.change(changes...)
			c.awaitStage(core.StageSwitch)
			requireAllWrites()
			c.awaitChange()
			require.EqualValues(t, changes[0].Replicas, c.topology().Replicas)
			for i := range keys {
				require.Len(t, c.requirePlaced(keyOf(i)), round+2)
			}
		}
	})
}

// TestLeaveDead checks that a dead node's ranges are copied from the other owners, and that its
// requests are refused afterwards.
func TestLeaveDead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		const keys = 200
		c.preload(keys)
		c.join("n4")
		c.awaitChange()
		dead := c.node(2)
		c.kill(2)
		time.Sleep(2 * detectionDelay)
		for i := range keys { // hints for the dead node must reach the new owners
			_, err := c.node(1).co.Put(t.Context(), keyOf(i), distrib.Value{Data: []byte("new")}, quorum.WriteOptions{})
			require.NoError(t, err)
		}
		p := c.change(&api.Change{Kind: "leave", Node: "n2"})
		require.Contains(t, p.Notes, "n2 is down: data stored only on that node will be lost")
		c.awaitChange()
		for _, n := range c.nodes {
			for _, k := range n.Hints.Backlogs() {
				_, err := n.Hints.Drain(t.Context(), k.Target, n.rebalancer, nil, func(page []core.PageEntry) error {
					return n.rebalancer.Deliver(t.Context(), k.Target, page)
				})
				require.NoError(t, err)
			}
		}
		for i := range keys {
			require.Len(t, c.requirePlaced(keyOf(i)), 2)
		}
		_, err := c.node(1).rebalancer.Admit(2, dead.rebalancer.topology().Epoch)
		require.ErrorIs(t, err, core.ErrRefused)
	})
}

// TestRemovedDeadNodeReturns restarts a node while a change is removing it as dead. The node must
// not serve clients, even from its own data at consistency ONE, because the switch stage does not
// wait for it. It serves again after the change is aborted.
func TestRemovedDeadNodeReturns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(10)
		c.join("n4")
		c.awaitChange()
		c.kill(2)
		time.Sleep(2 * detectionDelay)
		p := c.change(&api.Change{Kind: "leave", Node: "n2"})
		c.restart(2, 0)
		require.NotNil(t, c.topology().Change)
		for i := range 10 {
			_, err := c.node(2).co.Get(t.Context(), keyOf(i), quorum.ReadOptions{R: 1})
			require.ErrorIs(t, err, core.ErrRefused)
			require.ErrorContains(t, err, "is removing node n2 as dead")
			_, err = c.node(2).co.Put(t.Context(), keyOf(i), distrib.Value{}, quorum.WriteOptions{W: 1})
			require.ErrorIs(t, err, core.ErrRefused)
		}
		require.ErrorIs(t, c.node(2).co.Scan(t.Context(), quorum.ScanOptions{R: 1}, nil), core.ErrRefused)
		_, err := c.node(1).rebalancer.Abort(t.Context(), &api.AbortRequest{Id: p.Id})
		require.NoError(t, err)
		c.awaitChange()
		for i := range 10 {
			_, err := c.node(2).co.Get(t.Context(), keyOf(i), quorum.ReadOptions{R: 1})
			require.NoError(t, err)
		}
	})
}

// TestWaitingNodeDuringChange checks that a node that is waiting to join serves clients only while
// no change is in progress. A change does not wait for that node to learn the new owners.
func TestWaitingNodeDuringChange(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 5)
		defer c.stop()
		c.preload(10)
		get := func(at uint64) error {
			_, err := c.node(at).co.Get(t.Context(), keyOf(0), quorum.ReadOptions{})
			return err
		}
		require.NoError(t, get(5))
		c.setRebuilding(4) // keeps the change from finishing
		c.join("n4")
		time.Sleep(time.Minute)
		require.NoError(t, get(4))
		require.ErrorContains(t, get(5), "node n5 is still waiting to join")
		c.setRebuilding(0)
		c.awaitChange()
		require.NoError(t, get(5))
	})
}

// conflictOnce is a metadata store that rejects the first update that ends a change.
type conflictOnce struct {
	core.MetaStore
	rejected bool
}

func (s *conflictOnce) Update(ctx context.Context, t *core.Topology, revision int64) (int64, error) {
	if t.Change == nil && !s.rejected {
		s.rejected = true
		return 0, core.ErrTopologyChanged
	}
	return s.MetaStore.Update(ctx, t, revision)
}

// TestAbortRetriesAfterConflict checks that an abort succeeds although the driver advances the
// change at the same time.
func TestAbortRetriesAfterConflict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		synctest.Wait()
		r, store := c.node(3).rebalancer, &conflictOnce{MetaStore: c.meta}
		r.opts.Meta = store
		p := c.join("n4")
		_, err := r.Abort(t.Context(), &api.AbortRequest{Id: p.Id})
		require.NoError(t, err)
		require.True(t, store.rejected)
		c.awaitChange()
		require.Equal(t, "n1 n2 n3", joinNames(c.topology().Members))
	})
}

// TestAbort checks that an abort restores the old membership and removes the streamed data.
func TestAbort(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(100)
		p := c.join("n4")
		for c.topology().Change.Stage != core.StageVerify {
			time.Sleep(10 * time.Millisecond)
		}
		held, err := c.node(4).Data.Keys(&core.KeysRequest{Last: 1<<64 - 1, Limit: 1000})
		require.NoError(t, err)
		require.NotEmpty(t, held)
		_, err = c.node(3).rebalancer.Abort(t.Context(), &api.AbortRequest{Id: "other"})
		require.ErrorContains(t, err, "the change in progress is "+p.Id)
		_, err = c.node(3).rebalancer.Abort(t.Context(), &api.AbortRequest{Id: p.Id})
		require.NoError(t, err)
		c.awaitChange()
		require.Equal(t, "n1 n2 n3", joinNames(c.topology().Members))
		require.Equal(t, "n4", joinNames(c.topology().Joining))
		c.requirePreloaded(100)
		held, err = c.node(4).Data.Keys(&core.KeysRequest{Last: 1<<64 - 1, Limit: 1000})
		require.NoError(t, err)
		require.Empty(t, held)
		c.meta.SetDown(true)
		_, err = c.node(1).rebalancer.Commit(t.Context(), &api.CommitRequest{Id: p.Id})
		require.ErrorContains(t, err, core.ErrMetaDown.Error())
		c.meta.SetDown(false)
	})
}

// TestMovesAreThrottled checks, in virtual time, that streaming obeys the rate limit.
func TestMovesAreThrottled(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const perSecond, seconds = 1000, 60
		c := newCluster(t, 1, 4)
		defer c.stop()
		c.preload(100)
		c.node(4).rebalancer.opts.Pacer.Throttle = transfer.NewBucket(nil, perSecond).NewPacer(nil).Throttle
		p := c.join("n4")
		require.Greater(t, p.Bytes, uint64(2*perSecond*seconds))
		time.Sleep(seconds * time.Second)
		require.NotNil(t, c.topology().Change, "the change finished faster than the rate limit allows")
		require.Equal(t, core.StageStream, c.topology().Change.Stage)
		c.awaitChange()
		c.requirePreloaded(100)
	})
}

// TestNothingIsLost adds and removes nodes under load, and kills or slows the driver, an old owner
// or a new owner in each stage. It checks that:
//
//   - a write fails only if its coordinator was killed, or is leaving and refuses it;
//   - every acknowledged write survives, or was overwritten by a write that had seen it;
//   - every key ends up on its owners;
//   - the amount of data moved matches the plan.
func TestNothingIsLost(t *testing.T) {
	testenv.Slow(t)
	seeds := uint64(3)
	if testing.Short() {
		seeds = 1
	}
	for seed := range seeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { nothingIsLost(t, seed) })
		})
	}
}

type writeRecord struct {
	seen map[int]bool
	ok   bool
}

// load is a set of clients that read and write while the topology changes.
type load struct {
	*cluster
	stop chan struct{}
	all  sync.WaitGroup

	mu     sync.Mutex // guards writes
	writes map[string][]writeRecord
}

// key returns either one of a few hot keys or a key that is written only once. Read repair and
// later writes cannot hide the loss of a key of the second kind.
func (l *load) key(rng *rand.Rand) []byte {
	if rng.IntN(3) > 0 {
		return fmt.Appendf(nil, "once %x", rng.Uint64())
	}
	return fmt.Appendf(nil, "hot %d", rng.IntN(12))
}

func (l *load) client(seed, client uint64) {
	rng := rand.New(rand.NewPCG(seed, 10+client))
	contexts, seen := map[string]vclock.Clock{}, map[string]map[int]bool{}
	for {
		select {
		case <-l.stop:
			return
		case <-time.After(time.Duration(rng.IntN(80)) * time.Millisecond):
		}
		n, key := l.randomLiveNode(), l.key(rng)
		ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
		if rng.IntN(2) == 0 && key[0] == 'h' {
			got, err := n.co.Get(ctx, key, quorum.ReadOptions{})
			if err == nil {
				contexts[string(key)], seen[string(key)] = got.Context, map[int]bool{}
				for _, s := range got.Record {
					seen[string(key)][number(s)] = true
				}
			} else if !n.dead() {
				l.t.Errorf("get %s: %v", key, err)
			}
			cancel()
			continue
		}
		l.mu.Lock()
		i := len(l.writes[string(key)])
		l.writes[string(key)] = append(l.writes[string(key)], writeRecord{seen: seen[string(key)]})
		l.mu.Unlock()
		_, err := n.co.Put(ctx, key, distrib.Value{Data: fmt.Append(nil, i)}, quorum.WriteOptions{Context: contexts[string(key)]})
		cancel()
		if err != nil && !n.dead() && !(errors.Is(err, core.ErrRefused) && n.rebalancer.CanAcceptWrites() != nil) {
			l.t.Errorf("put %s at node %d in stage %v: %v", key, n.id, l.topology().Change, err)
		}
		l.mu.Lock()
		l.writes[string(key)][i].ok = err == nil
		l.mu.Unlock()
		delete(contexts, string(key))
		delete(seen, string(key))
	}
}

func number(s distrib.Sibling) (n int) {
	if _, err := fmt.Sscan(string(s.Value.Data), &n); err != nil {
		panic(err)
	}
	return n
}

// chaos kills or slows one node for a few seconds in each stage.
func (l *load) chaos(seed uint64) {
	rng := rand.New(rand.NewPCG(seed, 2))
	last := ""
	for {
		select {
		case <-l.stop:
			return
		case <-time.After(20 * time.Millisecond):
		}
		t := l.topology()
		if t.Change == nil || taskID(t) == last {
			continue
		}
		last = taskID(t)
		all := participants(t)
		victim := all[rng.IntN(len(all))].ID
		if rng.IntN(3) == 0 {
			victim = t.Change.Driver
		}
		time.Sleep(time.Duration(rng.IntN(300)) * time.Millisecond)
		if rng.IntN(3) == 0 {
			l.setSlow(victim, true)
			time.Sleep(time.Duration(rng.IntN(5000)) * time.Millisecond)
			l.setSlow(victim, false)
			continue
		}
		l.kill(victim)
		time.Sleep(time.Duration(rng.IntN(5000)) * time.Millisecond)
		l.restart(victim, -1)
		time.Sleep(detectionDelay)
	}
}

func nothingIsLost(t *testing.T, seed uint64) {
	c := newCluster(t, seed, 5)
	defer c.stop()
	c.preload(400)
	l := &load{cluster: c, stop: make(chan struct{}), writes: map[string][]writeRecord{}}
	for client := range uint64(4) {
		l.all.Go(func() { l.client(seed, client) })
	}
	l.all.Go(func() { l.chaos(seed) })
	for _, changes := range [][]*api.Change{
		{{Kind: "join", Node: "n4"}},
		{{Kind: "join", Node: "n5"}},
		{{Kind: "leave", Node: "n1"}},
	} {
		p := c.change(changes...)
		c.awaitChange()
		c.requireMoved(p)
	}
	close(l.stop)
	l.all.Wait()
	time.Sleep(time.Minute) // let hinted handoff finish
	for _, n := range c.nodes {
		require.Empty(t, n.Hints.Backlogs(), "node %d", n.id)
	}
	for key := range c.dirty {
		n := c.randomLiveNode()
		_, err := n.co.Get(t.Context(), []byte(key), quorum.ReadOptions{R: 3, Strict: true, Repair: true})
		require.NoError(t, err)
		n.co.Wait()
	}
	c.requirePreloaded(400)
	acked := 0
	for key := range l.writes {
		acked += l.requireNoLoss([]byte(key))
	}
	require.Greater(t, acked, 500)
}

// requireNoLoss requires that each acknowledged write of key is present or was overwritten, and
// that no overwritten write is present. It returns the number of acknowledged writes.
func (l *load) requireNoLoss(key []byte) (acked int) {
	held, overwritten := map[int]bool{}, map[int]bool{}
	for _, s := range l.requirePlaced(key) {
		held[number(s)] = true
	}
	writes := l.writes[string(key)]
	var mark func(n int)
	mark = func(n int) {
		for m := range writes[n].seen {
			if !overwritten[m] {
				overwritten[m] = true
				mark(m)
			}
		}
	}
	for n := range held {
		mark(n)
	}
	for n, w := range writes {
		if w.ok {
			acked++
		}
		require.False(l.t, held[n] && overwritten[n], "write %d of %s is present although a later write overwrote it", n, key)
		require.True(l.t, !w.ok || held[n] || overwritten[n], "write %d of %s was acknowledged but is lost", n, key)
	}
	return acked
}
