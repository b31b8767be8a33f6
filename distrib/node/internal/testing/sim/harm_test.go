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
