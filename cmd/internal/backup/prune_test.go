package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// hookedStore makes a memStore safe for concurrent use, and calls before at the start of each
// operation. It runs one operation at a time, so before can use the memStore itself.
type hookedStore struct {
	memStore
	before func(name string) error
	mu     sync.Mutex
}

func (h *hookedStore) do(name string, f func() error) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.before != nil {
		if err := h.before(name); err != nil {
			return err
		}
	}
	return f()
}

func (h *hookedStore) Put(ctx context.Context, name string, data []byte) error {
	return h.do(name, func() error { return h.memStore.Put(ctx, name, data) })
}

func (h *hookedStore) Get(ctx context.Context, name string) (data []byte, err error) {
	err = h.do(name, func() (err error) {
		data, err = h.memStore.Get(ctx, name)
		return err
	})
	return data, err
}

func (h *hookedStore) List(ctx context.Context, dir string) (sizes map[string]int64, err error) {
	err = h.do(dir, func() (err error) {
		sizes, err = h.memStore.List(ctx, dir)
		return err
	})
	return sizes, err
}

func (h *hookedStore) Delete(ctx context.Context, name string) error {
	return h.do(name, func() error { return h.memStore.Delete(ctx, name) })
}

func (m memStore) locked() Store { return &hookedStore{memStore: m} }

// noRetries makes Prune read the manifests only once or twice.
var noRetries = Options{Timeout: time.Nanosecond}

// addBackup stores a backup with one changed key. It builds on base unless that is nil.
func addBackup(t *testing.T, store memStore, id, cluster string, state State, base *manifest) *manifest {
	m := &manifest{Format: formatVersion, ID: id, State: state, ClusterID: cluster}
	if base != nil {
		m.Shards = base.Shards
	}
	m.Shards[0] = addLayer(t, store, m.Shards[0].Layers, map[string][]byte{"k": []byte(id), "same": nil}, -1)
	require.NoError(t, m.save(t.Context(), store))
	return m
}

// requireOnly checks that store has exactly the given backups, all intact, and no unused chunks.
func requireOnly(t *testing.T, store memStore, ids ...string) {
	t.Helper()
	list, err := Verify(t.Context(), store.locked(), "", Options{})
	require.NoError(t, err)
	want, found := map[string]bool{}, []string(nil)
	for _, b := range list {
		ref := manifestRef{b.ID, true}
		m, err := ref.load(t.Context(), store, nil)
		require.NoError(t, err)
		want[ref.name()], found = true, append(found, b.ID)
		for _, c := range m.chunks() {
			want[c.name()] = true
		}
	}
	require.Equal(t, ids, found)
	require.ElementsMatch(t, slices.Collect(maps.Keys(want)), slices.Collect(maps.Keys(store)))
}

// TestInterruptedPrune stops a prune at each of its operations, and then repeats it.
func TestInterruptedPrune(t *testing.T) {
	ctx, start := t.Context(), memStore{}
	addBackup(t, start, "1", "other", Complete, nil)
	addBackup(t, start, "2", "c", Incomplete, nil)
	addBackup(t, start, "2", "c", Complete, nil)
	base := addBackup(t, start, "3", "c", Complete, nil)
	addBackup(t, start, "4", "c", Incomplete, base)
	start[marker("4").name()], start["chunks/.tmp1"] = []byte("c"), nil
	addBackup(t, start, "5", "c", Complete, base)
	addBackup(t, start, "6", "c", Complete, nil)
	for limit, finished := 0, false; !finished; limit++ {
		store, calls := maps.Clone(start), 0
		result, err := Prune(ctx, &hookedStore{memStore: store, before: func(string) error {
			calls++
			if calls > limit {
				return errStoreFailed
			}
			return nil
		}}, 2, noRetries)
		if finished = err == nil; finished {
			require.Equal(t, Pruned{Deleted: []string{"2", "3"}, Kept: []string{"1", "5", "6"}, Chunks: 5}, result)
		} else {
			require.ErrorIs(t, err, errStoreFailed)
			_, err = Verify(ctx, store.locked(), "", Options{})
			require.NoError(t, err)
			_, err = Prune(ctx, store.locked(), 2, noRetries)
			require.NoError(t, err)
		}
		requireOnly(t, store, "1", "5", "6")
	}
}

