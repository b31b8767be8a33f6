package engine_test

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"runtime/debug"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// keyValues is the contents of a database. The model never changes one that it has shared.
type keyValues = map[string]string

// trial is one run of a stage, with at most one fault. It holds the model of the database.
type trial struct {
	t    *testing.T
	name string
	rng  *rand.Rand
	site faultSite // kind is nil if there is no fault

	mem      *vfs.Mem
	fault    *vfs.Fault
	injected func() bool // reports whether the fault has occurred
	healed   bool        // the fault has been removed, so only lasting damage may cause errors
	outcome  string      // how the fault was first reported

	db     *engine.DB
	copies map[string]keyValues // the directories of finished checkpoints

	mu      sync.Mutex  // guards the fields below against the hook that cuts the power
	history []keyValues // the contents after each acknowledged write
	durable int         // index of the oldest entry in history that a crash may leave
	inDoubt []keyValues // the results of writes that are running, or failed since the last success
}

func newTrial(t *testing.T, site faultSite, number int) *trial {
	start := site.stage.start
	tr := &trial{
		t: t, name: fmt.Sprint(site.stage), rng: rand.New(rand.NewPCG(uint64(number), 1)), site: site,
		mem: vfs.NewMem(), injected: func() bool { return false }, copies: map[string]keyValues{},
		history: slices.Clone(start.history), durable: len(start.history) - 1,
	}
	if start.files != nil {
		tr.mem = start.files.CrashKeepAll()
	} else if site.stage.buffered {
		tr.mem.SetDirect(0)
		tr.mem.SetCapacity(8 << 20)
	}
	tr.fault = vfs.NewFault(tr.mem)
	return tr
}

// rehearse runs a stage without a fault and returns its file operations. It also checks the result
// of a power failure at each sync, and returns the number of those.
func rehearse(t *testing.T, st *stage) (calls []faultSite, powerFailures int) {
	tr := newTrial(t, faultSite{stage: st}, 0)
	seen := map[faultSite]int{}
	tr.fault.Add(vfs.Rule{Match: func(op vfs.Op, name string) bool {
		call := faultSite{stage: st, op: op, file: fileType(name)}
		seen[call]++
		call.skip = seen[call] - 1
		calls = append(calls, call)
		return false
	}})
	var hook sync.Mutex // guards crashes and rng
	var crashes []crashedState
	rng := rand.New(rand.NewPCG(0, 2))
	tr.mem.SetSyncHook(func(op, _ string) {
		if st.offline {
			return
		}
		hook.Lock()
		defer hook.Unlock()
		// Open changes the most directory entries, and their order matters.
		for i := 0; op == "syncdir" && (st.name == "reopen" || !testing.Short()); i++ {
			c := tr.appendCrash(nil, func(m *vfs.Mem) *vfs.Mem { return m.CrashLoseOne(i) })[0]
			if c.files == nil {
				break
			}
			crashes = append(crashes, c)
		}
		if op == "synced" {
			crashes = tr.appendCrash(crashes, (*vfs.Mem).CrashLoseUnsynced)
		} else if !testing.Short() {
			crashes = tr.appendCrash(crashes, func(m *vfs.Mem) *vfs.Mem { return m.Crash(rng) })
		}
	})
	tr.run()
	for _, c := range crashes {
		tr.checkCrash(c)
	}
	// Background work makes the order of the calls vary.
	slices.SortStableFunc(calls, func(a, b faultSite) int { return cmp.Or(cmp.Compare(a.op, b.op), cmp.Compare(a.file, b.file)) })
	return calls, len(crashes)
}

// runTrial runs a stage with the fault at site. It returns how the fault was reported, or the empty
// string if it did not occur.
func runTrial(t *testing.T, site faultSite, number int) (outcome string) {
	tr := newTrial(t, site, number)
	tr.name = fmt.Sprintf("trial %d (%v)", number, site)
	tr.arm()
	if site.op == 0 && site.stage.start.crashed {
		// The damage may cost the writes of the last sync, so the script would have no known start.
		tr.checkCrash(crashedState{files: tr.mem, allowed: tr.history[tr.durable:]})
	} else {
		tr.run()
	}
	if tr.outcome == "" && tr.injected() {
		return "no effect"
	}
	return tr.outcome
}

