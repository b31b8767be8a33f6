package power

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"regexp"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

const roundTimeout = 4 * time.Minute

// system is the software that runs on the hosts.
type system interface {
	// start creates or recovers the system, and connect prepares its clients. Both end with t.
	start(ctx context.Context, t *testing.T) error
	connect(ctx context.Context, t *testing.T)
	// halt is called at the instant of a cut. It must not wait for the drives.
	halt()
	// write applies up to maxBatch changes atomically.
	write(ctx context.Context, changes []change) error
	maxBatch() int
	read(key string) ([]byte, error)
	// storeReader reads the store of one host while the system is down.
	storeReader(db *engine.DB) reader
}

// rig runs a system through rounds that each end with a power cut.
type rig struct {
	system     system
	hosts      []*host
	writers    []*writer
	supervisor *proc.Supervisor
	random     *rand.Rand
	cuts       map[phase]int
}

func newRig(t *testing.T, fileSystem string, hosts int) *rig {
	t.Logf("seed %d", *seed)
	stream := uint64(digestOf([]byte(t.Name())).crc)
	r := &rig{supervisor: proc.NewSupervisor(), random: rand.New(rand.NewPCG(*seed, stream)), cuts: map[phase]int{}}
	t.Cleanup(r.supervisor.Close)
	for i := range hosts {
		r.hosts = append(r.hosts, newHost(t, fmt.Sprint("n", i+1), fileSystem))
	}
	for i := range 8 * hosts {
		r.writers = append(r.writers, newWriter(i, r.random.Uint64()))
	}
	return r
}

// run cuts the power at ever later barriers until the creation succeeds. It then cuts the power n
// times in each other phase.
func (r *rig) run(t *testing.T, n int) {
	for barrier := 1 + r.random.IntN(3); r.round(t, creation, barrier); {
		barrier += 1 + r.random.IntN(barrier*len(r.hosts))
	}
	require.NotZero(t, r.cuts[creation])
	for range n {
		r.round(t, flush, 1+r.random.IntN(12))
		for barrier := 1 + r.random.IntN(24*len(r.hosts)); !r.round(t, recovery, barrier); barrier /= 2 {
			require.Greater(t, barrier, 1, "the recovery has synced nothing")
		}
		r.round(t, afterFlush, 1+r.random.IntN(12))
		r.round(t, compaction, 1+r.random.IntN(12))
	}
	writes := 0
	for _, w := range r.writers {
		require.NotZero(t, w.writes)
		writes += w.writes
	}
	t.Logf("%d acknowledged writes; cuts: %v", writes, r.cuts)
}

// round cuts the power at the given barrier of phase p. If a creation or a recovery ends before
// that barrier, round cuts the power then, and returns false.
func (r *rig) round(t *testing.T, p phase, barrier int) (hit bool) {
	passed := t.Run(fmt.Sprint(p, "-", barrier), func(t *testing.T) {
		ctx, power := r.boot(t)
		if p != creation {
			requireNone(t, r.storedLosses(t))
		}
		if p == creation || p == recovery {
			power.aim(p, barrier)
			err := r.system.start(ctx, t)
			hit = power.cut()
			require.True(t, hit || err == nil, "%v", err)
		} else {
			require.NoError(t, r.system.start(ctx, t))
			r.system.connect(ctx, t)
			power.aim(p, barrier)
			r.eachWriter(func(w *writer) { w.run(ctx, r.system) })
			hit = power.cut()
			require.True(t, hit, "the load did not lead to the phase %s", p)
		}
	})
	if !passed {
		t.FailNow()
	}
	if hit {
		r.cuts[p]++
	}
	return hit
}

// errorLine matches the report of any corruption, salvage or healing, of a store or of etcd.
var errorLine = regexp.MustCompile(`level=ERROR.*`)

// boot mounts the file systems for the duration of t. The context ends when the power fails.
func (r *rig) boot(t *testing.T) (context.Context, *supply) {
	ctx, cancel := context.WithTimeout(t.Context(), roundTimeout)
	power := &supply{onCut: func() {
		r.system.halt()
		cancel()
	}}
	for _, h := range r.hosts {
		a := followLog(t, h.log)
		h.startDrive(t, r.supervisor, r.random.Uint64(), func(command byte) byte { return power.answer(a, command) })
	}
	for _, h := range r.hosts {
		h.mount(t)
		t.Cleanup(func() {
			log, err := os.ReadFile(h.log)
			require.NoError(t, err)
			require.Empty(t, errorLine.FindAllString(string(log), 5), h.log)
		})
	}
	return ctx, power
}

// storedLosses checks the stores without changing them. None may be corrupt.
func (r *rig) storedLosses(t *testing.T) []string {
	var replicas []reader
	for _, h := range r.hosts {
		db, err := engine.OpenReadOnly(h.storeDir(), nil)
		require.NoError(t, err)
		defer db.Close()
		require.NoError(t, db.Verify(t.Context()))
		replicas = append(replicas, r.system.storeReader(db))
	}
	return r.losses(replicas...)
}

func (r *rig) losses(replicas ...reader) []string {
	lost := make([][]string, len(r.writers))
	r.eachWriter(func(w *writer) { lost[w.id] = w.losses(replicas) })
	return slices.Concat(lost...)
}

func (r *rig) eachWriter(f func(*writer)) {
	var wg sync.WaitGroup
	for _, w := range r.writers {
		wg.Go(func() { f(w) })
	}
	wg.Wait()
}

// restart starts the system after the last cut.
func (r *rig) restart(t *testing.T) {
	ctx, _ := r.boot(t)
	requireNone(t, r.storedLosses(t))
	require.NoError(t, r.system.start(ctx, t))
	r.system.connect(ctx, t)
}

func requireNone(t *testing.T, lost []string) {
	t.Helper()
	require.Empty(t, lost[:min(len(lost), 5)], "%d acknowledged writes are lost", len(lost))
}
