package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func start(t testing.TB, s core.Store, node uint64) *Replica {
	t.Helper()
	return indexed(t, startUnindexed(t, s, node))
}

func startUnindexed(t require.TestingT, s core.Store, node uint64) *Replica {
	epochs, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	r := New(Options{Store: s, Prefix: core.DataPrefix(), Node: node, ActorEpochs: epochs})
	require.NoError(t, r.Versions.Load(s))
	return r
}

func data(s string) distrib.Value { return distrib.Value{Data: []byte(s)} }

// write is the argument of put.
type write struct {
	Past  vclock.Clock
	Value distrib.Value
	Sync  core.Sync
}

// written is the result of put.
type written struct {
	Sibling  distrib.Sibling
	Siblings int
}

// put reserves a version and stores it on the same replica.
func (r *Replica) put(key []byte, w write) (written, error) {
	reserved, err := r.Reserve(&core.ReserveRequest{Key: key, Past: w.Past})
	if err != nil {
		return written{}, err
	}
	version := distrib.Sibling{Dot: reserved.Dot, Past: reserved.Past, Value: w.Value}
	merged, err := r.Merge(key, core.Record{version}, w.Sync)
	return written{version, merged.Siblings}, err
}

// texts returns the values in the record of key.
func texts(t *testing.T, r *Replica, key string) (out []string) {
	t.Helper()
	record, err := r.Read([]byte(key))
	require.NoError(t, err)
	for _, s := range record {
		out = append(out, string(s.Value.Data))
	}
	return out
}

// entries returns the number of store entries, excluding node metadata and the index of deadlines.
func entries(t *testing.T, s core.Store) (n int) {
	t.Helper()
	require.NoError(t, s.Scan([]byte{byte(core.SpaceMeta) + 1}, []byte{byte(core.SpaceDeadline)}, func(_, _ []byte) error {
		n++
		return nil
	}))
	return n
}

