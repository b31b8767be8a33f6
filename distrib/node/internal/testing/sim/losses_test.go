package sim

import (
	"errors"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// forever outlasts every script. The end of a script heals all faults.
const forever = time.Hour

// script drives a cluster of five nodes that has one key, one write and no random faults.
type script struct {
	*world
	t       *testing.T
	key     []byte
	a, b, c *node // the key's first owners
	put     *operation
}

func newScript(t *testing.T, sync core.Sync) *script { return newScriptOf(t, 5, sync, 0) }

func newScriptOf(t *testing.T, nodes int, sync core.Sync, requestCost time.Duration) *script {
	key := []byte("key")
	w := &world{rng: rand.New(rand.NewPCG(1, 1)), hash: xxh3.New(), coverage: Coverage{}}
	w.history = history{keys: map[string]*keyHistory{}, pages: map[string][]byte{}}
	w.scenario = scenario{
		keys: [][]byte{key}, tokens: []ring.Token{ring.TokenOf(key)}, modes: map[string]keyMode{string(key): eventual},
		sync: sync, maxDelay: time.Millisecond, maxSyncTime: time.Millisecond, maxWatchLag: 50 * time.Millisecond,
		maxFaultTime: time.Second, faultKinds: []fault{pause}, requestCost: requestCost,
	}
	w.bootstrap(nodes)
	t.Cleanup(w.killAll)
	w.startCluster(true)
	w.healing = true // prevents random faults
	w.awaitQuiescence()
	owners := w.owners(key)
	return &script{world: w, t: t, key: key, a: owners[0], b: owners[1], c: owners[2]}
}

// write puts the key through a node, and returns as soon as the put is acknowledged.
func (s *script) write(via *node, level api.Consistency, owners int) {
	c := s.addClient()
	s.put = c.coldWrite(s.key, func() {}).atLevel(level, owners)
	s.put.via, s.put.level.Strict = via, false
	c.write(s.put)
	s.until("the put ends", func() bool { return !c.busy })
	require.Equal(s.t, check.OK, s.put.Outcome)
}

// writeAll stores the write on all owners.
func (s *script) writeAll() {
	s.write(s.a, api.Consistency_ALL, numOwners)
	require.ElementsMatch(s.t, []*node{s.a, s.b, s.c}, s.holders())
}

// writeAlone stores the write only on node a, which stays cut off.
func (s *script) writeAlone() {
	s.isolate(s.a)
	s.write(s.a, api.Consistency_ONE, 1)
	require.Equal(s.t, []*node{s.a}, s.holders())
}

// writeHint stores the write only as hints on a node that is no owner, and returns that node.
func (s *script) writeHint() *node {
	fallback := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return !slices.Contains(s.owners(s.key), n) })]
	s.isolate(fallback)
	s.write(fallback, api.Consistency_ONE, 1)
	require.True(s.t, s.put.Fallback)
	require.Equal(s.t, []*node{fallback}, s.holders())
	return fallback
}

// isolate cuts n off from its peers and from the metadata store, until all have noticed.
func (s *script) isolate(n *node) {
	s.injectFor(isolate, n, forever)
	s.run(s.now + 15*time.Second)
}

func (s *script) until(what string, done func() bool) {
	for end := s.now + 2*time.Minute; !done(); s.run(s.now + time.Millisecond) {
		require.Less(s.t, s.now, end, "timed out until %s", what)
	}
}

// holders returns the nodes that have a version of the key, as a record or as a hint.
func (s *script) holders() []*node {
	return slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return len(n.everything(n.store, s.key)) == 0 })
}

// remove commits a change that removes n as dead.
func (s *script) remove(n *node) {
	p, err := topology.NewPlan(s.meta.topology, []topology.Change{{Kind: topology.Leave, Node: n.name()}}, func(id uint64) bool { return id == n.id })
	require.NoError(s.t, err)
	driver := s.nodes[slices.IndexFunc(s.nodes, func(o *node) bool { return o != n && !s.cut[o.id][metaID] })]
	s.giveUp(n)
	s.publish(p.Commit(driver.id))
}

// settle ends all faults and waits for the repairs.
func (s *script) settle() {
	s.heal()
	s.awaitQuiescence()
}

// restart restarts n, which leaves a backup of its disk.
func (s *script) restart(n *node) {
	s.crashNode(n, n.store.Unsynced(), time.Millisecond)
	s.settle()
}

// dropHints deletes all hints of n. It stops n first, because a process caches its backlog.
func (s *script) dropHints(n *node) {
	s.crashNode(n, n.store.Unsynced(), time.Second)
	for _, target := range s.nodes {
		hints := n.replicaAt(n.store, core.HintPrefix(target.id))
		removeRecord(hints, s.key)
	}
	s.run(s.now)
}

