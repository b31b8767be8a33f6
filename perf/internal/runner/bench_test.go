package runner

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/fake"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// runNamed runs the named workloads against a fake engine. Callers ignore the comparison with the
// kernel's count, which an in-memory engine cannot match.
func runNamed(t *testing.T, engine *fake.Engine, c workload.Config, names string) (report.Run, error) {
	t.Helper()
	workloads, err := workload.Find(names)
	require.NoError(t, err)
	b := Bench{Open: engine.Opener(), Config: c}
	return b.Run(context.Background(), t.TempDir(), workloads)
}

func TestEveryWorkloadRuns(t *testing.T) {
	var names []string
	for _, w := range workload.All() {
		names = append(names, w.Name)
	}
	engine := fake.NewEngine()
	run, err := runNamed(t, engine, fake.SmallConfig(), strings.Join(names, ","))
	require.NoError(t, err)
	require.True(t, engine.Closed)
	require.Len(t, run.Phases, len(names))
	for i, p := range run.Phases {
		w := workload.All()[i]
		require.Equal(t, w.Name, p.Workload)
		require.Empty(t, p.Problems, w.Name)
		require.Equal(t, w.Ops(fake.SmallConfig()), p.Ops, w.Name)
		require.Equal(t, "closed", p.Loop)
		require.NotZero(t, p.Throughput)
		require.NotEmpty(t, p.Latency)
		require.NotEmpty(t, p.Series)
		require.EqualValues(t, 500*116, p.Space.Live)
		require.Equal(t, w.Writes, p.Settled != nil, w.Name)
		if w.Writes {
			require.InDelta(t, 2, p.Settled.Factor, 1e-9, w.Name)
		}
	}
	var user int64
	for _, p := range run.Phases {
		if p.Settled != nil {
			user += p.Settled.UserBytes
		}
	}
	require.Equal(t, user, run.Totals.Writes.UserBytes)
	require.Equal(t, int64(500), run.Phases[4].MainLatency().Count)
	require.Len(t, run.Phases[6].Latency, 2, "foreground reads and background writes")
}

// AutoRate measures throughput in a closed loop, and then latency in an open loop at a lower rate.
func TestAutoRate(t *testing.T) {
	c := fake.SmallConfig()
	c.Rate = workload.AutoRate
	run, err := runNamed(t, fake.NewEngine(), c, "fillrandom,overwrite,readrandom")
	require.NoError(t, err)
	var names []string
	for _, p := range run.Phases {
		names = append(names, p.Workload)
		require.Empty(t, p.Problems)
	}
	require.Equal(t, []string{"fillrandom", "overwrite", "overwrite-open", "readrandom", "readrandom-open"}, names)
	for _, at := range []int{1, 3} {
		closed, open := run.Phases[at], run.Phases[at+1]
		require.Equal(t, []string{"closed", "open"}, []string{closed.Loop, open.Loop})
		require.InEpsilon(t, 0.7*closed.Throughput, open.Rate, 1e-9)
		require.Equal(t, closed.Ops/3, open.Ops)
		require.NotEqual(t, closed.StreamHash, open.StreamHash, "the open loop must use a different stream")
	}
	require.Equal(t, workload.AutoRate, run.Config.Rate)

	var r workload.Rate
	require.NoError(t, r.Set("auto"))
	require.Equal(t, workload.AutoRate, r)
	require.Equal(t, "auto", r.String())
	require.Error(t, r.Set("-1"))
	c.Rate = -2
	require.Error(t, c.Validate())
}

func TestImplicitFill(t *testing.T) {
	engine := fake.NewEngine()
	run, err := runNamed(t, engine, fake.SmallConfig(), "readrandom")
	require.NoError(t, err)
	require.Equal(t, "fillrandom", run.Phases[0].Workload)
	engine.Closed = false
	run, err = runNamed(t, engine, fake.SmallConfig(), "readrandom")
	require.NoError(t, err)
	require.Equal(t, "readrandom", run.Phases[0].Workload, "the keys already exist, so no fill is needed")
}