// arm sets up the trial's fault.
func (tr *trial) arm() {
	site, kind := tr.site, tr.site.kind
	if site.op == 0 {
		before := contentsOf(tr.t, tr.mem, site.name)
		after := slices.Clone(before)
		flipBit(tr.rng, after)
		for i := range after {
			if after[i] != before[i] {
				fileDamage{site.name, int64(i), after[i] ^ before[i]}.apply(tr.t, tr.mem)
				tr.injected = func() bool { return true }
			}
		}
		return
	}
	calls, left := 0, 2+tr.rng.IntN(4) // guarded by the Fault's mutex
	rule := vfs.Rule{Ops: kind.ops, Err: kind.err, Short: kind.short, Forever: kind.lasting, Match: func(op vfs.Op, name string) bool {
		if op == site.op && fileType(name) == site.file {
			calls++
		}
		if calls > site.skip && kind.burst {
			left--
		}
		return calls > site.skip && left >= 0
	}}
	if kind.err == nil {
		rng := rand.New(rand.NewPCG(tr.rng.Uint64(), 3))
		rule.Corrupt = func(p []byte) { flipBit(rng, p) }
	}
	injection := tr.fault.Add(rule)
	tr.injected = func() bool { return injection.Hits() > 0 }
}

// damaged reports whether the fault has changed the contents of a file.
func (tr *trial) damaged() bool { return tr.injected() && tr.site.kind.damages() }

// ok reports whether err is nil. Any other error must be the one that the trial's fault calls for.
func (tr *trial) ok(call string, err error) bool {
	if err == nil {
		return true
	}
	if !tr.injected() || (tr.healed && !tr.damaged()) {
		tr.t.Fatalf("%s: %s failed without a fault: %v", tr.name, call, err)
	}
	want, outcome := tr.site.kind.err, "injected error"
	switch want {
	case vfs.ErrNoSpace:
		outcome = "ErrNoSpace"
	case nil, io.EOF:
		want, outcome = engine.ErrCorruption, "ErrCorruption"
	}
	if !errors.Is(err, want) || (want != engine.ErrCorruption && errors.Is(err, engine.ErrCorruption)) {
		tr.t.Fatalf("%s: %s returned %q, want %s", tr.name, call, err, outcome)
	}
	tr.report(outcome)
	return false
}

func (tr *trial) report(outcome string) {
	if tr.outcome == "" {
		tr.outcome = outcome
	}
}

// want returns the current contents of the database.
func (tr *trial) want() keyValues { return tr.history[len(tr.history)-1] }