// quarantineKey makes n distrust its record of the key, and removes its hints.
func (s *script) quarantineKey(n *node) {
	token := ring.TokenOf(s.key).Hi
	guard := n.process.Store().(*damage.Guard)
	mustNot(guard.Quarantine(s.t.Context(), func() error { return nil }, damage.Span{First: token, Last: token}))
	s.dropHints(n)
}

// crashAll cuts the power of all nodes.
func (s *script) crashAll() {
	for _, n := range s.nodes {
		s.crashNode(n, 0, time.Second)
	}
}

// erase plants a loss. After the repairs, it deletes the key on all survivors, as a bug might.
func (s *script) erase() {
	s.settle()
	erased := false
	for _, n := range s.nodes {
		if n.isSurvivor() {
			erased = removeRecord(n.process.Data, s.key) || erased
		}
	}
	require.True(s.t, erased, "no survivor had the write")
}

// unsync plants a missing fsync. It makes the owners' copies depend on their next sync.
func (s *script) unsync() {
	for _, n := range s.owners(s.key) {
		record := must(n.data(s.key))
		require.True(s.t, removeRecord(n.process.Data, s.key))
		must(n.process.Data.Merge(s.key, record, core.SyncLater))
	}
}

// forgetExpiry plants a bug. It makes the owners' versions permanent.
func (s *script) forgetExpiry() {
	for _, n := range s.owners(s.key) {
		record := must(n.data(s.key))
		require.True(s.t, removeRecord(n.process.Data, s.key))
		for i := range record {
			record[i].Value.Expires = 0
		}
		must(n.process.Data.Merge(s.key, record, core.SyncNow))
	}
}

// finish checks that the write has really vanished, and returns the violations of the run.
func (s *script) finish() []string {
	s.settle()
	require.Empty(s.t, s.mergedRecord(s.key), "the write has survived")
	return s.checkFinalState()
}