func TestPutReadMerge(t *testing.T) {
	a, b := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2)
	key := []byte("k")
	require.Empty(t, texts(t, a, "k"))
	red, err := a.put(key, write{Value: data("red")})
	require.NoError(t, err)
	require.Equal(t, 1, red.Siblings)
	merged, err := b.Merge(key, core.Record{red.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Equal(t, MergeResult{Changed: true, Siblings: 1}, merged)
	merged, err = b.Merge(key, core.Record{red.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Equal(t, MergeResult{Siblings: 1}, merged, "again")

	blue, err := b.put(key, write{Value: data("blue")})
	require.NoError(t, err)
	require.Equal(t, 2, blue.Siblings, "written without context")
	require.Equal(t, []string{"red", "blue"}, texts(t, b, "k"))
	seen, err := b.Read(key)
	require.NoError(t, err)
	grey, err := a.put(key, write{Value: data("grey"), Past: vclock.Context(seen)})
	require.NoError(t, err)
	require.Equal(t, 1, grey.Siblings)
	_, err = a.Merge(key, core.Record{blue.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Equal(t, []string{"grey"}, texts(t, a, "k"), "blue was overwritten before it arrived")
	_, err = b.Merge(key, core.Record{grey.Sibling}, core.SyncNow)
	require.NoError(t, err)
	da, err := a.Answer(&core.ReadRequest{Key: key, Digest: true})
	require.NoError(t, err)
	db, err := b.Answer(&core.ReadRequest{Key: key, Digest: true})
	require.NoError(t, err)
	require.Equal(t, da, db)
}

// Large values have their own store entries, which are created and deleted with their versions.
func TestLargeValues(t *testing.T) {
	s := storetest.NewMem()
	r := start(t, s, 1)
	key := []byte("k")
	large := bytes.Repeat([]byte("x"), core.MaxInlineBytes+1)
	for i := range 3 {
		_, err := r.put(key, write{Value: distrib.Value{Data: append(large, byte(i))}})
		require.NoError(t, err)
	}
	require.Equal(t, 4, entries(t, s), "a head and three values")
	record, err := r.Read(key)
	require.NoError(t, err)
	require.Len(t, record, 3)
	for i, s := range record {
		require.Equal(t, append(large, byte(i)), s.Value.Data)
	}
	_, err = r.put(key, write{Value: data("small"), Past: vclock.Context(record[:2])})
	require.NoError(t, err)
	require.Equal(t, 2, entries(t, s))
	record, err = r.Read(key)
	require.NoError(t, err)
	require.Equal(t, append(large, 2), record[0].Value.Data)
	require.NoError(t, r.Scan(0, 1<<64-1, func(k []byte, h core.Head) error {
		require.Equal(t, key, k)
		require.Len(t, h.Record, 2)
		require.Equal(t, []core.ExternalValue{{Sibling: 0, Bytes: len(large) + 1}}, h.External)
		return nil
	}))
	require.NoError(t, s.DeleteRange([]byte{byte(core.SpaceData)}, nil, core.SyncNow))
	require.Empty(t, texts(t, r, "k"))
}

// A writer that never reads, and so never covers a sibling, does not get ever larger contexts.
func TestContextStaysSmallBesideSibling(t *testing.T) {
	a, key := start(t, storetest.NewMem(), 1), []byte("k")
	_, err := a.put(key, write{Value: data("sibling")})
	require.NoError(t, err)
	var past vclock.Clock
	for range 300 {
		w, err := a.put(key, write{Past: past, Value: data("mine")})
		require.NoError(t, err)
		past = w.Sibling.Context()
	}
	require.Equal(t, []string{"sibling", "mine"}, texts(t, a, "k"))
	require.Less(t, len(past.Append(nil)), 100)
}

func TestTooManySiblings(t *testing.T) {
	a, b := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2)
	key := []byte("k")
	for i := range distrib.MaxSiblings {
		w, err := a.put(key, write{Value: data(fmt.Sprint(i))})
		require.NoError(t, err)
		require.Equal(t, i+1, w.Siblings)
	}
	_, err := a.put(key, write{Value: data("one more")})
	require.ErrorIs(t, err, core.ErrTooManySiblings)
	require.ErrorContains(t, err, "key has 100 siblings")
	require.Len(t, texts(t, a, "k"), distrib.MaxSiblings)
	_, err = a.Reserve(&core.ReserveRequest{Key: key, Overwrite: true})
	require.NoError(t, err, "an overwrite must not be rejected")

	w, err := b.put(key, write{Value: data("elsewhere")})
	require.NoError(t, err)
	_, err = a.Merge(key, core.Record{w.Sibling}, core.SyncNow)
	require.NoError(t, err, "a merge from another replica must not be rejected")
	require.Len(t, texts(t, a, "k"), distrib.MaxSiblings+1)
	seen, err := a.Read(key)
	require.NoError(t, err)
	_, err = a.put(key, write{Value: data("all"), Past: vclock.Context(seen)})
	require.NoError(t, err)
	require.Equal(t, []string{"all"}, texts(t, a, "k"))
}

func TestNextIncarnation(t *testing.T) {
	s := storetest.NewMem()
	for want := uint64(1); want < 4; want++ {
		epochs, err := NextIncarnation(s, 0)
		require.NoError(t, err)
		require.Equal(t, want, epochs.Incarnation())
		require.Zero(t, s.Unsynced(), "the incarnation must be durable before it is used")
	}
	epochs, err := NextIncarnation(s, 9)
	require.NoError(t, err)
	require.Equal(t, uint64(10), epochs.Incarnation(), "must exceed the incarnation that the cluster knows")
	last, err := LastIncarnation(s)
	require.NoError(t, err)
	require.Equal(t, epochs.Incarnation(), last)

	require.NoError(t, s.Apply([]core.Op{{Key: incarnationKey, Value: []byte("4294967295")}}, core.SyncNow))
	_, err = NextIncarnation(s, 0)
	require.ErrorContains(t, err, "a node can start")
	require.NoError(t, s.Apply([]core.Op{{Key: incarnationKey, Value: []byte("x")}}, core.SyncNow))
	_, err = NextIncarnation(s, 0)
	require.ErrorContains(t, err, `is "x", want a decimal number`)
}

// Concurrent writers of one key each add a sibling or replace the versions that they read.
func TestConcurrentWriters(t *testing.T) {
	r := start(t, storetest.NewMem(), 1)
	key := []byte("k")
	large := bytes.Repeat([]byte("x"), core.MaxInlineBytes+1)
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for range 50 {
				record, err := r.Read(key)
				if err == nil {
					_, err = r.put(key, write{Value: distrib.Value{Data: large}, Past: vclock.Context(record)})
				}
				if err != nil {
					t.Error(err)
					return
				}
			}
		})
	}
	wg.Wait()
	record, err := r.Read(key)
	require.NoError(t, err)
	require.Equal(t, uint64(400), record[len(record)-1].Dot.Counter, "each write must get its own dot")
}

// A hint is a separate copy of the key, so it must not use the same actor epoch as the node's own
// copy.
func TestReplicasShareActorEpochs(t *testing.T) {
	s := storetest.NewMem()
	epochs, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	own := New(Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs})
	kept := New(Options{Store: s, Prefix: core.HintPrefix(2), Node: 1, ActorEpochs: epochs})
	a, err := own.put(key, write{Value: data("a")})
	require.NoError(t, err)
	b, err := kept.put(key, write{Value: data("b")})
	require.NoError(t, err)
	require.NotEqual(t, a.Sibling.Dot, b.Sibling.Dot)
	_, err = own.Merge(key, core.Record{b.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Equal(t, []string{"a", "b"}, texts(t, own, "key"))
}

// history is the client's view of one write.
type history struct {
	seen   map[int]bool
	synced bool
}

// world models three nodes that can lose power.
type world struct {
	rng              *rand.Rand
	stores           []*storetest.Mem
	nodes            []*Replica
	writes           []history
	reuseIncarnation bool // the bug: a restarted node reuses its incarnation
}

var key = []byte("key")

func newWorld(t *testing.T, seed uint64, reuseIncarnation bool) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0)), reuseIncarnation: reuseIncarnation}
	for i := range 3 {
		w.stores = append(w.stores, storetest.NewMem())
		w.nodes = append(w.nodes, start(t, w.stores[i], uint64(i+1)))
	}
	return w
}

