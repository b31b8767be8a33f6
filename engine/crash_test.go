package engine_test

import (
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// crashImage is the file system after a simulated power failure, and the script's progress at that
// moment.
type crashImage struct {
	at      string
	fs      *vfs.Mem
	acked   int // operations that had returned
	started int // operations that had started
	tables  int // operations made durable by a later Flush, Ingest or Sync
}

// TestCrashAtEverySyncPoint runs a script and simulates a power failure before and after every sync
// of a file or directory. The recovered state must match a prefix of the script that is at least as
// long as the sync policy promises.
func TestCrashAtEverySyncPoint(t *testing.T) {
	for _, policy := range []engine.Sync{engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone} {
		t.Run(policy.String(), func(t *testing.T) {
			seeds := testenv.Size(1, 1, 3)
			points := 0
			for seed := range testenv.Seeds(t, seeds) {
				points += crashScript(t, policy, uint64(seed))
			}
			t.Logf("%d power failures; each recovered a valid prefix", points)
		})
	}
}

// TestCrashWithFamilies is like TestCrashAtEverySyncPoint, for a script of batches and transactions
// that merge into several column families, which it also creates and drops. The power fails before
// every operation that changes a file.
func TestCrashWithFamilies(t *testing.T) {
	for i, policy := range []engine.Sync{engine.SyncPerWrite, engine.SyncNone} {
		t.Run(policy.String(), func(t *testing.T) {
			points := 0
			for seed := range testenv.Seeds(t, testenv.Size(1, 1, 10)) {
				points += crashFamilyScript(t, policy, uint64(2*seed+i))
			}
			t.Logf("%d power failures; each recovered a valid prefix", points)
		})
	}
}

// crashRecorder collects crash images while a script runs.
type crashRecorder struct {
	fs                     *vfs.Mem
	acked, started, tables atomic.Int64 // see crashImage

	mu     sync.Mutex // guards the fields below
	rng    *rand.Rand
	images []crashImage
}

func (r *crashRecorder) record(op, name string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	img := crashImage{at: op + " " + name, acked: int(r.acked.Load()), tables: int(r.tables.Load())}
	img.fs = r.fs.Crash(r.rng)
	img.started = int(r.started.Load())
	r.images = append(r.images, img)
}

// check recovers each image, and compares it with the states after each operation of the script.
func (r *crashRecorder) check(t *testing.T, policy engine.Sync, seed uint64, states []keyValues) (points int) {
	for _, img := range r.images {
		least := img.tables
		if policy == engine.SyncPerWrite {
			least = img.acked
		}
		got := recoverState(t, img)
		if !slices.ContainsFunc(states[least:img.started+1], func(kv keyValues) bool { return maps.Equal(kv, got) }) {
			t.Fatalf("seed %d, power failure at %q with %d operations acknowledged and %d started: the state matches no prefix of at least %d operations:%s",
				seed, img.at, img.acked, img.started, least, difference(states[least], got))
		}
	}
	return len(r.images)
}

func crashFamilyScript(t *testing.T, policy engine.Sync, seed uint64) (points int) {
	rng := rand.New(rand.NewPCG(seed, 1))
	r := &crashRecorder{fs: vfs.NewMem(), rng: rand.New(rand.NewPCG(seed, 2))}
	fault, calls := vfs.NewFault(r.fs), 0
	fault.Add(vfs.Rule{Ops: vfs.OpChange, Match: func(op vfs.Op, name string) bool {
		calls++
		if calls%shortStep(7) == 0 {
			r.record(op.String(), name)
		}
		return false
	}})
	opts := small(fault)
	opts.Sync = policy
	db := open(t, "db", opts)
	defer db.Close()
	states, names := []keyValues{{}}, []string{"lists", "reverse", "other"}
	for i := range 60 {
		next := maps.Clone(states[i])
		r.started.Store(int64(i + 1))
		durable := i < len(names) || i%9 == 0
		if durable {
			require.NoError(t, db.Sync())
			require.NoError(t, toggleFamily(next, names[(i+i/18)%len(names)])(db))
		} else {
			w := writeToFamilies(next, i, fmt.Sprintf("%0*d", rng.IntN(3000), i))
			if rng.IntN(2) == 0 {
				require.NoError(t, w.apply(db, policy))
			} else {
				require.NoError(t, w.update(db, policy))
			}
		}
		states = append(states, next)
		r.acked.Store(int64(i + 1))
		switch i {
		case 10, 22, 50:
			require.NoError(t, db.Flush())
			durable = true
		case 40:
			require.NoError(t, db.Compact(nil, nil))
		}
		if durable {
			r.tables.Store(int64(i + 1))
		}
	}
	require.NoError(t, db.Close())
	return r.check(t, policy, seed, states)
}

func crashScript(t *testing.T, policy engine.Sync, seed uint64) (points int) {
	rng := rand.New(rand.NewPCG(seed, 1))
	fs := vfs.NewMem()
	r := &crashRecorder{fs: fs, rng: rand.New(rand.NewPCG(seed, 2))}
	fs.SetSyncHook(r.record)
	opts := small(fs)
	opts.Sync = policy
	db := open(t, "db", opts)

	states := []map[string]string{{}}
	const ops = 120
	for i := range ops {
		next := maps.Clone(states[i])
		var op func(*engine.DB) error
		ingests := rng.IntN(10) == 0
		if ingests {
			op = drawCrashIngest(t, fs, rng, i, next)
		} else {
			op = drawCrashOp(rng, i, next)
		}
		r.started.Store(int64(i + 1))
		require.NoError(t, op(db))
		states = append(states, next)
		r.acked.Store(int64(i + 1))
		if i%37 == 36 {
			require.NoError(t, db.Flush())
		}
		if ingests || i%37 == 36 {
			r.tables.Store(int64(i + 1))
		}
		if i == 80 {
			require.NoError(t, db.Compact(nil, nil))
		}
	}
	require.NoError(t, db.Close())
	fs.SetSyncHook(nil)
	return r.check(t, policy, seed, states)
}

// drawCrashOp picks a random operation, applies it to state, and returns a function that applies it
// to a database. Every operation also writes its number, so that no two prefixes have the same
// state.
func drawCrashOp(rng *rand.Rand, i int, state map[string]string) func(*engine.DB) error {
	key := fmt.Sprintf("k%02d", rng.IntN(40))
	value := fmt.Sprintf("%d-%0*d", i, rng.IntN(3000), 0)
	mark := fmt.Sprint(i)
	batch := func(db *engine.DB) *engine.Batch {
		b := db.NewBatch()
		b.Put([]byte("mark"), []byte(mark))
		return b
	}
	state["mark"] = mark
	switch rng.IntN(6) {
	case 0:
		delete(state, key)
		return func(db *engine.DB) error {
			b := batch(db)
			b.Delete([]byte(key))
			return db.Apply(b, nil)
		}
	case 1:
		lo, hi := fmt.Sprintf("k%02d", rng.IntN(20)), fmt.Sprintf("k%02d", 20+rng.IntN(20))
		maps.DeleteFunc(state, func(k, _ string) bool { return k >= lo && k < hi })
		return func(db *engine.DB) error {
			b := batch(db)
			b.DeleteRange([]byte(lo), []byte(hi))
			return db.Apply(b, nil)
		}
	}
	state[key], state[key+"x"] = value, value
	return func(db *engine.DB) error {
		b := batch(db)
		b.Put([]byte(key), []byte(value))
		b.Put([]byte(key+"x"), []byte(value))
		return db.Apply(b, nil)
	}
}

// drawCrashIngest is like drawCrashOp, for an ingest. The tables may or may not overlap the
// memtable. If they do not, there is no flush and only the WAL holds the earlier writes.
func drawCrashIngest(t *testing.T, fs *vfs.Mem, rng *rand.Rand, i int, state map[string]string) func(*engine.DB) error {
	apart := fmt.Sprintf("apart%03d", i)
	tables := []string{makeTable(t, fs, apart, apart+"=ingested")}
	state[apart] = "ingested"
	if rng.IntN(2) == 0 {
		lo, hi := fmt.Sprintf("k%02d", rng.IntN(20)), fmt.Sprintf("k%02d", 20+rng.IntN(20))
		maps.DeleteFunc(state, func(k, _ string) bool { return k >= lo && k < hi })
		state["k05"], state["mark"] = apart, fmt.Sprint(i)
		tables = append(tables, makeTable(t, fs, apart+"-over", fmt.Sprintf("-%s..%s k05=%s mark=%d", lo, hi, apart, i)))
	}
	return func(db *engine.DB) error { return db.Ingest(tables...) }
}

// recoverState opens a crash image twice, checks that both opens agree, and returns the contents.
func recoverState(t *testing.T, img crashImage) map[string]string {
	t.Helper()
	var got map[string]string
	for range 2 {
		db, err := engine.Open("db", small(img.fs))
		require.NoError(t, err, "power failure at %q", img.at)
		again, err := scanContents(db)
		require.NoError(t, err, "power failure at %q", img.at)
		require.NoError(t, db.Close())
		if got != nil {
			require.Equal(t, got, again, "the second open differs from the first after a power failure at %q", img.at)
		}
		got = again
	}
	return got
}

// TestCrashWithMixedPolicies has 16 writers each increment their own counter under random sync
// policies, and simulates power failures at sync points. Each recovered counter must be at least
// its last value acknowledged under SyncPerWrite. Each write uses one sequence number, so the
// counters must add up to the recovered sequence number, or there is a gap.
func TestCrashWithMixedPolicies(t *testing.T) {
	const writers = 16
	rounds := 40
	if testing.Short() {
		rounds = 10
	}
	fs := vfs.NewMem()
	var durable [writers]atomic.Uint64
	type image struct {
		fs    *vfs.Mem
		least [writers]uint64
	}
	var mu sync.Mutex
	var images []image
	rng := rand.New(rand.NewPCG(7, 7))
	calls := 0
	fs.SetSyncHook(func(string, string) {
		mu.Lock()
		defer mu.Unlock()
		calls++
		if calls%5 != 0 {
			return
		}
		var img image
		for w := range durable {
			img.least[w] = durable[w].Load()
		}
		img.fs = fs.Crash(rng)
		images = append(images, img)
	})
	db := open(t, "db", small(fs))
	var wg sync.WaitGroup
	for w := range writers {
		wg.Go(func() {
			rng := rand.New(rand.NewPCG(uint64(w), 3))
			pad := make([]byte, 400)
			for i := range uint64(rounds) {
				policy := []engine.Sync{engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone}[rng.IntN(3)]
				value := binary.BigEndian.AppendUint64(nil, i+1)
				value = append(value, pad...)
				if err := db.Put(fmt.Appendf(nil, "w%02d", w), value, &engine.WriteOptions{Sync: policy}); err != nil {
					t.Errorf("writer %d: %v", w, err)
					return
				}
				if policy == engine.SyncPerWrite {
					durable[w].Store(i + 1)
				}
				if w == 0 && i%8 == 7 {
					if err := db.Flush(); err != nil {
						t.Error(err)
					}
				}
			}
		})
	}
	wg.Wait()
	require.NoError(t, db.Close())
	fs.SetSyncHook(nil)
	for i, img := range images {
		db, err := engine.Open("db", small(img.fs))
		require.NoError(t, err, "image %d", i)
		sum := uint64(0)
		for w := range writers {
			got := uint64(0)
			if v, err := db.Get(fmt.Appendf(nil, "w%02d", w)); err == nil {
				got = binary.BigEndian.Uint64(v)
			} else {
				require.ErrorIs(t, err, engine.ErrNotFound)
			}
			require.GreaterOrEqual(t, got, img.least[w], "image %d: writer %d lost a write acknowledged under SyncPerWrite", i, w)
			sum += got
		}
		require.Equal(t, db.Metrics().VisibleSeq, sum, "image %d: gap in the commit order", i)
		require.NoError(t, db.Close())
	}
	t.Logf("%d power failures during %d writes with mixed policies", len(images), writers*rounds)
}
