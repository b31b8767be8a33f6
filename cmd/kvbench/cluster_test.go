package main

import (
	"bytes"
	"context"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/perf/cluster"
)

// TestCluster runs the real binaries with three nodes, one of which is killed and restarted. No
// acknowledged write may be lost, and no process or file may remain afterwards.
func TestCluster(t *testing.T) {
	testenv.Linux(t, "/proc")
	testenv.Slow(t)
	bin := testenv.Commands(t, "kvbench", "kvnode")
	tmp, profiles := t.TempDir(), t.TempDir()

	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	cmd := exec.CommandContext(ctx, filepath.Join(bin, "kvbench"), "cluster", "--start", "3", "--clients", "8", "--keys", "100", "--value-size", "100",
		"--zones", "3", "--zone-delay", "1ms",
		"--mix", "put=50,get=50", "--rate", "400", "--duration", "2s", "--chaos", "kill:n3@300ms+500ms,stop:n3@1500ms", "--json", "-", "--profile", profiles)
	cmd.Env = append(os.Environ(), "TMPDIR="+tmp, "GOGC=100")
	var stdout, stderr bytes.Buffer
	cmd.Stdout, cmd.Stderr = &stdout, &stderr
	require.NoError(t, cmd.Run(), "%s", &stderr)

	var r struct {
		Runs []struct {
			Steps []struct {
				OK, Failed, Unknown int64
				Wrong               *int64
				NotStarted          int64          `json:"not_started"`
				ServerCPU           *time.Duration `json:"server_cpu_ns"`
				ServerRSS           []int64        `json:"server_rss"`
				Puts, Gets          *struct{}
				Recovery            *struct {
					Lost      *int64
					Converged time.Duration `json:"converged_ns"`
				}
			}
		}
	}
	require.NoError(t, json.Unmarshal(stdout.Bytes(), &r))
	require.Len(t, r.Runs, 1)
	require.Len(t, r.Runs[0].Steps, 1)
	s := r.Runs[0].Steps[0]
	require.EqualValues(t, 800, s.OK+s.Failed+s.Unknown+s.NotStarted)
	require.Greater(t, s.OK, int64(100))
	require.NotNil(t, s.ServerCPU)
	require.Positive(t, *s.ServerCPU)
	require.Greater(t, s.ServerRSS[0], int64(1<<20))
	require.NotNil(t, s.Puts, "%s", &stderr)
	require.NotNil(t, s.Gets, "%s", &stderr)
	require.Zero(t, *s.Wrong)
	require.Zero(t, *s.Recovery.Lost)
	require.Positive(t, s.Recovery.Converged)
	for _, table := range []string{"Throughput", "Latency", "Outcomes", "Cluster size", "Recovery  after kill:n3@300ms+500ms,stop:n3@1.5s"} {
		require.Contains(t, stderr.String(), "\n"+table)
	}

	for _, name := range []string{"clients", "n1"} {
		info, err := os.Stat(filepath.Join(profiles, "cambium-mix-"+name+".pprof"))
		require.NoError(t, err)
		require.Positive(t, info.Size())
	}

	left, err := os.ReadDir(tmp)
	require.NoError(t, err)
	require.Empty(t, left)
	running, err := filepath.Glob("/proc/[0-9]*/cmdline")
	require.NoError(t, err)
	for _, p := range running {
		if line, err := os.ReadFile(p); err == nil { // on error, the process has just exited
			require.False(t, strings.Contains(string(line), bin) || strings.Contains(string(line), tmp), "%s still runs: %q", p, line)
		}
	}
}

// TestMission runs every step of the scenario on a few keys. The step flush cannot be skipped,
// because it would first write more than twice a node's memory.
func TestMission(t *testing.T) {
	testenv.Acceptance(t)
	bin := testenv.Commands(t, "kvbench", "kvnode")
	dir := t.TempDir()
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "kvbench"), "cluster", "--scenario", "mission",
		"--keys", "5000", "--clients", "32", "--rate", "300", "--duration", "2s", "--memory", "64MiB", "--value-size", "8KiB")
	cmd.Dir = dir
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	chart, err := os.ReadFile(filepath.Join(dir, "mission.svg"))
	require.NoError(t, err)
	for _, step := range cluster.ScenarioSteps("mission") {
		require.Contains(t, string(chart), ">"+step+"<")
	}
	require.Regexp(t, `healthy +cambium +\S+ +\d+\.\d\d +\d+\.\d\d +\d+\n`, string(out), "fsyncs, peer messages and heap bytes")
}