func TestWrongResultsAreProblems(t *testing.T) {
	engine := fake.NewEngine()
	engine.Lose = func(key string) bool { return strings.HasSuffix(key, "4") }
	run, err := runNamed(t, engine, fake.SmallConfig(), "fillseq,readrandom")
	require.NoError(t, err)
	require.Len(t, run.Phases[1].Problems, 4)
	require.Contains(t, run.Phases[1].Problems[0], "not found, but it was written")
	require.Contains(t, run.Phases[1].Problems[3], "more wrong results")

	// Give every key the value of the first key, and add the keys that should be absent.
	swap := fake.NewEngine()
	_, err = runNamed(t, swap, fake.SmallConfig(), "fillseq")
	require.NoError(t, err)
	first := swap.Values[string(workload.AppendKey(nil, 16, 0, false))]
	for k := range swap.Values {
		swap.Values[k] = first
	}
	for i := range int64(500) {
		swap.Values[string(workload.AppendKey(nil, 16, i, true))] = first
	}
	swap.Closed, swap.Sorted = false, nil
	w, err := workload.Find("seekrandom,readmissing,readrandom")
	require.NoError(t, err)
	c := fake.SmallConfig()
	s := &session{bench: &Bench{Config: c}, Engine: swap, Dir: t.TempDir()}
	for i, want := range []string{"starting at that key", "found, but it was never written", "does not belong to this key"} {
		p, err := s.phase(context.Background(), w[i], 0)
		require.NoError(t, err)
		require.NotEmpty(t, p.Problems)
		require.Contains(t, p.Problems[0], want)
	}
}

func TestFailedWriteEndsRun(t *testing.T) {
	engine := fake.NewEngine()
	engine.PutErr = errors.New("device on fire")
	_, err := runNamed(t, engine, fake.SmallConfig(), "fillrandom")
	require.ErrorIs(t, err, engine.PutErr)
	require.Regexp(t, `fillrandom: put "0+\d*" \(operation \d+\): device on fire`, err.Error())
	require.True(t, engine.Closed)
}

func TestOpenLoopMeasuresFromTheIntendedStart(t *testing.T) {
	c := fake.SmallConfig()
	c.Rate, c.Threads = 2000, 1
	c.Duration = 200 * time.Millisecond
	slow := &slowEngine{Engine: fake.NewEngine(), at: 100, pause: 50 * time.Millisecond}
	b := Bench{Open: func(string, workload.Config) (adapter.Engine, error) { return slow, nil }, Config: c}
	w, err := workload.Find("overwrite")
	require.NoError(t, err)
	s, err := b.begin(t.TempDir())
	require.NoError(t, err)
	p, err := s.phase(context.Background(), w[0], 0)
	require.NoError(t, err)
	require.Equal(t, "open", p.Loop)
	require.EqualValues(t, 400, p.Ops, "the count is rate times duration, even if the engine pauses")
	require.GreaterOrEqual(t, p.Latency[0].Max, 50*time.Millisecond)
	require.Greater(t, p.Latency[0].P90, 5*time.Millisecond, "latency must include the time queued during the pause")
}

type slowEngine struct {
	*fake.Engine
	n, at int
	pause time.Duration
}

func (s *slowEngine) Put(key, value []byte) error {
	s.n++
	if s.n == s.at {
		time.Sleep(s.pause)
	}
	return s.Engine.Put(key, value)
}

func TestCancelEndsARun(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	engine := fake.NewEngine()
	w, err := workload.Find("fillrandom")
	require.NoError(t, err)
	b := Bench{Open: engine.Opener(), Config: fake.SmallConfig()}
	_, err = b.Run(ctx, t.TempDir(), w)
	require.ErrorIs(t, err, context.Canceled)
	require.True(t, engine.Closed)
}

func TestWriteAmpRows(t *testing.T) {
	engine := fake.NewEngine()
	b := Bench{Open: func(string, workload.Config) (adapter.Engine, error) { return engine, nil }, Config: fake.SmallConfig()}
	dir := t.TempDir()
	run, err := b.WriteAmp(context.Background(), dir, "overwrite")
	require.NoError(t, err)
	rows := report.AmpRows([]report.Run{run})
	require.Len(t, rows, 2)
	require.Equal(t, "load", rows[0].Step)
	require.Equal(t, "overwrite", rows[1].Step)
	for _, r := range rows {
		require.InDelta(t, 2, r.Writes.Factor, 1e-9)
		require.InDelta(t, 1, r.PerGet, 1e-9)
	}
	require.NoError(t, os.WriteFile(filepath.Join(dir, "x"), make([]byte, 9000), 0o666))
	_, err = b.WriteAmp(context.Background(), dir, "overwrite")
	var usage *cli.UsageError
	require.ErrorAs(t, err, &usage)
	require.Contains(t, err.Error(), "needs an empty directory")
}