func (w *world) anyRecord() (core.Record, error) { return w.nodes[w.rng.IntN(3)].Read(key) }

func (w *world) step() error {
	at := w.rng.IntN(3)
	switch what := w.rng.IntN(10); {
	case what < 5:
		h := history{seen: map[int]bool{}, synced: w.rng.IntN(2) == 0}
		p := write{Value: data(fmt.Sprint(len(w.writes))), Sync: core.SyncLater}
		if h.synced {
			p.Sync = core.SyncNow
		}
		if w.rng.IntN(2) == 0 {
			record, err := w.anyRecord()
			if err != nil {
				return err
			}
			p.Past = vclock.Context(record)
			for n := range numbers(record) {
				h.seen[n] = true
			}
		}
		if _, err := w.nodes[at].put(key, p); err != nil {
			return err
		}
		w.writes = append(w.writes, h)
	case what < 9:
		record, err := w.anyRecord()
		if err != nil {
			return err
		}
		if len(record) > 0 && w.rng.IntN(2) == 0 {
			i := w.rng.IntN(len(record))
			record = record[i : i+1]
		}
		sync := core.Sync(2 * w.rng.IntN(2))
		_, err = w.nodes[at].Merge(key, record, sync)
		if sync == core.SyncNow { // durable here, though perhaps not on the first replica
			for n := range numbers(record) {
				w.writes[n].synced = true
			}
		}
		return err
	default:
		w.stores[at] = w.stores[at].Crash(w.rng.IntN(4))
		epochs, err := NextIncarnation(w.stores[at], 0)
		if err != nil {
			return err
		}
		if w.reuseIncarnation {
			epochs = &ActorEpochs{incarnation: 1}
		}
		w.nodes[at] = New(Options{Store: w.stores[at], Prefix: core.DataPrefix(), Node: uint64(at + 1), ActorEpochs: epochs})
	}
	return nil
}