// TestPlantedLosses pairs each excuse for a lost write with losses that it must not cover.
func TestPlantedLosses(t *testing.T) {
	const excused, reported = true, false
	for _, test := range []struct {
		name    string
		excused bool
		sync    core.Sync
		run     func(s *script)
	}{
		{"removed node had the only copy", excused, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.a.kill(0)
			s.remove(s.a)
			s.a.leave()
		}},
		{"removed node had one of three copies", reported, core.SyncNow, func(s *script) {
			s.writeAll()
			s.remove(s.a)
			s.erase()
		}},
		{"removed node loses its disk after the loss", reported, core.SyncNow, func(s *script) {
			s.writeAll()
			s.isolate(s.a)
			s.remove(s.a)
			for _, n := range []*node{s.b, s.c} {
				removeRecord(n.process.Data, s.key)
			}
			require.Equal(s.t, []*node{s.a}, s.holders())
			s.injectFor(wipe, s.a, forever)
			s.a.leave()
		}},
		{"removal is aborted", reported, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.remove(s.a)
			s.abort(must(topology.Abort(s.meta.topology, s.meta.topology.Change.ID)))
			s.erase()
		}},
		{"removed node acknowledges a later write alone", excused, core.SyncNow, func(s *script) {
			s.isolate(s.a)
			s.remove(s.a)
			s.write(s.a, api.Consistency_ONE, 1)
			s.a.leave()
		}},
		{"removed node passes its copy on", reported, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.remove(s.a)
			must(s.b.process.Data.Merge(s.key, must(s.a.data(s.key)), core.SyncNow))
			s.a.leave()
			s.erase()
		}},
		{"last hint is delivered to the removed node", excused, core.SyncNow, func(s *script) {
			fallback := s.writeHint()
			s.remove(s.a)
			must(s.a.process.Data.Merge(s.key, fallback.everything(fallback.store, s.key)[:1], core.SyncNow))
			s.dropHints(fallback)
			s.a.leave()
		}},
		{"last hint for the removed node is dropped", reported, core.SyncNow, func(s *script) {
			fallback := s.writeHint()
			s.remove(s.a)
			s.dropHints(fallback)
			s.a.leave()
		}},

		{"healing discards the only copy of a garbled key", excused, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.a.garbled = s.a.entriesIn(core.SpaceData) // the write has replaced an undecodable record
			s.quarantineKey(s.a)
		}},
		{"healing discards the only copy of an intact key", reported, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.quarantineKey(s.a)
		}},

		{"wiped disk had the only copy", excused, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.injectFor(wipe, s.a, time.Second)
		}},
		{"wiped disk had one of three copies", reported, core.SyncNow, func(s *script) {
			s.writeAll()
			s.injectFor(wipe, s.a, time.Second)
			s.erase()
		}},
		{"write of a wiped disk was in flight", reported, core.SyncNow, func(s *script) {
			s.writeAlone()
			record := must(s.a.data(s.key))
			s.injectFor(wipe, s.a, time.Second)
			must(s.b.process.Data.Merge(s.key, record, core.SyncNow))
			s.erase()
		}},
		{"wiped disk had the only durable copy", excused, core.SyncNow, func(s *script) {
			s.writeAlone()
			must(s.b.process.Data.Merge(s.key, must(s.a.data(s.key)), core.SyncLater))
			s.injectFor(wipe, s.a, time.Second)
			s.crashNode(s.b, 0, time.Second)
		}},
		{"unsynced copy outlives the wiped disk", reported, core.SyncNow, func(s *script) {
			s.writeAlone()
			must(s.b.process.Data.Merge(s.key, must(s.a.data(s.key)), core.SyncLater))
			s.injectFor(wipe, s.a, time.Second)
			s.erase()
		}},
		{"restored disk had the only copy", excused, core.SyncNow, func(s *script) {
			s.restart(s.a)
			s.writeAlone()
			s.injectFor(restore, s.a, time.Second)
		}},
		{"restored disk had one of three copies", reported, core.SyncNow, func(s *script) {
			s.restart(s.a)
			s.writeAll()
			s.injectFor(restore, s.a, time.Second)
			s.erase()
		}},
		{"corrupt disk had the only copy", excused, core.SyncNow, func(s *script) {
			s.writeAlone()
			s.corruptRange(s.a, damage.KeyRange{})
		}},
		{"corrupt disk had one of three copies", reported, core.SyncNow, func(s *script) {
			s.writeAll()
			s.corruptRange(s.a, damage.KeyRange{})
			s.erase()
		}},

		{"all crash at once under per-second sync", excused, core.SyncSoon, func(s *script) {
			s.writeAll()
			s.unsync()
			s.crashAll()
		}},
		{"all crash at once under the default sync", reported, core.SyncNow, func(s *script) {
			s.writeAll()
			s.unsync()
			s.crashAll()
		}},
		{"all crash after a second under per-second sync", reported, core.SyncSoon, func(s *script) {
			s.writeAll()
			s.run(s.now + 1001*time.Millisecond)
			s.unsync()
			s.crashAll()
		}},
		{"one crashes under per-second sync", reported, core.SyncSoon, func(s *script) {
			s.writeAll()
			s.unsync()
			s.crashNode(s.a, 0, time.Second)
			s.erase()
		}},

		{"fallback with the only copy is wiped", excused, core.SyncNow, func(s *script) {
			s.injectFor(wipe, s.writeHint(), time.Second)
		}},
		{"fallback acknowledged the write", reported, core.SyncNow, func(s *script) {
			s.writeHint()
			s.erase()
		}},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newScript(t, test.sync)
			test.run(s)
			violations := s.finish()
			if test.excused {
				require.Empty(t, violations)
				require.Equal(t, 1, s.stats.Lost)
			} else {
				require.Contains(t, strings.Join(violations, "\n"), "missing: ")
			}
		})
	}
}

// TestReadAfterLossOfOnlyDurableCopy checks that a read at ALL may miss the write of a wiped disk
// only if a crash has also taken its unsynced copy.
func TestReadAfterLossOfOnlyDurableCopy(t *testing.T) {
	for _, crashed := range []bool{true, false} {
		s := newScript(t, core.SyncNow)
		s.writeAlone()
		must(s.b.process.Data.Merge(s.key, must(s.a.data(s.key)), core.SyncLater))
		s.injectFor(wipe, s.a, time.Second)
		if crashed {
			s.crashNode(s.b, 0, time.Second)
			s.settle()
		} else {
			s.erase()
		}
		c := s.addClient()
		read := c.newRead(string(s.key), true, func(*response) {}).atLevel(api.Consistency_ALL, numOwners)
		c.runRead(read)
		s.until("the get ends", func() bool { return read.Return != 0 })
		require.Equal(t, check.OK, read.Outcome)
		require.Empty(t, read.Found)
		s.history.verify(s.world)
		require.Equal(t, crashed, len(s.history.violations) == 0, s.history.violations)
	}
}