func TestLoadReadsBackAndVerifies(t *testing.T) {
	source := func() (dataset.Source, error) {
		return &concatSource{dataset.Generate(300, 7), dataset.Generate(100, 8), dataset.Generate(300, 7)}, nil
	}
	for _, verify := range []bool{true, false} {
		engine := fake.NewEngine()
		b := Bench{Open: engine.Opener(), Config: fake.SmallConfig()}
		run, err := b.Load(context.Background(), t.TempDir(), source, verify)
		require.NoError(t, err)
		require.Empty(t, run.Phases[1].Problems)
		require.Equal(t, &report.DataSet{Pairs: 700, Keys: 400, Bytes: run.DataSet.Bytes, Verified: verify}, run.DataSet)
		require.EqualValues(t, 700, run.Phases[0].Ops)
		require.EqualValues(t, 400, run.Phases[1].Ops)
		var live int64
		for k, v := range engine.Values {
			live += int64(len(k) + len(v))
		}
		require.Equal(t, live, run.DataSet.Bytes)
	}

	for want, spoil := range map[string]func(*fake.Engine){
		"not found, but it was loaded":            func(m *fake.Engine) { m.Lose = startsWithA },
		"the value differs from the loaded value": func(m *fake.Engine) { m.Corrupt = startsWithA },
		"full scan: found 402 keys, but 400 were": func(m *fake.Engine) { m.Phantoms = 2 },
	} {
		engine := fake.NewEngine()
		spoil(engine)
		b := Bench{Open: engine.Opener(), Config: fake.SmallConfig()}
		run, err := b.Load(context.Background(), t.TempDir(), source, true)
		require.NoError(t, err)
		require.False(t, run.DataSet.Verified)
		require.Contains(t, strings.Join(run.AllProblems(), "\n"), want)
	}
}

func startsWithA(key string) bool { return strings.HasPrefix(key, "a") }

func TestFillsIgnoreTheDuration(t *testing.T) {
	c := fake.SmallConfig()
	c.Duration, c.Ops = time.Nanosecond, 3
	run, err := runNamed(t, fake.NewEngine(), c, "fillrandom,overwrite")
	require.NoError(t, err)
	require.EqualValues(t, c.Keys, run.Phases[0].Ops)
	require.Less(t, run.Phases[1].Ops, c.Keys)
	c.Duration = 0
	run, err = runNamed(t, fake.NewEngine(), c, "fillrandom,overwrite")
	require.NoError(t, err)
	require.EqualValues(t, 3, run.Phases[1].Ops)
}

// concatSource concatenates several sources.
type concatSource []dataset.Source

func (r *concatSource) Next() (dataset.Pair, error) {
	for {
		p, err := (*r)[0].Next()
		if err == nil || len(*r) == 1 {
			return p, err
		}
		*r = (*r)[1:]
	}
}

func (r *concatSource) Position() (int64, int64) { return (*r)[0].Position() }

func (r *concatSource) Close() error { return nil }

func TestLoadReportsABadLine(t *testing.T) {
	engine := fake.NewEngine()
	b := Bench{Open: engine.Opener(), Config: fake.SmallConfig()}
	_, err := b.Load(context.Background(), t.TempDir(), func() (dataset.Source, error) {
		return dataset.Open(writeFile(t, "x.jsonl", fmt.Sprintf("%s\n{", `{"key":"a","value":"b"}`)))
	}, true)
	require.ErrorContains(t, err, "x.jsonl: line 2: ")
	require.True(t, engine.Closed)
}

func writeFile(t *testing.T, name, content string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), name)
	require.NoError(t, os.WriteFile(path, []byte(content), 0o666))
	return path
}
