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

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testenv"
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
	require.Regexp(t, `healthy +cambium +\S+ +\d+\.\d\d +\d+\.\d\d\n`, string(out), "fsyncs and peer messages")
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
