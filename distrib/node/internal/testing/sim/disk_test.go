package sim

import (
	"encoding/binary"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// TestPlantedDisks checks that checkCrash accepts an inconsistent disk only while the matching
// exception applies.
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
		"ceiling":                 {lowerCeiling, func(n *node) { n.w.resumedFarAhead = true }, "has used"},
		"recheck without digests": {skipRecheck, func(n *node) { n.w.digestLeafBytes = 0 }, "before checking its versions"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, core.SyncNow)
			s.syncVisits, s.digestLeafBytes = map[string]int{}, 1
			c.excuse(s.a)
			c.plant(s.a)
			s.crashNode(s.a, 0, forever)
			require.Empty(t, s.history.violations)

			s.resumedFarAhead, s.digestLeafBytes = false, 1
			c.plant(s.b)
			s.crashNode(s.b, 0, forever)
			require.Contains(t, strings.Join(s.history.violations, "\n"), c.want)
		})
	}
}

// TestPlantedBallots checks which ballots may exceed the stored ceiling.
func TestPlantedBallots(t *testing.T) {
	for name, c := range map[string]struct {
		ahead   time.Duration
		plant   func(s *script)
		excused bool
	}{
		"ahead with right clocks":       {time.Hour, func(*script) {}, false},
		"ahead after a wrong clock":     {time.Hour, func(s *script) { s.clocks = oneWrongClock }, true},
		"current after a wrong clock":   {0, func(s *script) { s.clocks = oneWrongClock }, false},
		"ahead after a resume far away": {time.Hour, resumeAt(hlc.MaxAhead + time.Second), true},
		"ahead after a resume nearby":   {time.Hour, resumeAt(hlc.MaxAhead - time.Second), false},
		"current after a refused write": {0, func(s *script) { s.a.process.impaired = true }, true},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, core.SyncNow)
			s.syncVisits = map[string]int{}
			c.plant(s)
			ballot := register.Ballot{Time: distrib.TimestampOf(s.a.process.Time.Wall().Add(c.ahead))}
			s.a.process.noteRequest(register.AppendRequest(nil, &register.Request{Kind: register.Prepare, Ballot: ballot}))
			s.crashNode(s.a, 0, forever)
			require.Equal(t, c.excused, len(s.history.violations) == 0, s.history.violations)
		})
	}
}

// resumeAt makes node a open a store whose ceiling is ahead of its clock.
func resumeAt(ahead time.Duration) func(s *script) {
	return func(s *script) {
		ceiling := distrib.TimestampOf(s.a.process.now().Add(ahead))
		s.a.plant([]core.Op{{Key: metaKey("ceiling"), Value: binary.BigEndian.AppendUint64(nil, uint64(ceiling))}})
		s.a.process.openStore()
	}
}

// TestPlantedRefusals pairs each excuse for a failed request with a case just outside it.
func TestPlantedRefusals(t *testing.T) {
	const read, write = false, true
	garble := func(space core.Space) func(s *script) {
		return func(s *script) { s.a.garbleEntry(s.a.entriesIn(space)[0], false) }
	}
	garbleOther := func(s *script) {
		garble(core.SpaceData)(s)
		s.key = []byte("another key")
	}
	fill := func(left space) func(s *script) { return func(s *script) { s.a.space = left } }
	corruptToken := func(offset uint64) func(s *script) {
		return func(s *script) {
			token := ring.TokenOf(s.key).Hi + offset
			lower, upper := core.TokenBounds(core.DataPrefix(), token, token)
			s.corruptRange(s.a, damage.KeyRange{Lower: lower, Upper: upper})
		}
	}
	quarantine := func(left space) func(s *script) {
		return func(s *script) {
			corruptToken(2)(s)
			s.a.space = left
			guard := s.a.process.Store().(*damage.Guard)
			require.Equal(t, left == noSpace, guard.Quarantine(t.Context(), func() error { return nil }) != nil)
		}
	}
	for name, c := range map[string]struct {
		plant   func(s *script)
		writes  bool
		err     error
		excused bool
	}{
		"undecodable record":          {garble(core.SpaceData), read, core.ErrDamaged, true},
		"undecodable version":         {garble(core.SpaceVersion), read, core.ErrDamaged, false},
		"undecodable other key":       {garbleOther, read, core.ErrDamaged, false},
		"write without space":         {fill(noSpace), write, storetest.ErrFull, true},
		"read without space":          {fill(noSpace), read, storetest.ErrFull, false},
		"write to the reserve":        {fill(reserveOnly), write, core.ErrDiskFull, true},
		"write to the headroom":       {fill(lowSpace), write, core.ErrDiskFull, false},
		"read in a corrupt range":     {corruptToken(0), read, core.ErrDamaged, true},
		"read beside a corrupt range": {corruptToken(2), read, core.ErrDamaged, false},
		"write to a corrupt store":    {corruptToken(2), write, core.ErrDamaged, true},
		"read during a quarantine":    {quarantine(noSpace), read, core.ErrDamaged, true},
		"write after a quarantine":    {quarantine(ampleSpace), write, core.ErrDamaged, false},
	} {
		t.Run(name, func(t *testing.T) {
			s := newScript(t, core.SyncNow)
			s.writeAll()
			c.plant(s)
			s.a.process.checkAnswer(s.key, 0, c.writes, c.err)
			require.Equal(t, c.excused, len(s.history.violations) == 0, s.history.violations)
		})
	}
}

// TestPlantedLastingEntries checks that only a refused write may lack a second fsync.
func TestPlantedLastingEntries(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.syncVisits = map[string]int{}
	p, disk := s.a.process, store{s.a.store, s.a}
	fence := core.Op{Key: metaKey("fence"), Value: binary.BigEndian.AppendUint64(nil, 99)}
	p.execute(func() { mustNot(core.SyncTwice(disk, fence)) })
	s.a.space = noSpace
	p.execute(func() {
		mustNot(disk.DeleteRange(fence.Key, metaKey("fence\x00"), core.SyncNow))
		require.Error(t, core.SyncTwice(disk, fence))
	})
	require.Empty(t, s.history.violations)

	s.a.space = ampleSpace
	p.execute(func() { mustNot(disk.Apply([]core.Op{fence}, core.SyncNow)) })
	require.Contains(t, strings.Join(s.history.violations, "\n"), "which a dropped tail would undo")
}
