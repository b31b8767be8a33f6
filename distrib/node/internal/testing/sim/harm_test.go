package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// TestRepeatedIncarnation checks that a disaster excuses a repeated incarnation only if it has
// destroyed all records of the first use.
func TestRepeatedIncarnation(t *testing.T) {
	for _, keepsRecord := range []bool{false, true} {
		s := newScript(t, core.SyncNow)
		s.injectFor(outage, s.a, forever)
		s.injectFor(restart, s.a, time.Millisecond)
		s.until("the node starts again", func() bool { return s.a.used == 2 })
		repeated := s.a.process
		s.disaster = &disaster{}
		for _, n := range s.nodes {
			if n != s.b || !keepsRecord {
				n.replaceDisk(disk{store: n.newStore()}, forever)
			}
		}
		repeated.checkStart()
		require.Equal(t, keepsRecord, strings.Contains(strings.Join(s.history.violations, "\n"), "after incarnation 2"))
	}
}

// TestPlantedReport checks that a report may call an owner corrupt only if it has had damage.
func TestPlantedReport(t *testing.T) {
	for _, isGarbled := range []bool{false, true} {
		s := newScript(t, core.SyncNow)
		s.writeAll()
		if isGarbled {
			s.a.garbleEntry(s.a.entriesIn(core.SpaceVersion)[0], false)
			s.b.garbleEntry(s.b.entriesIn(core.SpaceVersion)[0], false)
		}
		s.meta.recovered = s.meta.view.ReadRing()
		token := ring.TokenOf(s.key).Hi
		affected := &api.AffectedRange{First: token, Last: token, Corrupt: []string{s.a.name(), s.b.name()}, Survivors: []string{s.c.name()}}
		s.checkReport(&api.RecoverResponse{Ranges: []*api.AffectedRange{affected}}, nil, nil)
		require.Equal(t, isGarbled, len(s.history.violations) == 0, s.history.violations)
	}
}

// TestPlantedEmptiedNode checks that a report may call an unharmed node emptied only before its
// first start has finished.
func TestPlantedEmptiedNode(t *testing.T) {
	for _, lastIncarnation := range []uint64{0, 1} {
		s := newScript(t, core.SyncNow)
		s.meta.recovered = s.meta.view.ReadRing()
		before := map[*node]faultRecord{s.a: {harms: unbuilt, used: lastIncarnation}}
		s.checkReport(&api.RecoverResponse{Emptied: []string{s.a.name()}}, nil, before)
		require.Equal(t, lastIncarnation == 0, len(s.history.violations) == 0, s.history.violations)
	}
}

// TestPlantedBoundary checks that a reported range on a boundary needs the owners of one segment.
func TestPlantedBoundary(t *testing.T) {
	for _, owners := range []int{numOwners, numOwners - 1} {
		s := newScript(t, core.SyncNow)
		s.meta.recovered = s.meta.view.ReadRing()
		g, before := s.meta.recovered.Segments()[0], map[*node]faultRecord{}
		affected := &api.AffectedRange{First: g.Last.Hi, Last: g.Last.Hi}
		for _, id := range g.Nodes[:owners] {
			affected.Owners = append(affected.Owners, s.nodes[id-1].name())
			before[s.nodes[id-1]] = faultRecord{harms: corrupted}
		}
		s.checkReport(&api.RecoverResponse{Ranges: []*api.AffectedRange{affected}}, nil, before)
		require.Equal(t, owners == numOwners, len(s.history.violations) == 0, s.history.violations)
	}
}
