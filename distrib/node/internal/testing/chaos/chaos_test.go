package chaos

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/redis/go-redis/v9/logging"
	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestMain(m *testing.M) {
	if dir := os.Getenv(etcdEnv); dir != "" {
		if err := serveEtcd(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			os.Exit(1)
		}
		return
	}
	_ = os.Unsetenv("GOGC") // make test raises it, but the nodes must run with the default
	logging.Disable()       // go-redis logs every attempt to connect to a killed node
	goleak.VerifyTestMain(m)
}

// TestChaos is a brief version of the soak step rules. It injects one fault of each basic kind
// and kills all nodes once. In short mode it only kills and restarts one node. Half of its clients
// are linearizable, and two more run transactions.
func TestChaos(t *testing.T) {
	o := quickOptions(t, 3, 40, 1)
	o.Clients = testenv.Size(2, 3)
	o.Linear, o.Transfers = o.Clients, true
	kinds := slices.Concat(BasicKinds, []Kind{KillAll})
	faults := Plan(1, 3, kinds, time.Hour)[:len(kinds)]
	if testing.Short() {
		faults = []Fault{{Kind: Kill, Node: 1, Duration: time.Second, Quiet: 500 * time.Millisecond}}
	}
	r, err := Run(t.Context(), o, faults)
	requireCorrect(t, r, err)
	require.True(t, slices.ContainsFunc(r.Windows, func(w Window) bool { return w.Kind == Kill.String() }), "no node was killed")
	require.NotZero(t, r.Transfers)
}

// TestDisks is a brief version of the soak steps wipe and linear-wipe. It erases one directory and
// restores one from an outdated backup.
func TestDisks(t *testing.T) {
	testenv.Acceptance(t)
	o := options(t, 3, 500, 1)
	o.Clients, o.Linear = 3, 3
	r, err := Run(t.Context(), o, Plan(2, 3, []Kind{Wipe, Restore}, 4*time.Second))
	requireCorrect(t, r, err)
}

// TestTopology is a brief version of the soak step topology, with one kill in each of three
// changes.
func TestTopology(t *testing.T) {
	testenv.Acceptance(t)
	o, list := options(t, 3, 4000, 1), Changes(1, 1, false)
	o.useStableDataSize()
	r, err := RunChanges(t.Context(), o, list)
	requireCorrect(t, r, err)
	requireMovedAsPlanned(t, r, len(list))
}

// TestLinearTopology is a brief version of the soak step linear-topology, with one kill in each of
// three changes.
func TestLinearTopology(t *testing.T) {
	testenv.Acceptance(t)
	o := options(t, 3, 40, 2)
	o.Clients, o.Linear = 2, 4
	list := Changes(2, 1, false)
	r, err := RunChanges(t.Context(), o, list)
	requireCorrect(t, r, err)
	require.Len(t, r.Changes, len(list))
}

// TestCounter is a brief version of the soak step counter.
func TestCounter(t *testing.T) {
	o := options(t, 3, 40, 3)
	o.Clients, o.Linear = 1, 1
	r, err := RunCounter(t.Context(), o, Plan(3, 3, []Kind{Kill, Partition}, time.Minute), 16, 50)
	requireCorrect(t, r, err)
	require.EqualValues(t, 16*50, r.Counter.Acknowledged)
	require.NotZero(t, r.Counter.Resolved, "no increment was confirmed through OpStatus")
}

// TestMetadataDown is a brief version of the soak step metadata.
func TestMetadataDown(t *testing.T) {
	testenv.Acceptance(t)
	o, e := options(t, 3, 500, 1), newEtcd(t)
	o.Etcd = e.endpoints
	r, err := RunOutages(t.Context(), o, []Outage{
		{Name: "killed", Stop: e.kill, Start: e.start, Faults: Plan(1, 3, []Kind{Kill}, time.Second), RestartAll: true},
	})
	requireCorrect(t, r, err)
}