// TestReadFromRemovedNode checks that only a node that is unaware of its removal may miss a write
// at ALL.
func TestReadFromRemovedNode(t *testing.T) {
	for _, removed := range []bool{true, false} {
		s := newScript(t, core.SyncNow)
		s.isolate(s.a)
		s.remove(s.a)
		s.until("the change ends", func() bool { return s.meta.topology.Change == nil })
		s.run(s.now + time.Second)
		s.write(s.b, api.Consistency_ALL, numOwners)
		via := s.a
		if !removed {
			via = s.b
			require.True(t, removeRecord(via.process.Data, s.key))
		}
		s.run(s.now + time.Millisecond)
		c := s.addClient()
		read := c.newRead(string(s.key), true, func(*response) {}).atLevel(api.Consistency_ONE, 1)
		read.via = via
		c.runRead(read)
		s.until("the get ends", func() bool { return read.Return != 0 })
		require.Equal(t, check.OK, read.Outcome)
		require.Empty(t, read.Found)
		s.history.verify(s.world)
		require.Equal(t, removed, len(s.history.violations) == 0, s.history.violations)
	}
}

// TestRemovalIsNoticed checks that the excuse for a stale read ends when either the coordinator or
// the removed node learns of the removal.
func TestRemovalIsNoticed(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.isolate(s.a)
	s.isolate(s.c)
	s.remove(s.a)
	s.run(s.now + time.Second)
	require.Equal(t, []string{s.a.name()}, s.c.process.unnoticedRemovals())
	require.Empty(t, s.b.process.unnoticedRemovals())

	s.cut[s.a.id][metaID] = false
	s.until("the node learns of its removal", func() bool { return s.a.process.View().Topology.Epoch >= s.a.removedEpoch })
	require.Less(t, s.c.process.View().Topology.Epoch, s.a.removedEpoch)
	require.Empty(t, s.c.process.unnoticedRemovals())
	require.Empty(t, s.a.process.unnoticedRemovals())
}

// TestLeavingNodeLosesHints checks that a node repairs the whole ring before it leaves, if it has
// lost its hints in the last stage of the change.
func TestLeavingNodeLosesHints(t *testing.T) {
	hints := damage.KeyRange{Lower: []byte{byte(core.SpaceHint)}, Upper: []byte{byte(core.SpaceHint) + 1}}
	for name, lose := range map[string]func(*script, *node){
		"wiped": func(s *script, n *node) { s.injectFor(wipe, n, 100*time.Millisecond) },
		"corrupt": func(s *script, n *node) {
			s.corruptRange(n, hints)
			n.corruption.found = true
		},
	} {
		s := newScript(t, core.SyncNow)
		s.writeAll()
		leaver := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return !slices.Contains(s.owners(s.key), n) })]
		p, err := topology.NewPlan(s.meta.topology, []topology.Change{{Kind: topology.Leave, Node: leaver.name()}}, func(uint64) bool { return false })
		require.NoError(t, err)
		s.publish(p.Commit(s.a.id))
		s.until("the clean-up begins", func() bool { return s.meta.topology.Change.Stage == core.StageCleanUp })
		require.True(t, removeRecord(s.b.process.Data, s.key))
		lose(s, leaver)
		s.settle()
		require.Nil(t, s.divergentOwner(s.key), name)
	}
}

// TestRefusalForExpiredSiblings checks that only a node that cannot measure its clock may count
// expired siblings towards the limit.
func TestRefusalForExpiredSiblings(t *testing.T) {
	const ttl = 30 * time.Second
	for _, measured := range []bool{false, true} {
		s := newScript(t, core.SyncNow)
		c := s.addClient()
		put := func(level api.Consistency, owners int) *operation {
			x := c.coldWrite(s.key, func() {}).atLevel(level, owners).withTTL(ttl)
			x.via, x.level.Strict = s.a, false
			c.write(x)
			s.until("the put ends", func() bool { return !c.busy })
			return x
		}
		for range distrib.MaxSiblings {
			require.Equal(t, check.OK, put(api.Consistency_ALL, numOwners).Outcome)
		}
		if measured {
			s.forgetExpiry()
		} else {
			s.isolate(s.a)
		}
		s.run(s.now + ttl + measurementTTL)
		require.True(t, put(api.Consistency_ONE, 1).TooManySiblings)
		s.history.verify(s.world)
		if measured {
			require.Contains(t, strings.Join(s.history.violations, "\n"), "unwritable: ")
		} else {
			require.Empty(t, s.history.violations)
		}
	}
}

// removeRecord durably erases the record of key, as a bug might. It reports whether there was one.
func removeRecord(r *replica.Replica, key []byte) bool {
	record := must(r.Read(key))
	mustNot(errors.Join(r.Copier.RemovePage([]core.PageEntry{{Key: key, Record: record}}), r.Sync()))
	return len(record) > 0
}
