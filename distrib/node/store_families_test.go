package node

import (
	"errors"
	"flag"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// engineReplica is a replica on the real engine, with incompressible values of 1,000 bytes.
type engineReplica struct {
	*replica.Replica
	t      *testing.T
	store  *engineStore
	guard  *damage.Guard
	random *rand.ChaCha8
	now    distrib.Timestamp
}

func openEngineReplica(t *testing.T, dir string, memory int64) *engineReplica {
	return openEngineReplicaOn(t, nil, dir, memory)
}

func openEngineReplicaOn(t *testing.T, fs engine.FS, dir string, memory int64) *engineReplica {
	opts := (&Config{Memory: memory, ScrubRate: -1, DisableCompactionPacing: true}).engineOptions()
	opts.FS = fs
	s, err := openEngineStore(t.Context(), dir, opts, func() {})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	r := &engineReplica{t: t, store: s.(*engineStore), guard: damage.NewGuard(s, nil), random: rand.NewChaCha8([32]byte{}), now: 1 << 56}
	require.NoError(t, r.guard.Open(t.Context()))
	epochs, err := replica.NextIncarnation(r.guard, 0)
	require.NoError(t, err)
	epochs.StartFor("cluster", time.Unix(0, 0))
	r.Replica = replica.New(replica.Options{Store: r.guard, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs, BackfillBytes: backfillBytes(memory)})
	require.NoError(t, r.Versions.Load(r.guard))
	return r
}

func (r *engineReplica) db() *openDB { return r.store.current.Load() }

func (r *engineReplica) index() {
	require.NoError(r.t, r.IndexVersions(r.guard.Lost().Records.Tokens(), func(float64, int) error { return nil }))
}

func numberedKey(i int) []byte { return fmt.Appendf(nil, "key%013d", i) }

func (r *engineReplica) overwrite(key []byte) vclock.Dot {
	v, err := r.Reserve(&core.ReserveRequest{Key: key, Overwrite: true})
	require.NoError(r.t, err)
	r.now += core.Millisecond
	value := distrib.Value{Data: make([]byte, 1000), Time: r.now}
	_, _ = r.random.Read(value.Data)
	_, err = r.Merge(key, core.Record{{Dot: v.Dot, Past: v.Past, Value: value}}, core.SyncLater)
	require.NoError(r.t, err)
	return v.Dot
}

// newestTables returns the two tables of the last flush.
func newestTables(t *testing.T, dir string) (values, versions string) {
	names, err := filepath.Glob(filepath.Join(dir, "*.sst"))
	require.NoError(t, err)
	values, versions = names[len(names)-2], names[len(names)-1]
	info, err := os.Stat(values)
	require.NoError(t, err)
	if info.Size() < 100_000 {
		return versions, values
	}
	return values, versions
}

// Damage to one family must not make the other one answer wrongly. Damaged versions lose nothing.
func TestDamageToOneFamily(t *testing.T) {
	repairOffline := func(path string) error {
		removeErr := os.Remove(path)
		_, err := engine.Repair(filepath.Dir(path), nil)
		return errors.Join(removeErr, err)
	}
	dropFamily := func(path string) error {
		db, err := engine.Open(filepath.Dir(path), nil)
		if err != nil {
			return err
		}
		return errors.Join(db.DropFamily(versionsFamily), db.Close())
	}
	for name, c := range map[string]struct {
		inValues bool
		damage   func(path string) error
	}{
		"block of versions":       {false, overwrite(10_000)},
		"first block of versions": {false, overwrite(10)},
		"table of versions":       {false, os.Remove},
		"offline repair":          {false, repairOffline},
		"dropped family":          {false, dropFamily},
		"block of values":         {true, overwrite(30_000)},
		"table of values":         {true, repairOffline},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			r := openEngineReplica(t, dir, 64<<20)
			latest := make([]vclock.Dot, 400)
			for i := range latest {
				r.overwrite(numberedKey(i))
			}
			require.Len(t, r.db().Families(), 1, "before the conversion")
			r.index()
			require.NoError(t, r.db().Flush())
			snapshot := r.db().NewSnapshot() // or the engine would reclaim the first versions
			for i := range latest {
				latest[i] = r.overwrite(numberedKey(i))
			}
			require.NoError(t, errors.Join(r.db().Flush(), r.store.Close(), snapshot.Close()))
			values, path := newestTables(t, dir)
			if c.inValues {
				path = values
			}
			require.NoError(t, c.damage(path))

			r = openEngineReplica(t, dir, 64<<20)
			if verifyAll(t, r.store) != nil {
				require.NoError(t, r.guard.Quarantine(t.Context(), func() error { return r.Versions.Load(r.store) }))
			}
			lost := r.guard.Lost().Records
			require.Equal(t, c.inValues, len(lost) > 0)
			require.True(t, c.inValues || len(r.Versions.Unindexed()) > 0)
			readAll := func() (valuesLoaded int64) {
				before := r.ValuesLoaded()
				for i, dot := range latest {
					reply, err := r.Answer(&core.ReadRequest{Key: numberedKey(i), Digest: true})
					if lost.Has(numberedKey(i)) {
						require.ErrorIs(t, err, core.ErrDamaged)
						continue
					}
					require.NoError(t, err)
					require.Equal(t, []vclock.Dot{dot}, reply.Dots)
				}
				return r.ValuesLoaded() - before
			}
			readAll()
			r.index()
			require.Zero(t, readAll())
		})
	}
}