// TestUpkeep bounds the bytes of every event. kvbench itself checks the gets and the stored values.
func TestUpkeep(t *testing.T) {
	testenv.Linux(t, "/proc")
	testenv.Acceptance(t)
	const (
		data = 60_000 * 1016
		// The load adds this much for each operation, and it runs longer on a busy machine.
		bytesPerOp = 8 << 10
	)
	bin := testenv.Commands(t, "kvbench", "kvnode", "kvctl")
	cmd := exec.CommandContext(t.Context(), filepath.Join(bin, "kvbench"), "cluster", "--scenario", "upkeep",
		"--keys", "60000", "--memory", "64MiB", "--rate", "50", "--duration", "1s", "--json", "-")
	cmd.Dir = t.TempDir()
	var stderr bytes.Buffer
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	t.Log(&stderr)
	if strings.Contains(stderr.String(), "the kernel counts no I/O") {
		testenv.Missing(t, "a temporary directory on a disk")
	}
	require.NoError(t, err)
	require.FileExists(t, filepath.Join(cmd.Dir, "upkeep.svg"))

	var r struct {
		Runs [1]struct {
			Steps []struct {
				Name   string
				OK     float64
				Upkeep struct {
					Nodes []struct{ Read, Written, Compacted, Traffic float64 }
				}
			}
		}
	}
	require.NoError(t, json.Unmarshal(out, &r))
	require.Len(t, r.Runs[0].Steps, len(cluster.ScenarioSteps("upkeep")))

	// The limits are multiples of data: for the reads of any node, the writes of the last node, and
	// all traffic. In such a small store, one table holds about a tenth of the data.
	type limits struct{ read, written, sent float64 }
	routine := limits{read: 0.3, written: 0.3, sent: 0.1}
	exceptions := map[string]limits{
		"backup":       {read: routine.read, written: routine.written, sent: 0.3},
		"rebuild":      {read: 2, written: 1.5, sent: 1.5},
		"join":         {read: 4, written: 1.5 * 3 / 4, sent: 1.5 * 3 / 4},
		"first-backup": {read: 1.5, written: routine.written, sent: 2.5},
		"restore":      {read: 1, written: 2, sent: 3.5},
	}
	for _, s := range r.Runs[0].Steps {
		want, ok := exceptions[s.Name]
		if !ok {
			want = routine
		}
		share := func(n float64) float64 { return (n - s.OK*bytesPerOp) / data }
		nodes := s.Upkeep.Nodes
		var sent float64
		for i, n := range nodes {
			if want == routine { // the flush of a shutdown can make a compaction of the load's writes due
				n.Read -= n.Compacted
				nodes[i].Written -= n.Compacted
			}
			assert.Less(t, share(n.Read), want.read, "%s: read by n%d", s.Name, i+1)
			sent += n.Traffic
		}
		assert.Less(t, share(nodes[len(nodes)-1].Written), want.written, "%s: written", s.Name)
		assert.Less(t, share(sent), want.sent, "%s: sent", s.Name)
		if s.Name == "rebuild" {
			assert.Greater(t, min(nodes[0].Read+nodes[1].Read, nodes[2].Written, sent)/data, 0.5, "the counters must show the copy")
		}
	}
}

// Invalid flags produce usage errors that explain the valid values.
func TestClusterUsageErrors(t *testing.T) {
	for want, args := range map[string][]string{
		"want 1 to 32 nodes":   {},
		"is not an event":      {"--start", "3", "--chaos", "kill"},
		`unknown phase "scan"`: {"--start", "3", "--phases", "scan"},
		"want 100":             {"--start", "3", "--mix", "put=1"},
		"want mission":         {"--scenario", "moon"},
		`has no step "put"`:    {"--scenario", "mission", "--phases", "put"},
		"want one number":      {"--start", "3", "--keys", "100,200"},
		"on three nodes":       {"--scenario", "upkeep", "--start", "5"},
		"--partition needs":    {"--start", "3", "--partition"},
		"needs --scenario":     {"--start", "3", "--svg", "chart.svg"},
	} {
		parsed := false
		root := rootCommand(&parsed)
		root.SetArgs(append([]string{"cluster"}, args...))
		err := root.ExecuteContext(t.Context())
		require.ErrorContains(t, err, want)
		require.Equal(t, 2, exitCode(err))
	}
}
