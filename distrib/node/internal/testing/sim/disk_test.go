package sim

import (
	"encoding/binary"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestPlantedDisks checks that a crash reveals a disk just outside each exception of checkCrash.
func TestPlantedDisks(t *testing.T) {
	setMeta := func(n *node, name string, value []byte) {
		mustNot(store{n.store, n}.Apply([]core.Op{{Key: metaKey(name), Value: value}}, core.SyncNow))
	}
	lowerCeiling := func(n *node) {
		n.process.used.ceiling = 2
		setMeta(n, "ceiling", binary.BigEndian.AppendUint64(nil, 1))
	}
	skipRecheck := func(n *node) {
		n.process.Data.Recheck(0, math.MaxUint64)
		setMeta(n, "recheck", []byte(`{"Next":1}`))
	}
	for name, c := range map[string]struct {
		plant  func(n *node)
		excuse func(n *node)
		want   string
	}{
		"ceiling": {lowerCeiling, func(n *node) { n.w.resumedFarAhead = true }, "has used"},
		"recheck": {skipRecheck, func(n *node) { n.process.impaired = true }, "before checking its versions"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, core.SyncNow)
			s.syncVisits = map[string]int{}
			c.excuse(s.a)
			c.plant(s.a)
			s.crashNode(s.a, 0, forever)
			require.Empty(t, s.history.violations)

			s.resumedFarAhead = false
			c.plant(s.b)
			s.crashNode(s.b, 0, forever)
			require.Contains(t, strings.Join(s.history.violations, "\n"), c.want)
		})
	}
}

// TestPlantedRefusals checks that only damage to a key's own entries excuses a failed request.
func TestPlantedRefusals(t *testing.T) {
	for space, excused := range map[core.Space]bool{core.SpaceData: true, core.SpaceVersion: false} {
		s := newScript(t, core.SyncNow)
		s.writeAll()
		s.a.garbleEntry(s.a.entriesIn(space)[0], false)
		s.a.process.checkAnswer(s.key, 0, core.ErrDamaged)
		require.Equal(t, excused, len(s.history.violations) == 0)
		s.a.process.checkAnswer([]byte("another key"), 0, core.ErrDamaged)
		require.Contains(t, strings.Join(s.history.violations, "\n"), "another key")
	}
}
