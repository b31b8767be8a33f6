package node

import (
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/engine"
)

// damagedStore is a store with two versions of each key in different files, so that removing a
// block uncovers an older value.
type damagedStore struct {
	t     *testing.T
	dir   string
	store *engineStore
	guard *damage.Guard
	log   *os.File
}

const damagedStoreKeys = 300

var nodeStateKey = []byte{byte(core.SpaceMeta), 'x'}

func (d *damagedStore) entry(i int, version byte) core.Op {
	value := make([]byte, 200)
	if i%30 == 0 {
		value = make([]byte, 2*engine.DefaultMinBlobSize)
	}
	_, _ = rand.NewChaCha8([32]byte{version, byte(i), byte(i >> 8)}).Read(value)
	return core.Op{Key: core.HeadKey(core.DataPrefix(), uint64(i)<<50, fmt.Append(nil, i)), Value: value}
}

// newDamagedStore leaves the second version in the WAL, unless flush is true.
func newDamagedStore(t *testing.T, flush bool) *damagedStore {
	d := &damagedStore{t: t, dir: t.TempDir()}
	var err error
	d.log, err = os.Create(filepath.Join(t.TempDir(), "log"))
	require.NoError(t, err)
	d.open()
	t.Cleanup(func() {
		require.NoError(t, errors.Join(d.store.Close(), d.log.Close()))
		log, err := os.ReadFile(d.log.Name())
		require.NoError(t, err)
		require.NotRegexp(t, "kvctl db|restore (a backup|the database)", string(log), "the advice contradicts the runbook")
	})
	for version := range byte(2) {
		require.NoError(t, d.guard.Apply([]core.Op{{Key: nodeStateKey, Value: []byte{version}}}, core.SyncLater))
		for i := range damagedStoreKeys {
			require.NoError(t, d.guard.Apply([]core.Op{d.entry(i, version)}, core.SyncLater))
		}
		if version == 0 || flush {
			require.NoError(t, d.store.current.Load().Flush())
		}
		if version == 0 { // or the engine would reclaim the first version
			snapshot := d.store.current.Load().NewSnapshot()
			t.Cleanup(func() { require.NoError(t, snapshot.Close()) })
		}
	}
	return d
}

func (d *damagedStore) open() {
	opts := (&Config{Memory: engine.MinMemoryBudget, ScrubRate: -1}).engineOptions()
	opts.Logger = slog.New(slog.NewTextHandler(d.log, nil))
	s, err := openEngineStore(d.t.Context(), d.dir, opts, func() {})
	require.NoError(d.t, err)
	d.store, d.guard = s.(*engineStore), damage.NewGuard(s, nil)
	require.NoError(d.t, d.guard.Open(d.t.Context()))
}

// newest returns the last file that matches pattern.
func (d *damagedStore) newest(pattern string) string {
	names, err := filepath.Glob(filepath.Join(d.dir, pattern))
	require.NoError(d.t, err)
	require.NotEmpty(d.t, names, pattern)
	return names[len(names)-1]
}

// overwrite damages eight bytes at the given offset.
func overwrite(offset int64) func(path string) error {
	return func(path string) error {
		f, err := os.OpenFile(path, os.O_WRONLY, 0)
		if err != nil {
			return err
		}
		_, err = f.WriteAt([]byte("XXXXXXXX"), offset)
		return errors.Join(err, f.Close())
	}
}

// verifyAll makes s report all of its damage at once.
func verifyAll(t *testing.T, s *engineStore) error {
	return s.readError(s.current.Load().Verify(t.Context()))
}

// scrub quarantines whatever a scrub finds.
func (d *damagedStore) scrub() {
	if err := verifyAll(d.t, d.store); err != nil {
		require.ErrorIs(d.t, err, core.ErrDamaged)
		require.True(d.t, d.guard.Found())
		require.NoError(d.t, d.guard.Quarantine(d.t.Context(), func() error { return nil }))
	}
	require.False(d.t, d.guard.Found())
	require.NoError(d.t, verifyAll(d.t, d.store))
}

