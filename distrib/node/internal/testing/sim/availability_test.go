package sim

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// TestPlantedOutages pairs each accepted reason for an unavailable key with a similar case that the
// check must not accept. The owner c is dead in all of them, so the key needs both a and b.
func TestPlantedOutages(t *testing.T) {
	const excused, served, reported = "excused", "served", "reported"
	others := func(s *script) []*node {
		return slices.DeleteFunc(slices.Clone(s.nodes), func(n *node) bool { return slices.Contains(s.owners(s.key), n) })
	}
	leave := func(s *script, n *node) { s.commit(topology.Change{Kind: topology.Leave, Node: n.name()}) }
	quarantine := func(s *script, n *node, r damage.KeyRange) {
		s.corruptRange(n, r)
		mustNot(n.process.Store().(*damage.Guard).Quarantine(s.t.Context(), func() error { return nil }))
		n.space = noSpace // prevents healing
	}
	for _, test := range []struct {
		name, want string
		sync       core.Sync
		run        func(s *script)
	}{
		{"power cut tears a write", excused, core.SyncNow, func(s *script) { s.injectFor(tornTail, s.b, time.Second) }},
		{"kill is mistaken for a power cut", reported, core.SyncNow, func(s *script) {
			s.injectFor(restart, s.b, time.Second)
			s.b.store.DroppedTail = true
		}},
		{"crash leaves a range without another owner", excused, core.SyncSoon, func(s *script) {
			s.injectFor(crash, others(s)[0], forever)
			s.injectFor(crash, s.b, time.Second)
		}},
		{"the same crash under the default sync", served, core.SyncNow, func(s *script) {
			s.injectFor(crash, others(s)[0], forever)
			s.injectFor(crash, s.b, time.Second)
		}},
		{"crash leaves each range another owner", served, core.SyncSoon, func(s *script) { s.injectFor(crash, s.b, time.Second) }},
		{"that owner has lost all keys", excused, core.SyncSoon, func(s *script) {
			quarantine(s, others(s)[0], damage.KeyRange{})
			s.injectFor(crash, s.b, time.Second)
		}},
		{"that owner has lost some keys", served, core.SyncSoon, func(s *script) {
			lower, upper := core.TokenBounds(core.DataPrefix(), 0, 1<<63)
			quarantine(s, others(s)[0], damage.KeyRange{Lower: lower, Upper: upper})
			s.injectFor(crash, s.b, time.Second)
		}},
		{"half of the clocks are wrong", excused, core.SyncNow, func(s *script) {
			for _, n := range others(s) {
				n.setClockOffset(time.Hour)
			}
		}},
		{"disk has only its reserve", excused, core.SyncNow, func(s *script) { s.b.space = reserveOnly }},
		{"disk has the headroom for clients", served, core.SyncNow, func(s *script) { s.b.space = lowSpace }},
		{"restart with only that headroom", served, core.SyncNow, func(s *script) {
			s.b.space = lowSpace
			s.injectFor(crash, s.b, time.Second)
		}},
		{"rebuild with only that headroom", excused, core.SyncSoon, func(s *script) {
			s.b.space = lowSpace
			s.injectFor(crash, s.b, time.Second)
			s.write(s.a, api.Consistency_ONE, 1)
		}},
		{"disk hangs", excused, core.SyncNow, func(s *script) { s.b.hungUntil = s.now + time.Minute }},
		{"disk has hung until recently", served, core.SyncNow, func(s *script) { s.b.hungUntil = s.now + 4*time.Second }},
		{"coordinator is leaving", excused, core.SyncNow, func(s *script) { leave(s, s.a) }},
		{"another owner is leaving", served, core.SyncNow, func(s *script) { leave(s, s.b) }},
		{"the successor of a leaving owner is down", excused, core.SyncNow, func(s *script) {
			leave(s, s.b)
			s.injectFor(crash, s.owners(s.key)[numOwners], forever)
		}},
		{"one clock is wrong", served, core.SyncNow, func(s *script) { others(s)[0].setClockOffset(time.Hour) }},
	} {
		t.Run(test.name, func(t *testing.T) {
			s := newScript(t, test.sync)
			s.clocks, s.modes[string(s.key)] = arbitraryClocks, mixed
			for _, g := range s.meta.view.Segments() { // otherwise no request is sent for the other ranges
				s.tokens = append(s.tokens, g.Last)
			}
			slices.SortFunc(s.tokens, ring.Token.Compare)
			s.injectFor(crash, s.c, forever)
			test.run(s)
			s.run(s.now + 5*time.Second)
			s.startTrial(s.addClient(), s.key, s.a, func() {})
			s.awaitTrial()
			require.Equal(t, test.want == served, s.coverage[Situation{"availability", "served"}] > 0)
			require.Equal(t, test.want == reported, len(s.history.violations) > 0, s.history.violations)
		})
	}
}

