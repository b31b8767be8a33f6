package chaos

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// endurance is the soak step that keeps one cluster under load for hours.
//
// The run consists of rounds. Each round runs the clients of Run on new keys, injects faults, takes
// a backup and performs one procedure. It then checks that history and discards it, which bounds
// the checker's memory and time. The workloads, in contrast, last for the whole run and check each
// response at once. The process of n1 also lasts for the whole run, because a restart would hide a
// leak.
type endurance struct {
	run
	t       *testing.T
	bin     string                  // the directory of kvctl
	fail    context.CancelCauseFunc // ends the run
	members []*node                 // the nodes that never leave; any goroutine may read their addresses
	kv      *client.Client
	https   *http.Client

	tasks     sync.WaitGroup
	workloads []*workload
	restarts  atomic.Int64
	series    map[seriesID][]point // owned by the sampler until the tasks have ended
	events    map[string]int       // counts the faults and procedures
	checked   int                  // operations in the histories of the rounds
}

func runEndurance(t *testing.T, o Options) {
	memory, err := cli.ParseSize(nodeMemory)
	require.NoError(t, err)
	perNode, err := cli.ParseSize(cmp.Or(os.Getenv("ENDURANCE_DATA"), (4 * memory).String()))
	require.NoError(t, err)
	o.tls, o.flags = true, []string{"--reap-after", "1m"}
	o.Clients, o.Linear, o.ThinkTime = 2, 3, 30*time.Millisecond
	o.Transfers = true
	o.MaxDuration, o.WaitTimeout = soakDuration(t, 2*time.Hour), 15*time.Minute
	o.setDefaults()
	how := origin(t, "endurance", o.Dir)
	bin := testenv.Commands(t, "kvctl")

	ctx, fail := context.WithCancelCause(t.Context())
	defer fail(nil)
	c, err := startCluster(ctx, &o)
	require.NoError(t, err)
	t.Cleanup(func() {
		require.NoError(t, c.close())
		if !t.Failed() { // keep only the logs and the profiles
			for _, n := range c.nodes {
				require.NoError(t, os.RemoveAll(n.dir))
			}
			require.NoError(t, os.RemoveAll(filepath.Join(o.Dir, backupDir)))
		}
	})
	e := &endurance{
		Options: o, cluster: c, t: t, bin: bin, fail: fail, members: slices.Clone(c.nodes), series: map[seriesID][]point{}, events: map[string]int{},
		https: &http.Client{Transport: &http.Transport{TLSClientConfig: c.admin.ClientTLS()}, Timeout: 5 * time.Second},
	}
	defer e.https.CloseIdleConnections()
	require.NoError(t, os.WriteFile(e.backupKeyFile(), []byte(backupKey), 0o600))
	require.NoError(t, e.waitFor(ctx, c.canLoseDisk))
	require.NoError(t, e.kvctl(ctx, "namespace", "create", "ordered", "--ordered"))
	e.kv = e.open("")
	data := newLedger(e.kv, o.Nodes, int(perNode))
	title := fmt.Sprintf("seed %d, %s, %d keys, at least %s on each node", o.Seed, o.MaxDuration, len(data), perNode)
	t.Log(title)
	require.NoError(t, e.fill(ctx, data))
	require.NoError(t, e.fillProposerCache(ctx))

	err = errors.Join(e.endure(ctx, data), context.Cause(ctx), c.crashes())
	if err == nil {
		t.Log("all data is verified")
		err = checkSeries(e.series)
	}
	e.writeResults(how, title, err)
	require.NoError(t, err, "the logs, the data and the profiles of n1 are in %s", o.Dir)
}

