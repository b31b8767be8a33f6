package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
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