// numbers returns the set of write numbers in a record.
func numbers(record core.Record) map[int]bool {
	out := map[int]bool{}
	for _, s := range record {
		n := 0
		if _, err := fmt.Sscan(string(s.Value.Data), &n); err != nil {
			panic(err)
		}
		out[n] = true
	}
	return out
}

// check merges all records into all nodes. It then verifies that the nodes agree, that every synced
// write is present or overwritten, and that no overwritten write is present.
func (w *world) check() error {
	for range 2 {
		for _, a := range w.nodes {
			for _, b := range w.nodes {
				record, err := b.Read(key)
				if err == nil {
					_, err = a.Merge(key, record, core.SyncNow)
				}
				if err != nil {
					return err
				}
			}
		}
	}
	var held map[int]bool
	for i, n := range w.nodes {
		record, err := n.Read(key)
		if err != nil {
			return err
		}
		if i > 0 && fmt.Sprint(numbers(record)) != fmt.Sprint(held) {
			return fmt.Errorf("node %d holds %v, but the previous node holds %v", i+1, numbers(record), held)
		}
		held = numbers(record)
	}
	overwritten := map[int]bool{}
	var visit func(n int)
	visit = func(n int) {
		for m := range w.writes[n].seen {
			if !overwritten[m] {
				overwritten[m] = true
				visit(m)
			}
		}
	}
	for n := range held {
		visit(n)
	}
	for n, h := range w.writes {
		if held[n] && overwritten[n] {
			return fmt.Errorf("write %d is present although a later write overwrote it", n)
		}
		if h.synced && !held[n] && !overwritten[n] {
			return fmt.Errorf("synced write %d was lost", n)
		}
	}
	return nil
}

func play(t *testing.T, seed uint64, reuseIncarnation bool) error {
	w := newWorld(t, seed, reuseIncarnation)
	for range 30 {
		if err := w.step(); err != nil && !errors.Is(err, core.ErrTooManySiblings) {
			return err
		}
	}
	return w.check()
}

// Nodes lose power at random moments, and with it their unsynced data. No synced write may be lost.
func TestCrashes(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(2000)) {
		require.NoError(t, play(t, seed, false), "seed %d", seed)
	}
}

// A node that reuses its actor epochs after a crash issues dots twice and loses writes. This test
// shows that TestCrashes would detect that.
func TestReusedIncarnationIsDetected(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(2000)) {
		if err := play(t, seed, true); err != nil {
			t.Logf("seed %d: %v", seed, err)
			return
		}
	}
	t.Fatal("the bug was not found")
}

// A duplicate write that asks for durability is synced, even if the original was stored without a
// sync.
func TestDuplicateWriteIsSynced(t *testing.T) {
	store := storetest.NewMem()
	epochs, err := NextIncarnation(store, 0)
	require.NoError(t, err)
	r := New(Options{Store: store, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs})
	w, err := r.put(key, write{Value: data("v"), Sync: core.SyncLater})
	require.NoError(t, err)
	require.NotZero(t, store.Unsynced())
	_, err = r.Merge(key, core.Record{w.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Equal(t, []string{"v"}, texts(t, start(t, store.Crash(0), 1), "key"))
}

// Stripe assignment must be deterministic, because the simulator creates new replicas for each run
// of a seed.
func TestStripesAreDeterministic(t *testing.T) {
	key := []byte("k")
	require.Equal(t, New(Options{Node: 1}).locks.hash(key), New(Options{Node: 1}).locks.hash(key))
}
