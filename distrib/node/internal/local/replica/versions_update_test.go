package replica

import (
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// indexed completes the index of versions of r, and returns r.
func indexed(t require.TestingT, r *Replica) *Replica {
	require.NoError(t, r.IndexVersions(nil, func(float64, int) error { return nil }))
	require.Empty(t, r.Versions.Unindexed())
	return r
}

// overwrite replaces all versions of a key.
func (r *Replica) overwrite(key []byte) error {
	v, err := r.Reserve(&core.ReserveRequest{Key: key, Overwrite: true})
	if err == nil {
		_, err = r.Merge(key, core.Record{{Dot: v.Dot, Past: v.Past, Value: data("value")}}, core.SyncLater)
	}
	return err
}

// oldStore returns a replica without an index. Half of its keys have the same token.
func oldStore(t *testing.T) (mem *storetest.Mem, r *Replica, keys [][]byte) {
	mem = storetest.NewMem()
	r = startUnindexed(t, mem, 1)
	ordered := core.Namespace{Name: "o", Ordered: true}
	for i := range 3 * indexPageKeys {
		keys = append(keys, fmt.Append(nil, i), ordered.Stored(fmt.Append(nil, "p/", i)))
	}
	for _, key := range keys {
		require.NoError(t, r.overwrite(key))
	}
	require.NoError(t, r.Sync())
	require.NoError(t, mem.Scan(versionPrefix, nil, func(_, _ []byte) error { return errors.New("the store has an index") }))
	return mem, r, keys
}

// requireIndexMatches checks the invariant of the index.
func requireIndexMatches(t *testing.T, r *Replica) {
	t.Helper()
	heads := New(r.opts)
	for _, span := range (damage.Tokens{{Last: math.MaxUint64}}).Without(r.Versions.Unindexed()) {
		q := &core.KeysRequest{First: span.First, Last: span.Last, Content: core.ListVersions, Limit: math.MaxInt}
		want, err := heads.Keys(q)
		require.NoError(t, err)
		got, err := r.Keys(q)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestIndexSurvivesEveryCrash(t *testing.T) {
	mem, r, keys := oldStore(t)
	rng := rand.New(rand.NewPCG(1, 1))
	progress := 0.0
	require.NoError(t, r.IndexVersions(nil, func(share float64, _ int) error {
		progress += share
		return r.overwrite(keys[rng.IntN(len(keys))])
	}))
	require.InDelta(t, 1, progress, 1e-9)
	converted := mem.Unsynced()
	require.NoError(t, r.DeleteRange(1<<62, 1<<63))

	var loaded []int64
	for keep := range mem.Unsynced() + 1 {
		r := startUnindexed(t, mem.Crash(keep), 1)
		require.NoError(t, r.overwrite(keys[rng.IntN(len(keys))]))
		requireIndexMatches(t, r)
		requireIndexMatches(t, indexed(t, r))
		loaded = append(loaded, r.ValuesLoaded())
	}
	require.Less(t, loaded[converted*3/4], loaded[0]/2, "the conversion must resume")
	require.Zero(t, loaded[converted])
}

func TestIndexVersionsDuringWrites(t *testing.T) {
	_, r, keys := oldStore(t)
	var writers sync.WaitGroup
	errs := make([]error, 3)
	for i := range errs {
		writers.Go(func() {
			for j := i; j < len(keys); j += 4 {
				errs[i] = errors.Join(errs[i], r.overwrite(keys[j]))
			}
		})
	}
	indexed(t, r)
	writers.Wait()
	require.NoError(t, errors.Join(errs...))
	requireIndexMatches(t, r)
}

func TestUndecodableKeyAffectsOnlyItsToken(t *testing.T) {
	mem, r, keys := oldStore(t)
	decide(t, r, "register", ballot(1, 2), []byte("v"))
	require.NoError(t, r.overwrite([]byte("register")))
	var want damage.Tokens
	corrupt := func(key []byte, storeKey func([]byte) []byte) {
		require.NoError(t, mem.Apply([]core.Op{{Key: storeKey(key), Value: []byte{0xff}}}, core.SyncLater))
		token := ring.TokenOf(key).Hi
		want = want.With(ring.Span{First: token, Last: token})
	}
	corrupt(keys[0], r.store.headKey)
	corrupt(keys[len(keys)-1], r.store.headKey) // in a partition of several pages
	corrupt([]byte("register"), registerKey)
	for range 2 {
		require.ErrorContains(t, r.IndexVersions(nil, func(float64, int) error { return nil }), `key "`)
		require.Equal(t, want, r.Versions.Unindexed())
		requireIndexMatches(t, r)
	}

	require.NoError(t, r.Digests.Load(16<<20))
	require.Error(t, r.Digests.Update(func(int) error { return nil }))
	require.Equal(t, leafKnown, r.Digests.root.leafOf(math.MaxUint64).state)
}

func TestRecheckFindsOfflineEdits(t *testing.T) {
	_, r, keys := oldStore(t)
	indexed(t, r)
	offline := New(r.opts)
	require.NoError(t, offline.DeleteRange(0, math.MaxUint64))
	require.NoError(t, errors.Join(offline.overwrite(keys[0]), offline.overwrite([]byte("new"))))
	r.Recheck(0, math.MaxUint64)
	requireIndexMatches(t, indexed(t, r))
}

// A quarantine loads the index again, which must not end a recheck.
func TestRecheckSurvivesLoad(t *testing.T) {
	_, r, keys := oldStore(t)
	indexed(t, r)
	require.NoError(t, New(r.opts).overwrite(keys[0]))
	r.Recheck(0, math.MaxUint64)
	require.NoError(t, r.Versions.Load(r.opts.Store))
	require.NotEmpty(t, r.Versions.Unindexed())
	requireIndexMatches(t, indexed(t, r))
}

// The steps of a periodic pass are usually smaller than a digest.
func TestRecheckReadsEachValueOnce(t *testing.T) {
	_, r, keys := oldStore(t)
	require.NoError(t, r.Digests.Load(16<<20))
	require.NoError(t, indexed(t, r).Digests.Update(func(int) error { return nil }))
	before := r.ValuesLoaded()
	const steps = 300
	const width = math.MaxUint64/steps + 1
	for i := range uint64(steps) {
		first := i * width
		r.Recheck(first, first+min(width-1, math.MaxUint64-first))
		indexed(t, r)
	}
	require.EqualValues(t, len(keys), r.ValuesLoaded()-before)
}

// An offline edit has removed a head, but not its entry. Read repair must still restore the value.
func TestMergeRestoresHeadOfEntry(t *testing.T) {
	mem := storetest.NewMem()
	r := start(t, mem, 1)
	key := []byte("k")
	require.NoError(t, r.overwrite(key))
	want, err := r.Read(key)
	require.NoError(t, err)
	require.NoError(t, mem.Apply([]core.Op{{Key: r.store.headKey(key), Delete: true}}, core.SyncLater))
	_, err = r.Merge(key, want, core.SyncLater)
	require.NoError(t, err)
	got, err := r.Read(key)
	require.NoError(t, err)
	require.Equal(t, want, got)
}

// lostRegisters is a store whose salvage reports all registers.
type lostRegisters struct {
	*storetest.Mem
	damage.Salvager
}

func (lostRegisters) Acknowledge() error { return nil }
func (lostRegisters) DiskBytes() int64   { return 0 }

func (lostRegisters) Salvage(context.Context, func() error) ([]damage.KeyRange, error) {
	lower, upper := core.TokenBounds(core.RegisterPrefix(), 0, math.MaxUint64)
	return []damage.KeyRange{{Lower: lower, Upper: upper}}, nil
}

// The index describes an overwritten register after a conversion, and after its loss and healing.
func TestIndexOfOverwrittenRegister(t *testing.T) {
	mem := storetest.NewMem()
	r := startUnindexed(t, mem, 1)
	guard := damage.NewGuard(lostRegisters{Mem: mem}, nil)
	r.store.Store = guard
	key := []byte("k")
	decide(t, r, "k", ballot(1, 2), []byte("v"))
	require.NoError(t, r.overwrite(key))
	q := &core.ReadRequest{Key: key, Digest: true, Acceptor: core.AcceptorWanted}
	requireBallot := func(want register.Ballot) {
		t.Helper()
		before := indexed(t, r).ValuesLoaded()
		reply, err := r.Answer(q)
		require.NoError(t, err)
		require.Equal(t, core.AcceptorStatus{Ballot: statusBallot(want)}, reply.Acceptor)
		require.Equal(t, before, r.ValuesLoaded())
	}
	requireBallot(ballot(1, 2))
	later, err := r.Register(key)
	require.NoError(t, err)
	later.Promised = ballot(1, 9)
	later.Accepted = later.Promised

	require.NoError(t, guard.Quarantine(t.Context(), func() error { return r.Versions.Load(mem) }))
	requireBallot(ballot(1, 2))
	_, err = r.Register(key)
	require.ErrorIs(t, err, core.ErrDamaged)

	rewriter := r.Rewriter(mem, core.SpaceRegister, guard.Lost().Records)
	page := core.Page{Entries: []core.PageEntry{{Key: key, Register: register.AppendState(nil, &later)}}}
	require.NoError(t, rewriter.Rewrite(damage.AllKeys()[0], []core.Page{page}, false))
	require.NoError(t, guard.SetLost(damage.Lost{}))
	requireBallot(later.Accepted)
}

// interruptedStore runs a function before its next read.
type interruptedStore struct {
	core.Store
	interrupt func()
}

func (s *interruptedStore) Get(key []byte) ([]byte, error) {
	s.interrupt()
	return s.Store.Get(key)
}

func (s *interruptedStore) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	s.interrupt()
	return s.Store.Scan(lower, upper, visit)
}

// A quarantine uncovers an old entry after a reader has decided to use the index.
func TestQuarantineDuringRead(t *testing.T) {
	mem := storetest.NewMem()
	r := start(t, mem, 1)
	key := []byte("k")
	require.NoError(t, r.overwrite(key))
	old, err := mem.Get(versionKey(r.store.headKey(key)))
	require.NoError(t, errors.Join(err, r.overwrite(key)))
	want, err := r.Read(key)
	require.NoError(t, err)
	quarantine := func() {
		ops := append(damage.UnindexedOps(damage.AllKeys()), core.Op{Key: versionKey(r.store.headKey(key)), Value: old})
		require.NoError(t, errors.Join(mem.Apply(ops, core.SyncNow), r.Versions.Load(mem)))
	}

	r.store.Store = &interruptedStore{mem, sync.OnceFunc(quarantine)}
	reply, err := r.Answer(&core.ReadRequest{Key: key, Digest: true})
	require.NoError(t, err)
	require.Equal(t, vclock.Dots(want), reply.Dots)

	indexed(t, r).store.Store = &interruptedStore{mem, sync.OnceFunc(quarantine)}
	_, err = r.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 9})
	require.ErrorIs(t, err, core.ErrDamaged)
}