// fillProposerCache fills n1's cache of Paxos proposers. The workloads would take hours to fill it,
// and its growth would look like a leak.
func (e *endurance) fillProposerCache(ctx context.Context) error {
	const bytes = 40 << 20 // more than linear.Options.MaxIdleProposerBytes
	var keys [][]byte
	for i := 0; len(keys) < bytes/ledgerValueBytes; i++ {
		key := fmt.Append(nil, "proposer", i)
		if owners, _ := e.kv.Where(key); owners[0] == e.members[0].name {
			keys = append(keys, key)
		}
	}
	return e.forEach(ctx, len(keys), func(ctx context.Context, i int) error {
		_, err := e.kv.Put(ctx, keys[i], ledgerValue(i, 0), client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
		return err
	})
}

// procedure is an operator's task.
type procedure struct {
	name    string
	perform func(context.Context) error
}

// endure runs rounds for MaxDuration, and then verifies data. The seed selects the first procedure.
func (e *endurance) endure(ctx context.Context, data ledger) (err error) {
	procedures := []procedure{
		{"join and leave", e.joinAndLeave},
		{"repair", func(ctx context.Context) error { return e.kvctl(ctx, "repair", "--all") }},
		{"reaping", e.awaitReaping},
		{"pruning of backups", e.pruneBackups},
		{"rolling restart", e.restartOthers},
		{"gossip key rotation", func(ctx context.Context) error { return e.kvctl(ctx, "cluster", "rotate-gossip-key") }},
	}
	running, stop := context.WithCancel(ctx)
	defer stop()
	e.startWorkloads(running, data)
	e.tasks.Go(func() { e.sampleUntilDone(running) })
	for i, start := 0, time.Now(); err == nil && time.Since(start) < e.MaxDuration; i++ {
		p := procedures[(e.Seed+uint64(i))%uint64(len(procedures))]
		e.Logf("round %d at %s: %s", i, time.Since(start).Round(time.Second), p.name)
		if err = e.round(ctx, i, p); err != nil {
			err = fmt.Errorf("round %d, %s: %w", i, p.name, err)
		}
		err = errors.Join(err, e.saveProfiles(i))
	}
	stop()
	e.tasks.Wait()
	if err != nil {
		return err
	}
	if err := e.verifyLedger(ctx, data); err != nil {
		return err
	}
	return e.verifyBackup(ctx, data)
}

func (e *endurance) round(ctx context.Context, number int, p procedure) (err error) {
	o := e.Options
	o.Seed = o.Seed<<16 + uint64(number)
	o.KeyPrefix = fmt.Sprintf("round%d.", number)
	e.report = &Report{Nodes: o.Nodes, Clients: o.Clients, Linear: o.Linear}
	if e.load, err = startLoad(ctx, o, e.clientOptions("")); err != nil {
		return err
	}
	defer e.load.close()
	defer e.load.end()
	kinds := []Kind{Kill, DamagedTail, Pause, Partition}
	for i, f := range Plan(o.Seed, o.Nodes, kinds, time.Minute)[:len(kinds)] {
		if restartsNode(f) && f.Node == 0 {
			f.Node = f.Peer
		}
		if i == 0 {
			f.Duration += 10 * time.Second // longer than the timeouts of clients and of failure detection
		}
		if err := e.inject(ctx, f); err != nil {
			return err
		}
	}
	if err := e.backUp(ctx); err != nil {
		return err
	}
	begun := time.Now()
	if err := p.perform(ctx); err != nil {
		return err
	}
	e.Logf("%s took %s", p.name, time.Since(begun).Round(time.Second))
	e.events[p.name]++
	healed := time.Since(e.load.start)
	sleep(ctx, min(e.MaxDuration/120, time.Minute))
	if err := e.waitFor(ctx, func(context.Context) []string { return failingSince(e.load.clients, healed) }); err != nil {
		return err
	}
	e.load.end()
	e.report.Duration = time.Since(e.load.start)
	return e.verifyRound(ctx, o.KeyPrefix)
}

// verifyRound checks the history of a round, and deletes its keys. It cannot wait for convergence,
// because a busy cluster always has dirty slots. Once the hints are delivered, however, a majority
// of the owners has each acknowledged write.
func (e *endurance) verifyRound(ctx context.Context, prefix string) error {
	for _, n := range e.members {
		if err := e.waitFor(ctx, func(ctx context.Context) []string {
			if status, err := n.status(ctx); err != nil || len(status.Hints) > 0 {
				return []string{fmt.Sprintf("%s holds the hints %v: %v", n.name, status.GetHints(), err)}
			}
			return nil
		}); err != nil {
			return err
		}
	}
	r, w := e.report, e.load.eventual[0]
	keys := slices.Concat(e.load.keys, e.load.finalLinearReads())
	for _, key := range keys {
		w.finalRead(key, func(key string) *readResult { return w.getAt(key, strictQuorum) })
	}
	r.Keys = len(keys) - len(e.load.keys)
	r.measure(e.load)
	if err := r.checkHistory(e.load, e.Dir); err != nil {
		return err
	}
	if err := e.verifyTransfers(); err != nil {
		return err
	}
	if len(r.Violations) > 0 || r.Overwrites == 0 || r.Locks == 0 || r.Transfers == 0 {
		return fmt.Errorf("the history is wrong, or lacks writes, locks or transfers:\n%s", r)
	}
	e.checked += r.Gets + r.Writes + r.Steps + r.Transfers
	keys = append(keys, e.load.bank.accounts()...)
	for n := range e.load.bank.issued.Load() {
		keys = append(keys, e.load.bank.receipt(n+1))
	}
	return errors.Join(os.WriteFile(filepath.Join(e.Dir, prefix+"txt"), []byte(r.String()), 0o600),
		e.forEach(ctx, len(keys), func(ctx context.Context, i int) error {
			_, err := e.kv.Delete(ctx, []byte(keys[i]), client.DeleteOptions{})
			return err
		}))
}

func restartsNode(f Fault) bool { return f.Kind == Kill || f.Kind == DamagedTail || f.Kind == Restart }

func (e *endurance) inject(ctx context.Context, f Fault) error {
	if err := e.cluster.crashes(); err != nil { // a restart would hide them
		return err
	}
	if restartsNode(f) {
		e.restarts.Add(1)
	}
	e.events[f.Kind.String()]++
	return e.fault(ctx, f, f.String())
}

// joinAndLeave adds a node and removes it again. The members then own the same ranges as before, so
// their disk use is comparable.
func (e *endurance) joinAndLeave(ctx context.Context) error {
	c := e.cluster
	random := rand.New(rand.NewPCG(e.Seed, uint64(len(c.gone))))
	for _, change := range []Change{{}, {Leave: len(c.nodes) + len(c.gone) + 1}} {
		if err := e.change(ctx, change, random); err != nil {
			return err
		}
	}
	return os.RemoveAll(c.gone[len(c.gone)-1].dir)
}

// awaitReaping postpones the next faults until n1 has reaped more records, because every restart
// voids the reaping round in progress.
func (e *endurance) awaitReaping(ctx context.Context) error {
	before := e.reaped()
	return e.waitFor(ctx, func(ctx context.Context) []string {
		sleep(ctx, time.Second) // each call reads the whole log
		if e.reaped() > before {
			return nil
		}
		return []string{"n1 has reaped no further record"}
	})
}

// restartOthers restarts every node except n1.
func (e *endurance) restartOthers(ctx context.Context) (err error) {
	for i := 1; i < e.Nodes && err == nil; i++ {
		err = e.inject(ctx, Fault{Kind: Restart, Node: i})
	}
	return err
}

func (e *endurance) kvctl(ctx context.Context, args ...string) error {
	_, err := e.kvctlOutput(ctx, args...)
	return err
}

func (e *endurance) kvctlOutput(ctx context.Context, args ...string) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, e.WaitTimeout)
	defer cancel()
	admin := e.cluster.admin.Files()
	cmd := exec.CommandContext(ctx, filepath.Join(e.bin, "kvctl"), args...)
	cmd.Env = []string{"CAMBIUM_ENDPOINT=" + e.members[0].addr, "CAMBIUM_CA=" + admin.CA, "CAMBIUM_CERT=" + admin.Cert, "CAMBIUM_KEY=" + admin.Key}
	var stderr strings.Builder
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("kvctl %v: %w\n%s%s", args, err, out, &stderr)
	}
	return out, nil
}

func (e *endurance) clientOptions(namespace string) client.Options {
	return client.Options{Endpoints: e.cluster.addresses(), Credentials: e.cluster.admin.Client(), Namespace: namespace}
}

// open returns a client that is closed when the test ends.
func (e *endurance) open(namespace string) *client.Client {
	kv, err := client.Open(e.t.Context(), e.clientOptions(namespace))
	require.NoError(e.t, err)
	e.t.Cleanup(kv.Close)
	return kv
}