var (
	diskReadsKeys   = flag.Int("disk-reads.keys", 600_000, "the number of keys in TestDiskReadsPerOperation")
	diskReadsMemory = flag.Int64("disk-reads.memory", 256, "the engine's memory in TestDiskReadsPerOperation, in MiB")
)

// One of three replicas gets its share of a uniform load with 80 % gets. It stores every put, and
// serves the value of a third of the gets and the digest of another third. The size cannot be
// scaled down, because a smaller budget leaves a smaller share to the cache.
func TestDiskReadsPerOperation(t *testing.T) {
	testenv.Acceptance(t)
	keys := *diskReadsKeys
	r := openEngineReplica(t, t.TempDir(), *diskReadsMemory<<20)
	r.index()
	idleCache := r.db().Metrics().Cache.Capacity
	for i := range keys {
		r.overwrite(numberedKey(i))
	}
	rng := rand.New(rand.NewPCG(1, 1))
	run := func(operations int) (readsOfAllReplicas float64) {
		before := r.db().Metrics().Reads.BlockReads
		for range operations {
			key := numberedKey(rng.IntN(keys))
			rank := ring.TokenOf(key).Hi / (math.MaxUint64 / 768) % 3 // among the owners of a segment
			if rng.IntN(5) == 0 {
				r.overwrite(key)
			} else if rank < 2 {
				_, err := r.Answer(&core.ReadRequest{Key: key, Digest: rank == 1})
				require.NoError(t, err)
			}
		}
		return 3 * float64(r.db().Metrics().Reads.BlockReads-before) / float64(operations)
	}
	// Each run takes less time than the cache needs to get back the memory of the load's memtables.
	require.NoError(t, r.db().Flush())
	require.NoError(t, r.db().WaitIdle(t.Context()))
	require.Eventually(t, func() bool { return r.db().Metrics().Cache.Capacity > idleCache*3/4 }, time.Minute, time.Second)
	afterLoad := run(keys / 12)
	require.NoError(t, r.store.compact(t.Context()))
	t.Logf("the versions take %d bytes per key", r.db().Metrics().Families[1].TableBytes/int64(keys))
	afterCompaction := run(keys / 12)
	run(keys / 6)
	warm := run(keys / 2)
	t.Logf("disk reads per operation: %.2f after the load, %.2f after a compaction, %.2f with a warm cache", afterLoad, afterCompaction, warm)
	require.LessOrEqual(t, max(afterLoad, afterCompaction, warm), 0.8)
}