// refused requires that each key has its latest value or is refused, and counts the latter.
func (d *damagedStore) refused() (n int) {
	for i := range damagedStoreKeys {
		want := d.entry(i, 1)
		got, err := d.guard.Get(want.Key)
		if errors.Is(err, core.ErrDamaged) {
			require.ErrorIs(d.t, d.guard.Apply([]core.Op{want}, core.SyncLater), core.ErrDamaged)
			n++
			continue
		}
		require.NoError(d.t, err, "key %d", i)
		require.Equal(d.t, want.Value, got, "key %d", i)
	}
	err := d.guard.Scan(nil, nil, func(_, _ []byte) error { return nil })
	require.Equal(d.t, n > 0, errors.Is(err, core.ErrDamaged), "scan: %v", err)
	return n
}

// TestSalvage damages each kind of file of a closed store.
func TestSalvage(t *testing.T) {
	const few, all = damagedStoreKeys / 4, damagedStoreKeys
	for _, c := range []struct {
		name, file  string
		damage      func(path string) error
		least, most int // keys refused
	}{
		{"table block", "*.sst", overwrite(30_000), 1, few},
		{"first block", "*.sst", overwrite(10), 1, few},
		{"missing table", "*.sst", os.Remove, all, all},
		{"truncated table", "*.sst", func(path string) error { return os.Truncate(path, 20_000) }, all, all},
		{"blob", "*.blob", overwrite(30_000), 1, 1},
		{"WAL", "*.log", overwrite(30_000), all, all},
		{"manifest", "MANIFEST-*", overwrite(10), 0, 0},
		{"CURRENT", "CURRENT", overwrite(0), 0, 0},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			d := newDamagedStore(t, c.name != "WAL")
			require.NoError(t, errors.Join(d.store.Close(), c.damage(d.newest(c.file))))
			d.open()
			d.scrub()
			refused := d.refused()
			require.True(t, c.least <= refused && refused <= c.most, "%d keys are refused", refused)
			if state, err := d.guard.Get(nodeStateKey); refused < all || !errors.Is(err, core.ErrNotFound) {
				require.Equal(t, []byte{1}, state, "error: %v", err)
			}
			d.newest(quarantineDir + "/*/REPAIR-*")

			require.NoError(t, d.store.Close())
			d.open()
			require.Equal(t, refused, d.refused(), "after a restart")
		})
	}
}

// TestSalvageKeepsNodeState damages both copies of the node's own state while the node runs.
func TestSalvageKeepsNodeState(t *testing.T) {
	d := newDamagedStore(t, true)
	table := d.newest("*.sst")
	require.NoError(t, os.Truncate(table, 20_000))
	d.scrub()
	require.Positive(t, d.refused())
	state, err := d.guard.Get(nodeStateKey)
	require.NoError(t, err)
	require.Equal(t, []byte{1}, state)
	d.newest(quarantineDir + "/*/" + filepath.Base(table))
}

// TestCrashAfterRepair starts on a store whose repair the node has not recorded. A second damage
// then takes one copy of the node's state, which has the record of the first.
func TestCrashAfterRepair(t *testing.T) {
	d := newDamagedStore(t, true)
	require.NoError(t, errors.Join(d.store.Close(), overwrite(30_000)(d.newest("*.sst"))))
	_, err := engine.Repair(d.dir, nil)
	require.NoError(t, err)
	d.open()
	first := d.refused()
	require.Positive(t, first)
	require.Len(t, d.guard.Lost().Records, first, "a small table names its keys")

	require.NoError(t, errors.Join(d.store.compact(t.Context()), d.store.Close(), overwrite(10)(d.newest("*.sst"))))
	d.open()
	require.Greater(t, d.refused(), first)
	require.Len(t, d.guard.Lost().Records, first+1)
}