// TestDriverSharesItsEpoch checks that peers can fetch each topology that a driver has published,
// even if etcd never delivers it to a watch.
func TestDriverSharesItsEpoch(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.maxWatchLag = 1000 * forever
	s.callNode(s.a, s.changeMembers(&api.Change{Kind: string(topology.Weight), Node: s.b.name(), Weight: 2 * weight}), func(err error) {
		require.NoError(t, err)
	})
	s.until("the change begins", func() bool { return s.meta.topology.Change != nil })
	s.until("the change ends", func() bool { return s.meta.topology.Change == nil })
	s.until("a peer has the last epoch", func() bool { return s.c.process.View().Topology.Epoch == s.meta.topology.Epoch })
}

// TestFirstOwnerCannotStoreEpoch checks that the other owners execute the linearizable operations
// of a key whose first owner has no space for a new topology.
func TestFirstOwnerCannotStoreEpoch(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.modes[string(s.key)] = linearOnly
	s.a.space = noSpace
	next := *s.meta.topology
	next.Epoch++
	s.publish(&next)
	s.run(s.now + time.Second)
	s.startTrial(s.addClient(), s.key, s.b, func() {})
	s.awaitTrial()
	require.Empty(t, s.history.violations)
	require.NotZero(t, s.coverage[Situation{"availability", "served"}])
	require.Zero(t, s.coverage[Situation{"availability", "served after the faults were held"}])
}

// TestFullFirstOwnerWithCutLink checks that a first owner with a full disk gives up early if it
// needs its own vote. The two other owners have a quorum.
func TestFullFirstOwnerWithCutLink(t *testing.T) {
	for _, left := range []space{reserveOnly, noSpace} {
		s := newScript(t, core.SyncNow)
		s.modes[string(s.key)] = linearOnly
		s.a.space = left
		s.cut[s.a.id][s.c.id] = true
		s.cut[s.c.id][s.a.id] = true
		s.run(s.now + 10*time.Second)
		s.startTrial(s.addClient(), s.key, s.b, func() {})
		s.awaitTrial()
		require.Empty(t, s.history.violations)
		require.NotZero(t, s.coverage[Situation{"availability", "served"}])
		require.Zero(t, s.coverage[Situation{"availability", "served after the faults were held"}])
	}
}

// Only one owner learns a topology before the metadata store fails. It uses that epoch in a ballot,
// and dies. The other owners need the topology to exceed the ballot.
func TestOnlyNodeWithLatestTopologyDies(t *testing.T) {
	s := newTxnScript(t, 1)
	owners := s.owners(s.keys[0])
	for _, n := range s.nodes {
		s.cut[n.id][metaID] = n != owners[0]
	}
	next := *s.meta.topology
	next.Epoch++
	s.publish(&next)
	s.until("the owner has the epoch", func() bool { return owners[0].process.View().Topology.Epoch == next.Epoch })
	s.call(owners[0], putRequest(s.keys[0]))
	s.run(s.now + 20*time.Millisecond)
	owners[0].kill(0)
	s.call(owners[1], putRequest(s.keys[0]))
}
