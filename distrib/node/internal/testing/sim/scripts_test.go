package sim

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// get runs a linearizable get through a node, and returns its values.
func (s *script) get(via *node) [][]byte {
	c := s.addClient()
	var got *response
	x := c.newRead(string(s.key), false, func(r *response) { got = r })
	x.via, x.maxNodes = via, 1
	c.runRead(x)
	s.until("the get succeeds", func() bool { return got != nil })
	return got.values
}

// TestGetOfPlainPutWritesNothing checks that linearizable gets through every node create no
// register for a key whose owners agree.
func TestGetOfPlainPutWritesNothing(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.writeAll()
	for _, n := range s.nodes {
		require.Equal(t, [][]byte{[]byte(s.put.Value)}, s.get(n))
	}
	s.settle()
	for _, n := range s.nodes {
		require.Zero(t, registerOn(n.store, s.key), n.name())
	}
}

// TestSwapKeepsKeyWritable checks that a lone owner accepts a put at ONE after a linearizable
// write, and that the register absorbs that put later.
func TestSwapKeepsKeyWritable(t *testing.T) {
	s := newScript(t, core.SyncNow)
	c := s.addClient()
	swap := c.newWrite(string(s.key), check.IfAbsent, nil)
	swap.then = func(*response) {}
	c.write(swap)
	s.until("the swap ends", func() bool { return swap.Return != 0 })
	s.settle()
	s.isolate(s.a)
	s.write(s.a, api.Consistency_ONE, 1)
	s.settle()
	require.ElementsMatch(t, [][]byte{[]byte(swap.Value), []byte(s.put.Value)}, s.get(s.b))
	require.Empty(t, s.checkFinalState())
}

// TestPlantedIdentities checks that the simulator reports each way to break the link between a
// write and its dot.
func TestPlantedIdentities(t *testing.T) {
	for want, plant := range map[string]func(s *script, v core.Record){
		"was applied twice":              func(_ *script, v core.Record) { v[0].Dot.Counter += 9 },
		"no client has written":          func(_ *script, v core.Record) { v[0].Dot.Counter, v[0].Value.Data = 9, nil },
		"was told that it had no effect": func(s *script, _ core.Record) { s.put.Outcome = check.Failed },
		"and again to write":             func(s *script, v core.Record) { s.history.of(s.put.Key).onReserved(s.world, s.put, v[0]) },
	} {
		t.Run(want, func(t *testing.T) {
			s := newScript(t, core.SyncNow)
			s.writeAll()
			record := must(s.a.data(s.key))
			plant(s, record)
			must(s.a.process.Data.Merge(s.key, record, core.SyncNow))
			s.run(s.now + time.Second)
			require.Contains(t, strings.Join(s.checkFinalState(), "\n"), want)
		})
	}
}

// TestPlantedLossInRecovery checks that the simulator reports an owner that lacks a surviving
// version after a forced recovery.
func TestPlantedLossInRecovery(t *testing.T) {
	s := newScript(t, core.SyncNow)
	s.writeAll()
	survived := map[string]core.Record{string(s.key): must(s.a.data(s.key))}
	s.checkSurvivors(survived)
	require.Empty(t, s.history.violations)
	require.True(t, removeRecord(s.c.process.Data, s.key))
	s.checkSurvivors(survived)
	require.Contains(t, strings.Join(s.history.violations, "\n"), "but a survivor had")
}

// TestUnannouncedWriteIsLearned lets a node fail as soon as it has acknowledged a swap. No client
// reads the key afterwards, and yet all owners must learn the write.
func TestUnannouncedWriteIsLearned(t *testing.T) {
	for _, f := range []fault{crash, wipe} {
		s := newScript(t, core.SyncNow)
		c := s.addClient()
		swap := c.newWrite(string(s.key), check.IfAbsent, nil)
		swap.via, swap.then = s.a, func(*response) {}
		c.write(swap)
		s.until("the swap ends", func() bool { return swap.Return != 0 })
		require.Equal(t, check.OK, swap.Outcome)
		require.Empty(t, must(s.b.data(s.key)))
		s.injectFor(f, s.a, 100*time.Millisecond)
		s.settle()
		for _, n := range s.owners(s.key) {
			require.Len(t, must(n.data(s.key)), 1, n.name())
		}
	}
}
