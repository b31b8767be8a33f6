package sim

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// commit starts a change of one node.
func (s *script) commit(change topology.Change) {
	p, err := topology.NewPlan(s.meta.topology, []topology.Change{change}, func(uint64) bool { return false })
	require.NoError(s.t, err)
	s.publish(p.Commit(s.b.id))
}

// repairNow makes node b repair the key, as if an owner had missed a write.
func (s *script) repairNow() {
	require.NoError(s.t, s.b.process.Dirty.MarkRange(antientropy.SlotOf(ring.TokenOf(s.key).Hi)))
	s.run(s.now + 3*time.Second)
}

// TestCopyCosts checks that a new owner receives a value once, and stores it without the WAL.
func TestCopyCosts(t *testing.T) {
	events := map[string]func(s *script){
		"rebuild": func(s *script) { s.injectFor(wipe, s.a, time.Millisecond) },
		"leave":   func(s *script) { s.commit(topology.Change{Kind: topology.Leave, Node: s.a.name()}) },
		"repair during a rebuild": func(s *script) {
			s.injectFor(wipe, s.a, time.Millisecond)
			s.partition(s.a, s.c, true, forever)
			s.until("the node is back", func() bool { return s.a.process != nil && s.b.peerStatus[s.a.id] == core.Up })
			s.repairNow()
		},
		"repair during a leave": func(s *script) {
			s.commit(topology.Change{Kind: topology.Leave, Node: s.a.name()})
			s.partition(s.owners(s.key)[numOwners], s.c, true, forever)
			s.repairNow()
		},
	}
	for name, event := range events {
		for _, level := range []api.Consistency{api.Consistency_ALL, api.Consistency_LINEARIZABLE} {
			t.Run(fmt.Sprint(name, " at ", level), func(t *testing.T) {
				s := newScript(t, core.SyncNow)
				s.unobserved = true
				k := &costedKey{s: s, key: s.key, value: bytes.Repeat([]byte("v"), 1000)}
				k.measure(level, nil, steps{(*costedKey).put})
				s.settle()
				s.meter = &meter{key: k.key, value: k.value}
				event(s)
				s.settle()
				require.Equal(t, copyCost{sent: 1}, s.meter.copies)
				for _, n := range s.owners(s.key) {
					require.Equal(t, k.value, must(n.data(s.key))[0].Value.Data)
					require.Equal(t, s.b.accepted(s.key), n.accepted(s.key))
				}
			})
		}
	}
}

func TestRestoreBypassesWAL(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.unobserved = true
	s.meter = &meter{key: s.key, value: bytes.Repeat([]byte("v"), 1000)}
	r := restoreRun{world: s.world, records: []*api.BackupRecord{{Key: s.key, Siblings: []*api.BackupSibling{{Number: 1, Value: s.meter.value}}}}}
	done := false
	s.runCommands(func() { done = true }, r.commands()...)
	s.until("the restore ends", func() bool { return done })
	require.ElementsMatch(t, s.owners(s.key), s.holders())
	require.Zero(t, s.meter.copies.logged)
}
