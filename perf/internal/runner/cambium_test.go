package runner

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/fake"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

func TestCambiumRunsEveryWorkload(t *testing.T) {
	var names []string
	for _, w := range workload.All() {
		names = append(names, w.Name)
	}
	workloads, err := workload.Find(names...)
	require.NoError(t, err)
	c := fake.SmallConfig()
	c.Keys, c.ValueSize, c.Memtable, c.Memory = 4000, 300, 64<<10, workload.MinMemory
	c.Compressible = 1
	for _, sync := range workload.SyncNames {
		c.Sync = sync
		if sync == "per-write" {
			c.Keys = 400 // fewer keys, because every write is synced
		}
		b := Bench{Open: adapter.OpenCambium, Config: c}
		dir := filepath.Join(t.TempDir(), "db")
		run, err := b.Run(context.Background(), dir, workloads)
		require.NoError(t, err)
		require.Empty(t, run.AllProblems(), sync)
		for _, p := range run.Phases {
			require.NotZero(t, p.Ops)
			// The reads of readwhilewriting may finish before its first write.
			if p.Settled != nil && (p.Settled.UserBytes > 0 || p.Workload != "readwhilewriting") {
				require.Greater(t, p.Settled.Factor, 1.0, "%s: every byte goes to both the WAL and a table", p.Workload)
				require.NotZero(t, p.Settled.Rows)
			}
		}
		require.NotZero(t, run.Totals.Writes.Total)

		again, err := b.Run(context.Background(), dir, workloads[3:4])
		require.NoError(t, err)
		require.Empty(t, again.AllProblems())
		require.Equal(t, "readrandom", again.Phases[0].Workload, "the keys survive a reopen, so no fill is needed")
		require.EqualValues(t, again.Phases[0].Ops, again.Phases[0].Reads.Gets)
	}
}

func TestCambiumValuesSurviveUnchanged(t *testing.T) {
	c := fake.SmallConfig()
	c.Keys, c.Memtable, c.Memory = 3000, 64<<10, workload.MinMemory
	workloads, err := workload.Find("fillrandom,overwrite")
	require.NoError(t, err)
	b := Bench{Open: adapter.OpenCambium, Config: c}
	dir := t.TempDir()
	_, err = b.Run(context.Background(), dir, workloads)
	require.NoError(t, err)

	e, err := adapter.OpenCambium(dir, c)
	require.NoError(t, err)
	values := workload.NewValues(c.Seed, c.Compressible)
	for i := range c.Keys {
		found, err := e.Get(workload.AppendKey(nil, c.KeySize, i, false), func(v []byte) {
			require.NoError(t, values.Check(v, i))
		})
		require.NoError(t, err)
		require.True(t, found)
	}
	require.NoError(t, e.Apply([]adapter.Op{
		{Key: workload.AppendKey(nil, c.KeySize, 0, false), Delete: true},
		{Key: []byte("more"), Value: []byte("x")},
	}))
	n, err := e.Scan(nil, 1<<30, func(_, _ []byte) {})
	require.NoError(t, err)
	require.EqualValues(t, c.Keys, n)
	n, err = e.Scan(workload.AppendKey(nil, c.KeySize, 10, false), 7, func(_, _ []byte) {})
	require.NoError(t, err)
	require.Equal(t, 7, n)
	require.NoError(t, e.Close())
}

func TestCambiumLoadAndWriteAmp(t *testing.T) {
	c := fake.SmallConfig()
	c.Memtable, c.Memory = 256<<10, workload.MinMemory
	b := Bench{Open: adapter.OpenCambium, Config: c}
	run, err := b.Load(context.Background(), t.TempDir(), func() (dataset.Source, error) { return dataset.Generate(3000, 1), nil }, true)
	require.NoError(t, err)
	require.Empty(t, run.AllProblems())
	require.True(t, run.DataSet.Verified)

	b.Config.Keys = 5000
	b.Config.Compression = "none"
	run, err = b.WriteAmp(context.Background(), t.TempDir(), "overwrite-zipfian")
	require.NoError(t, err)
	require.Empty(t, run.AllProblems())
	var out strings.Builder
	report.NewText(&out).WriteAmp([]report.Run{run})
	require.Contains(t, out.String(), "cambium/leveled")
	require.Contains(t, out.String(), "overwrite")
}
