package manifest

import (
	"fmt"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// scenario is the workload of the crash and error tests. It creates a tree, applies edits, reopens
// it and applies more, and tracks which trees a recovery may find.
type scenario struct {
	fs    vfs.FS
	opts  Options
	steps int // number of successful edits
	// want is the tree after the last successful step.
	want string
	next string // the tree that the step in progress will produce; empty between steps
}

var scenarioEdits = []string{
	"add L0 101:a#1..m#9", "add L0 102:c#10..z#19", "blob 103 count=5\nadd L0 104:b#20..c#29 blob=103\ngarbage 103 count=2",
	"del L0 102\nadd L1 102:c#10..z#19", "seq 50\nlog 70",
	"del L0 101\ndel L0 104\ndel L1 102\nadd L1 105:a#1..c#29\nadd L1 106:d#1..z#19\ngarbage 103 count=3",
}

// run executes the scenario until it ends or a step fails.
func (h *scenario) run(t *testing.T) (err error) {
	var s *Set
	h.next = "empty\n"
	if s, err = Create(h.fs, "db", h.opts); err != nil {
		return err
	}
	h.want, h.next = "empty\n", ""
	for i, changes := range scenarioEdits {
		e := edit(t, changes)
		if i == 3 { // simulate a restart
			if err := s.Close(); err != nil {
				return err
			}
			if s, err = Recover(h.fs, "db", h.opts); err != nil {
				return err
			}
		}
		h.next = predictTree(t, s, e)
		if err := s.Apply(e); err != nil {
			return err
		}
		h.want, h.next = currentTree(s), ""
		h.steps++
	}
	return s.Close()
}

// predictTree returns the formatted tree that applying e would produce.
func predictTree(t *testing.T, s *Set, e *Edit) string {
	v := s.Current(0)
	defer v.Unref()
	b := newBuilder(v)
	require.NoError(t, b.apply(e))
	next, _, err := b.build()
	require.NoError(t, err)
	return formatVersion(next)
}

// After a power failure during an Apply, recovery must find the tree from before or after that
// edit. Once Apply has returned, it must find the latter. The recovered Set must accept new edits.
func TestCrashAtEverySync(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(60)) {
		rng := rand.New(rand.NewPCG(seed, 3))
		mem := newDir(t)
		h := &scenario{fs: mem, opts: Options{MaxBytes: 1 + rng.Int64N(2000)}}
		points := 0
		mem.SetSyncHook(func(op, name string) {
			points++
			checkCrashed(t, mem.Crash(rng), h, fmt.Sprintf("seed %d point %d: %s %s", seed, points, op, name))
		})
		require.NoError(t, h.run(t))
		require.GreaterOrEqual(t, points, 30)
		mem.SetSyncHook(nil)
		checkCrashed(t, mem.Crash(rng), h, "at the end")
		checkCrashed(t, mem.CrashLoseUnsynced(), h, "at the end")
	}
}

func checkCrashed(t *testing.T, crashed *vfs.Mem, h *scenario, where string) {
	s, err := Recover(crashed, "db", Options{})
	if err != nil {
		// A crash during Create may leave no database. Create must then succeed.
		require.Empty(t, h.want, "%s: %v", where, err)
		s, err = Create(crashed, "db", Options{})
		require.NoError(t, err, where)
	}
	got := currentTree(s)
	if got != h.want {
		require.NotEmpty(t, h.next, "%s: got\n%s", where, got)
		require.Equal(t, h.next, got, where)
	}
	require.NoError(t, s.Apply(edit(t, "add L6 999:x#1..x#1")), where)
	want := currentTree(s)
	require.NoError(t, s.Close())
	require.Equal(t, want, currentTree(reopen(t, crashed.CrashLoseUnsynced())), where)
}

// An error in any file operation must be returned, and must leave a directory that recovers to the
// tree from before or after the failed edit.
func TestErrorAtEveryOperation(t *testing.T) {
	count := vfs.NewFault(newDir(t))
	calls := count.Add(vfs.Rule{})
	require.NoError(t, (&scenario{fs: count}).run(t))
	require.Greater(t, calls.Calls(), 40)
	for n := range calls.Calls() {
		for _, short := range []bool{false, true} {
			mem := newDir(t)
			fault := vfs.NewFault(mem)
			fault.Add(vfs.Rule{Skip: n, Err: vfs.ErrNoSpace, Short: short})
			h := &scenario{fs: fault}
			err := h.run(t)
			require.Zero(t, fault.Resyncs(), "call %d", n)
			if err == nil {
				continue // errors from closing a read-only file are ignored
			}
			require.ErrorIs(t, err, vfs.ErrNoSpace, "call %d", n)
			checkCrashed(t, mem.CrashKeepAll(), h, fmt.Sprintf("killed after an error at call %d", n))
			checkCrashed(t, mem.CrashLoseUnsynced(), h, fmt.Sprintf("power failure after an error at call %d", n))
		}
	}
}