// useStableDataSize configures large values and few writes, so that siblings barely grow the data.
// A plan's size estimate is then comparable to the bytes moved later.
func (o *Options) useStableDataSize() { o.ValueBytes, o.ThinkTime = 2000, 10*time.Millisecond }

// options builds kvnode and returns the options for a run. It skips the test in short mode.
func options(t *testing.T, nodes, keys int, seed uint64) Options {
	if testing.Short() {
		t.Skip("skipped in short mode: takes up to a minute")
	}
	return quickOptions(t, nodes, keys, seed)
}

// quickOptions is like options but does not skip the test in short mode.
func quickOptions(t *testing.T, nodes, keys int, seed uint64) Options {
	node := filepath.Join(testenv.Commands(t, "kvnode"), "kvnode")
	// Flush the new binary now. Otherwise the kernel writes it back in the middle of a run, which
	// stalls the nodes' fsyncs and distorts the measured gaps.
	f, err := os.Open(node)
	require.NoError(t, err)
	defer f.Close()
	require.NoError(t, f.Sync())
	return Options{Executable: node, Dir: t.ArtifactDir(), Nodes: nodes, Keys: keys, Seed: seed, ThinkTime: 2 * time.Millisecond, Logf: t.Logf}
}

// requireCorrect checks that a run completed, did some work and found no violations.
func requireCorrect(t *testing.T, r *Report, err error) {
	require.NoError(t, err)
	t.Logf("\n%s", r)
	require.Empty(t, r.Violations)
	require.Empty(t, r.Divergent)
	require.NotZero(t, r.Overwrites)
	if r.Linear > 0 {
		require.NotZero(t, r.QuorumReads)
		require.NotZero(t, r.Locks)
	}
}

// requireMovedAsPlanned checks the number of changes, and that each moved within 10% of the bytes
// that its plan estimated.
func requireMovedAsPlanned(t *testing.T, r *Report, want int) {
	require.Len(t, r.Changes, want)
	for _, c := range r.Changes {
		require.InEpsilon(t, c.Planned, c.Moved, 0.1, c.Name)
	}
}

func TestLongestGap(t *testing.T) {
	ms := func(list ...time.Duration) (d []time.Duration) {
		for _, x := range list {
			d = append(d, x*time.Millisecond)
		}
		return d
	}
	success := ms(10, 20, 50, 60, 200)
	for _, c := range []struct{ begun, from, to, want time.Duration }{
		{0, 0, 5, 10}, {0, 12, 18, 10}, {0, 25, 30, 30}, {0, 55, 61, 140}, {0, 55, 60, 10}, {0, 210, 500, 300},
		{100, 100, 150, 100}, {100, 100, 220, 100}, {205, 205, 210, 5},
	} {
		require.Equal(t, c.want*time.Millisecond, longestGap(success, c.begun*time.Millisecond, c.from*time.Millisecond, c.to*time.Millisecond, nil), "%v", c)
	}
	stalls := []span{{70 * time.Millisecond, 100 * time.Millisecond}, {190 * time.Millisecond, 250 * time.Millisecond}}
	require.Equal(t, 100*time.Millisecond, longestGap(success, 0, 55*time.Millisecond, 61*time.Millisecond, stalls),
		"a 140 ms gap that includes 40 ms of stalls")
}

// An operation that succeeds after the load has ended does not extend a gap.
func TestGapIgnoresOperationsAfterLoad(t *testing.T) {
	u := &baseClient{success: []time.Duration{1, 2, 3, 90}, ended: 5}
	w := Window{From: 1, To: 100}
	require.Equal(t, time.Duration(2), w.measure([]*baseClient{u}, nil).MaxGap)
}

// A quiet window is not charged for the part of a gap that follows it.
func TestGapEndsWithQuietWindow(t *testing.T) {
	u := &baseClient{success: []time.Duration{1, 2, 90}, ended: 100}
	w := Window{Kind: quietKind, From: 1, To: 5}
	require.Equal(t, time.Duration(3), w.measure([]*baseClient{u}, nil).MaxGap)
}