// write runs a call that changes the database as change does. If synced is true, success makes all
// writes durable.
func (tr *trial) write(call string, synced bool, change func(keyValues), do func() error) {
	next := maps.Clone(tr.want())
	change(next)
	tr.mu.Lock()
	tr.inDoubt = append(tr.inDoubt, next)
	tr.mu.Unlock()
	if !tr.ok(call, do()) {
		return
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.history, tr.inDoubt = append(tr.history, next), nil
	if synced {
		tr.durable = len(tr.history) - 1
	}
}

// synced is like ok, for a call whose success makes all acknowledged writes durable.
func (tr *trial) synced(call string, err error) bool {
	if !tr.ok(call, err) {
		return false
	}
	tr.mu.Lock()
	defer tr.mu.Unlock()
	tr.durable = len(tr.history) - 1
	return true
}

// run opens the database, runs the stage's script, and checks the directory after a crash and after
// Close.
func (tr *trial) run() {
	hang := time.AfterFunc(5*time.Minute, func() {
		debug.SetTraceback("all")
		panic(tr.name + " hangs")
	})
	defer hang.Stop()
	defer func() {
		require.Zero(tr.t, tr.fault.Resyncs(), "%s: a file was synced again after its sync had failed", tr.name)
	}()
	if tr.site.stage.offline {
		tr.site.stage.script(tr)
		return
	}
	if !tr.open() {
		tr.checkCrash(tr.appendCrash(nil, (*vfs.Mem).CrashKeepAll)[0])
		return
	}
	defer tr.db.Close() // after a failure of the test
	tr.site.stage.script(tr)
	// Half of the time, a lasting fault is still there during Close.
	if tr.injected() && (!tr.site.kind.lasting || tr.rng.IntN(2) == 0) {
		tr.heal()
	}
	crash := func(m *vfs.Mem) *vfs.Mem { return m.Crash(tr.rng) }
	beforeClose := tr.injected()
	crashes := tr.appendCrash(nil, crash)
	clean := tr.ok("Close", tr.db.Close())
	tr.healed = true
	if beforeClose {
		tr.checkCrash(crashes[0])
	}
	if clean {
		tr.checkClosed(tr.mem.CrashLoseUnsynced(), !beforeClose)
	} else {
		tr.checkCrash(tr.appendCrash(nil, crash)[0])
	}
}

// open opens the database. If the fault prevents that, it removes the fault and tries again.
func (tr *trial) open() bool {
	open := engine.Open
	if tr.site.stage.readOnly {
		open = engine.OpenReadOnly
	}
	var err error
	if tr.db, err = open("db", tr.options(tr.fault)); !tr.ok("Open", err) {
		tr.fault.Clear()
		tr.healed = true
		tr.db, err = open("db", tr.options(tr.fault))
	}
	return tr.ok("the second Open", err)
}

func (tr *trial) options(fsys vfs.FS) *engine.Options { return tr.site.stage.options(fsys) }

// heal removes the fault. The database must then recover by itself, without being reopened.
func (tr *trial) heal() {
	tr.fault.Clear()
	if !tr.site.stage.readOnly {
		// The watchdog in run ends a wait that is too long.
		retry := func(call string, do func() error) (err error) {
			for err = do(); !tr.ok(call, err) && !errors.Is(err, engine.ErrCorruption); err = do() {
				time.Sleep(100 * time.Microsecond)
			}
			return err
		}
		tr.write("Put", false, func(kv keyValues) { kv["healed"] = "yes" }, func() error {
			return retry("Put", func() error { return tr.db.Put([]byte("healed"), []byte("yes"), unsynced) })
		})
		err := retry("WaitIdle", func() error { return tr.db.WaitIdle(tr.t.Context()) })
		if err == nil && tr.site.op != vfs.OpRemove && !tr.site.kind.burst { // removals are not retried
			requireOnlyTreeFiles(tr.t, tr.mem, tr.db, tr.name)
		}
	}
	// A blob file's header has no checksum and is read once. A flip in that read makes the file's
	// values fail with ErrCorruption until the database is reopened.
	tr.healed = tr.healed || tr.site.kind.err != nil || tr.site.file != "blob"
	tr.scan(tr.db.NewIterator(nil), tr.want(), false)
	tr.checkFamilies()
}

// crashedState is a directory after a crash, with the contents that it may have.
type crashedState struct {
	files   *vfs.Mem
	allowed []keyValues
}

// appendCrash appends the result of a crash at this moment to list.
func (tr *trial) appendCrash(list []crashedState, crash func(*vfs.Mem) *vfs.Mem) []crashedState {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	return append(list, crashedState{crash(tr.mem), slices.Concat(tr.history[tr.durable:], tr.inDoubt)})
}

// checkCrash recovers from a crash. Only damage may cost a durable write, and only if the loss is
// reported as an error or as a dropped tail.
func (tr *trial) checkCrash(c crashedState) {
	tr.healed = true
	db, err := engine.Open("db", tr.options(c.files))
	if !tr.ok("Open after a crash", err) {
		return
	}
	defer db.Close()
	got, err := scanContents(db)
	equal := func(kv keyValues) bool { return maps.Equal(kv, got) }
	switch {
	case !tr.ok("a scan after a crash", err) || slices.ContainsFunc(c.allowed, equal):
	case tr.damaged() && len(db.Metrics().DroppedTails) > 0 && slices.ContainsFunc(tr.history, equal):
		tr.report("dropped tail")
	default:
		tr.t.Fatalf("%s: after a crash, the contents are none of the %d allowed ones: %s", tr.name, len(c.allowed), difference(c.allowed[0], got))
	}
}

// checkClosed checks the files that a successful Close has made durable. If probe is true, it also
// checks that the close was recorded, by cutting off the end of the WAL or the manifest.
func (tr *trial) checkClosed(files *vfs.Mem, probe bool) {
	tr.copies["db"] = tr.want()
	for dir, want := range tr.copies {
		tr.checkCopy(files, dir, want)
	}
	if probe && !tr.damaged() {
		names := filesLike(tr.t, files, "db", []string{"*.log", "MANIFEST-*"}[tr.rng.IntN(2)])
		last := names[len(names)-1]
		fileDamage{last, int64(len(contentsOf(tr.t, files, last))) - 1, 0}.apply(tr.t, files)
		db, err := engine.OpenReadOnly("db", tr.options(files))
		if err == nil {
			db.Close()
		}
		require.ErrorIs(tr.t, err, engine.ErrCorruption, "%s: Close succeeded, but was not recorded", tr.name)
	}
}

// checkCopy checks the closed database in dir of files, which the fault does not reach.
func (tr *trial) checkCopy(files *vfs.Mem, dir string, want keyValues) {
	// A checkpoint that copies a file keeps a bit that was flipped in the read.
	if tr.damaged() || (dir == "checkpoint" && tr.injected() && tr.site.kind.err == nil) {
		if requireIntactOrCorrupt(tr.t, tr.options(files.CrashKeepAll()), dir, want, tr.name) {
			tr.report("ErrCorruption")
		}
		return
	}
	db, err := engine.OpenReadOnly(dir, tr.options(files))
	require.NoError(tr.t, err, tr.name)
	defer db.Close()
	got, err := scanContents(db)
	require.NoError(tr.t, err, tr.name)
	require.Empty(tr.t, difference(want, got), "%s: %s", tr.name, dir)
	require.Empty(tr.t, db.Metrics().DroppedTails, tr.name)
}

// scan reads all of it, an iterator of the default family, and closes it. Even if the scan fails,
// the entries before the error must be right.
func (tr *trial) scan(it *engine.Iterator, want keyValues, backward bool) {
	defer it.Close()
	keys := slices.Sorted(maps.Keys(keysOfFamily(want, engine.DefaultFamily)))
	first, next := it.First, it.Next
	if backward {
		first, next = it.Last, it.Prev
		slices.Reverse(keys)
	}
	for ok := first(); ok; ok = next() {
		value := it.Value()
		if it.Err() != nil {
			break
		}
		if len(keys) == 0 || string(it.Key()) != keys[0] || string(value) != want[keys[0]] {
			tr.t.Fatalf("%s: a scan returned %q = %.20q, but the remaining keys are %q", tr.name, it.Key(), value, keys)
		}
		keys = keys[1:]
	}
	if tr.ok("a scan", it.Err()) && len(keys) > 0 {
		tr.t.Fatalf("%s: a scan ended without an error before the keys %q", tr.name, keys)
	}
}

// difference describes how got differs from want.
func difference(want, got keyValues) (s string) {
	all := maps.Clone(got)
	maps.Copy(all, want)
	for _, k := range slices.Sorted(maps.Keys(all)) {
		w, wanted := want[k]
		if g, found := got[k]; g != w || found != wanted {
			s += fmt.Sprintf("\n%s is %.12q (found: %v), want %.12q (%v)", k, g, found, w, wanted)
		}
	}
	return s
}