// After a failed append or sync, the Set must start a new manifest.
func TestRotateAfterFailedApply(t *testing.T) {
	for name, rule := range map[string]vfs.Rule{
		"append":       {Ops: vfs.OpWrite, Path: "MANIFEST-*", Err: vfs.ErrNoSpace},
		"short append": {Ops: vfs.OpWrite, Path: "MANIFEST-*", Err: vfs.ErrNoSpace, Short: true},
		"sync":         {Ops: vfs.OpSync, Path: "MANIFEST-*", Err: vfs.ErrNoSpace},
	} {
		t.Run(name, func(t *testing.T) {
			mem := newDir(t)
			fault := vfs.NewFault(mem)
			var obsolete []uint64
			s := create(t, fault, Options{OnObsolete: func(tables, blobs []uint64) { obsolete = append(append(obsolete, tables...), blobs...) }})
			require.NoError(t, s.Apply(edit(t, "add L0 5:a#7..c#9")))
			first := s.ManifestNum()
			injected := fault.Add(rule)
			failed := edit(t, "add L0 6:a#17..c#19 blob=7", "blob 7 count=1", "add L0 8:a#27..c#29")
			require.ErrorIs(t, s.Apply(failed), vfs.ErrNoSpace)
			require.Equal(t, 1, injected.Hits())
			require.Equal(t, "L0  5:a#7..c#9\n", currentTree(s))

			// The failed edit may reappear after a crash, so its files must be kept.
			tables, blobs := live(s)
			require.Equal(t, []uint64{5, 6, 8}, tables)
			require.Equal(t, []uint64{7}, blobs)
			old, err := s.ObsoleteManifests()
			require.NoError(t, err)
			require.Empty(t, old)
			require.Empty(t, obsolete)

			again := edit(t, "add L1 9:x#1..y#1")
			again.Added = append(again.Added, failed.Added[1])
			require.NoError(t, s.Apply(again))
			require.Equal(t, []uint64{6, 7}, obsolete, "table 8 was added again and must not be obsolete")
			require.NotEqual(t, first, s.ManifestNum())
			old, err = s.ObsoleteManifests()
			require.NoError(t, err)
			require.Equal(t, []uint64{first}, old)
			tables, blobs = live(s)
			require.Equal(t, []uint64{5, 8, 9}, tables)
			require.Empty(t, blobs)
			require.Equal(t, currentTree(s), currentTree(reopen(t, mem)))
			require.Zero(t, fault.Resyncs())
		})
	}
}

func live(s *Set) (tables, blobs []uint64) {
	s.Live(func(t, b []uint64) { tables, blobs = t, b })
	return tables, blobs
}

// While a new manifest cannot be written, every Apply must fail, keep the old state and leave no
// partial files.
func TestRotationFailure(t *testing.T) {
	mem := newDir(t)
	s := create(t, mem, Options{})
	require.NoError(t, s.Apply(edit(t, "add L0 5:a#7..c#9")))
	require.NoError(t, s.Close())
	before := listing(t, mem)
	fault := vfs.NewFault(mem)
	s = reopen(t, fault)
	full := fault.Add(vfs.Rule{Ops: vfs.OpWrite, Forever: true, Err: vfs.ErrNoSpace})
	for range 3 {
		require.ErrorIs(t, s.Apply(edit(t, "del L0 5")), vfs.ErrNoSpace)
		require.Equal(t, before, listing(t, mem))
		require.Equal(t, "L0  5:a#7..c#9\n", currentTree(s))
	}
	full.Remove()
	require.NoError(t, s.Apply(edit(t, "del L0 5")))
	require.Equal(t, "empty\n", currentTree(reopen(t, mem)))
}

// If CURRENT may point to either the old or the new manifest, both must be kept.
func TestCurrentInDoubt(t *testing.T) {
	mem := newDir(t)
	s := create(t, mem, Options{})
	require.NoError(t, s.Close())
	fault := vfs.NewFault(mem)
	s = reopen(t, fault)
	fault.Add(vfs.Rule{Ops: vfs.OpSyncDir, Skip: 1, Err: vfs.ErrNoSpace}) // the sync after CURRENT is renamed
	require.ErrorIs(t, s.Apply(edit(t, "add L0 5:a#7..c#9")), vfs.ErrNoSpace)
	require.True(t, s.InDoubt())
	require.Equal(t, "empty\n", currentTree(s))
	require.Equal(t, "L0  5:a#7..c#9\n", currentTree(reopen(t, mem)), "the rename of CURRENT is visible")
	require.Equal(t, "empty\n", currentTree(reopen(t, mem.CrashLoseUnsynced())), "a power failure can undo the rename of CURRENT")
	old, err := s.ObsoleteManifests()
	require.NoError(t, err)
	require.Empty(t, old)

	require.NoError(t, s.Apply(&Edit{}))
	require.False(t, s.InDoubt())
	require.Equal(t, "empty\n", currentTree(reopen(t, mem)))
	old, err = s.ObsoleteManifests()
	require.NoError(t, err)
	require.Len(t, old, 2)
	for _, num := range old {
		require.NoError(t, mem.Remove(filename.Path("db", filename.Manifest, num)))
	}
	require.Equal(t, "empty\n", currentTree(reopen(t, mem)))

	// A closed Set must report no obsolete manifests, because they may belong to another Set.
	require.NoError(t, s.Close())
	next := reopen(t, mem)
	require.NoError(t, next.Apply(&Edit{}))
	old, err = s.ObsoleteManifests()
	require.NoError(t, err)
	require.Empty(t, old)
	require.NoError(t, next.Close())
}