// TestPruneWithDamage checks that a damaged backup never takes the place of an intact one.
func TestPruneWithDamage(t *testing.T) {
	store := memStore{}
	for i, damaged := range []bool{true, false, false, true, false} {
		m := addBackup(t, store, fmt.Sprint(i), "c", Complete, nil)
		if damaged {
			delete(store, m.chunks()[0].name())
		}
	}
	result, err := Prune(t.Context(), store.locked(), 2, noRetries)
	require.NoError(t, err)
	require.Equal(t, []string{"2", "3", "4"}, result.Kept)

	store["manifests/2.json"] = nil
	before := maps.Clone(store)
	_, err = Prune(t.Context(), store.locked(), 1, noRetries)
	require.ErrorIs(t, err, ErrDamaged)
	require.Equal(t, before, store)
}

func TestPruneKeepsResumableBackupAndForeignFiles(t *testing.T) {
	store := memStore{"chunks/README": nil}
	addBackup(t, store, "3", "c", Incomplete, addBackup(t, store, "2", "c", Complete, nil))
	before := maps.Clone(store)
	_, err := Prune(t.Context(), store.locked(), 1, noRetries)
	require.NoError(t, err)
	require.Equal(t, before, store)
}

func TestIDsAscendWhenClockGoesBack(t *testing.T) {
	now := time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC)
	first := newID(now, []manifestRef{{id: "foreign"}})
	require.Regexp(t, `^20300102T030405\.000Z-\w{4}$`, first)
	require.Greater(t, newID(now.AddDate(-1, 0, 0), []manifestRef{{id: first}}), first)
}

// TestVerifyBesidePrune lets a prune delete a backup that Verify is reading.
func TestVerifyBesidePrune(t *testing.T) {
	store := memStore{}
	old := addBackup(t, store, "1", "c", Complete, nil)
	addBackup(t, store, "2", "c", Complete, nil)
	list, err := Verify(t.Context(), &hookedStore{memStore: store, before: func(name string) (err error) {
		if name == old.chunks()[0].name() {
			_, err = Prune(t.Context(), store.locked(), 1, noRetries)
		}
		return err
	}}, "", Options{})
	require.NoError(t, err)
	require.Len(t, list, 1)
}

// TestPruneBesideBackup runs backups and prunes inside each other, before every operation on the
// store.
func TestPruneBesideBackup(t *testing.T) {
	t.Parallel()
	ctx, c, round := t.Context(), newTestCluster(t, 1), 0
	kv := c.client("")
	create := func(store Store, full bool) (Info, error) {
		o := patient
		o.Full = full
		return Create(ctx, kv, store, o)
	}
	change := func(keys int) {
		round++
		c.putKeys(keys, fmt.Sprint(round))
	}
	prune := func(store Store) {
		if _, err := Prune(ctx, store, 1, noRetries); err != nil {
			assert.ErrorIs(t, err, errChanging)
		}
	}
	start := memStore{}
	for _, keys := range []int{3, 1} {
		change(keys)
		_, err := create(start.locked(), true)
		require.NoError(t, err)
	}
	change(1)
	// atEachStep calls outer once for each of its operations, and runs inner before that one.
	atEachStep := func(outer func(Store), inner func(Store)) {
		for step, calls := 1, 1; calls >= step; step++ {
			store := maps.Clone(start)
			calls = 0
			outer(&hookedStore{memStore: store, before: func(string) error {
				calls++
				if calls == step {
					inner(store.locked())
				}
				return nil
			}})
			result, err := Prune(ctx, store.locked(), 9, noRetries)
			require.NoError(t, err, "step %d", step)
			requireOnly(t, store, result.Kept...)
		}
	}
	backUp := func(store Store) {
		_, err := create(store, false)
		assert.NoError(t, err)
	}
	atEachStep(backUp, prune)
	atEachStep(prune, backUp)

	cancelled := 0
	atEachStep(func(store Store) {
		if _, err := create(store, false); err != nil {
			require.ErrorIs(t, err, errCancelled)
			cancelled++
		}
	}, func(store Store) {
		_, err := create(store, true)
		assert.NoError(t, err)
		prune(store)
	})
	require.Positive(t, cancelled)
}

// TestFullBackupsShareNothing checks that one damaged chunk cannot spoil two full backups.
func TestFullBackupsShareNothing(t *testing.T) {
	t.Parallel()
	store, c, o := memStore{}, newTestCluster(t, 1), patient
	o.Full = true
	c.putKeys(1, "v")
	for range 2 {
		_, err := Create(t.Context(), c.client(""), store.locked(), o)
		require.NoError(t, err)
	}
	maps.DeleteFunc(store, func(name string, _ []byte) bool { return !strings.HasPrefix(name, chunkDir) })
	require.Len(t, store, 2)
}
