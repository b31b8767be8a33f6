package runner

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/fake"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func TestInsertTracker(t *testing.T) {
	n := newInsertTracker(10)
	n.add(12)
	n.add(11)
	require.EqualValues(t, 10, n.frontier.Load(), "record 10 is still missing")
	require.EqualValues(t, 12, n.count())
	n.add(10)
	require.EqualValues(t, 13, n.frontier.Load())
}

func TestYCSBRuns(t *testing.T) {
	w, err := workload.FindYCSB("A,B,C,D", "e,f")
	require.NoError(t, err)
	engine := fake.NewEngine()
	c := fake.SmallConfig()
	c.Ops = 600
	b := Bench{Open: engine.Opener(), Config: c}
	run, err := b.YCSB(context.Background(), t.TempDir(), w)
	require.NoError(t, err)
	require.Len(t, run.Phases, 7)
	require.Equal(t, "ycsb-load", run.Phases[0].Workload)
	hashes := map[string]bool{}
	for _, p := range run.Phases {
		require.Empty(t, p.Problems, p.Workload)
		require.False(t, hashes[p.StreamHash])
		hashes[p.StreamHash] = true
	}
	require.EqualValues(t, (500+30)*116, run.Phases[4].Space.Live, "D inserts a twentieth of 600")
	require.Len(t, engine.Values, 560, "D and E each insert 30 records")

	engine.Lose = func(key string) bool { return key[15] == '4' }
	engine.Closed = false
	run, err = b.YCSB(context.Background(), t.TempDir(), w)
	require.NoError(t, err)
	require.NotEmpty(t, run.Phases[1].Problems)

	c.KeySize = 8
	b.Config = c
	_, err = b.YCSB(context.Background(), t.TempDir(), w)
	var usage *cli.UsageError
	require.ErrorAs(t, err, &usage)
}
