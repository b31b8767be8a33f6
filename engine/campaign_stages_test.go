package engine_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// stage is a part of the fault campaign's workload, under one configuration.
type stage struct {
	name     string
	start    startingPoint
	readOnly bool
	offline  bool // the script runs on the closed database, and checks its own results
	// buffered selects the second configuration, which has buffered I/O, no compression, tiered
	// compaction, a table cache that is too small, and a finite disk, on which the engine keeps a
	// reserve. Its starting points also have column families with merge operands.
	buffered bool
	script   func(tr *trial) // runs between Open and Close, unless offline is set
}

// startingPoint is a directory, and the contents of its database after each write so far.
type startingPoint struct {
	files   *vfs.Mem // nil if there is no database yet
	history []keyValues
	crashed bool
}

func (s *stage) String() string {
	if s.buffered {
		return s.name + ", buffered"
	}
	return s.name
}

func (s *stage) options(fsys vfs.FS) *engine.Options {
	o := small(fsys)
	o.FastRetries()
	o.VerifyRate = -1
	if s.buffered {
		o.Compression, o.Compaction, o.MaxOpenFiles = engine.NoCompression, engine.Tiered, 2
		o.LimitReaders()
	}
	return o
}

// campaignStages prepares the starting points and returns all stages.
func campaignStages(t *testing.T) (all []*stage) {
	for _, buffered := range []bool{false, true} {
		empty := startingPoint{history: []keyValues{{}}}
		closed, crashed, flushed := prepareStartingPoints(t, &stage{start: empty, buffered: buffered})
		for _, s := range []*stage{
			{name: "create", start: empty, script: (*trial).writeEveryWay},
			{name: "reopen", start: closed, script: func(tr *trial) { tr.put("k05", 20, unsynced) }},
			{name: "recover", start: crashed, script: (*trial).afterRecovery},
			{name: "read", start: closed, readOnly: true, script: (*trial).readEveryWay},
			{name: "flush", start: empty, script: (*trial).flushAndRecycle},
			{name: "families", start: empty, script: (*trial).changeFamilies},
			{name: "compact", start: flushed, script: (*trial).compact},
			{name: "ingest", start: flushed, script: (*trial).ingest},
			{name: "copy", start: flushed, script: (*trial).copy},
			{name: "verify", start: flushed, script: (*trial).verify},
			{name: "backup", start: flushed, script: (*trial).backUp},
			{name: "check", start: closed, offline: true, script: (*trial).check},
			{name: "restore", start: withBackup(t, flushed), offline: true, script: (*trial).restore},
			{name: "repair", start: withDamage(t, closed), offline: true, script: (*trial).repair},
		} {
			s.buffered = buffered
			all = append(all, s)
		}
	}
	return all
}

// prepareStartingPoints builds a database with tables on two levels, blob files with holes and two
// WAL segments. It returns it closed, crashed with a torn tail, and closed before the last writes.
func prepareStartingPoints(t *testing.T, st *stage) (closed, crashed, flushed startingPoint) {
	tr := newTrial(t, faultSite{stage: st}, 0)
	save := func() startingPoint { return startingPoint{files: tr.mem.CrashKeepAll(), history: tr.history} }
	tr.open()
	if st.buffered {
		tr.toggle("lists")
		tr.toggle("reverse")
	}
	tr.writeFamilies(engine.SyncNone)
	for i := range 4 {
		tr.put(fmt.Sprint("large", i), 17_000, unsynced)
	}
	tr.flush()
	for i := range 40 {
		tr.put(fmt.Sprintf("k%02d", i), 250, unsynced)
	}
	tr.put("large0", 10, unsynced)
	tr.ok("Compact", tr.db.Compact(nil, nil))
	tr.put("k01", 400, unsynced)
	tr.put("large1", 0, unsynced)
	tr.deleteRange("k10", "k15")
	tr.writeFamilies(engine.SyncNone)
	tr.flush()
	tr.ok("WaitIdle", tr.db.WaitIdle(t.Context()))
	tr.ok("Close", tr.db.Close())
	flushed = save()

	tr.open()
	tr.ok("WaitIdle", tr.db.WaitIdle(t.Context())) // for the deletion of the old WAL
	tr.put("filler", 66_000, nil)                  // fills a memtable and its WAL segment
	tr.put("k02", 30, nil)
	tr.writeFamilies(engine.SyncPerWrite)
	tr.write("Delete", true, func(kv keyValues) { delete(kv, "filler") }, func() error { return tr.db.Delete([]byte("filler"), nil) })
	tr.put("k03", 400, nil)
	crashed = save()
	crashed.crashed = true
	tr.put("k04", 30, nil)
	torn := save().files
	tr.put("k06", 3000, unsynced)
	tr.ok("Close", tr.db.Close())

	// Tear the write of k04, and leave its padding record intact.
	logs := filesLike(t, torn, "db", "*.log")
	require.Len(t, logs, 2)
	at := recordOffsets(t, torn, logs[1])
	fileDamage{logs[1], at[len(at)-2] + 20, 1}.apply(t, torn)
	crashed.files = torn
	return save(), crashed, flushed
}

// withBackup returns p with a backup of its database in the directory "backups".
func withBackup(t *testing.T, p startingPoint) startingPoint {
	p.files = p.files.CrashKeepAll()
	_, err := engine.Backup(t.Context(), "db", "backups", small(p.files))
	require.NoError(t, err)
	return p
}

// withDamage returns p without its manifest, and with a damaged block in its oldest table.
func withDamage(t *testing.T, p startingPoint) startingPoint {
	p.files = p.files.CrashKeepAll()
	fileDamage{filesLike(t, p.files, "db", "MANIFEST-*")[0], -1, 0}.apply(t, p.files)
	fileDamage{filesLike(t, p.files, "db", "*.sst")[0], 10, 1}.apply(t, p.files)
	return p
}

var unsynced = &engine.WriteOptions{Sync: engine.SyncNone}

// value returns a value that no earlier write has used. A quarter of it is random.
func (tr *trial) value(size int) string {
	b := make([]byte, size)
	_, _ = rand.NewChaCha8([32]byte{byte(len(tr.history)), byte(len(tr.inDoubt))}).Read(b[:(size+3)/4]) // never fails
	return string(b)
}

func (tr *trial) put(key string, size int, opts *engine.WriteOptions) {
	v := tr.value(size)
	tr.write("Put", opts == nil, func(kv keyValues) { kv[key] = v }, func() error { return tr.db.Put([]byte(key), []byte(v), opts) })
}

func deleteKeys(kv keyValues, lo, hi string) {
	maps.DeleteFunc(kv, func(k, _ string) bool { return lo <= k && k < hi })
}

func (tr *trial) deleteRange(lo, hi string) {
	tr.write("DeleteRange", false, func(kv keyValues) { deleteKeys(kv, lo, hi) }, func() error {
		return tr.db.DeleteRange([]byte(lo), []byte(hi), unsynced)
	})
}

func (tr *trial) flush() { tr.synced("Flush", tr.db.Flush()) }

// swap replaces the value of key, which makes the write path read it.
func (tr *trial) swap(key string) {
	var old []byte
	if v, ok := tr.want()[key]; ok {
		old = []byte(v)
	}
	tr.write("CompareAndSwap", true, func(kv keyValues) { kv[key] = "swapped" }, func() error {
		swapped, err := tr.db.CompareAndSwap([]byte(key), old, []byte("swapped"), nil)
		require.Equal(tr.t, err == nil, swapped, tr.name)
		return err
	})
}

func (tr *trial) writeEveryWay() {
	tr.put("a", 10, nil)
	tr.put("b", 400, unsynced)
	tr.put("c", 10, &engine.WriteOptions{Sync: engine.SyncPerSecond, TTL: time.Hour})
	tr.synced("Sync", tr.db.Sync())
	b := tr.db.NewBatch()
	b.Delete([]byte("a"))
	b.Put([]byte("d"), []byte("1"))
	b.PutTTL([]byte("e"), []byte("2"), time.Hour)
	tr.write("Apply", true, func(kv keyValues) {
		delete(kv, "a")
		kv["d"], kv["e"] = "1", "2"
	}, func() error { return tr.db.Apply(b, nil) })
	tr.swap("b")
	tr.deleteRange("d", "e")
	tr.put("f", 5000, unsynced)
}

// afterRecovery checks that the torn WAL segment was kept, unless a flip has changed its damage.
func (tr *trial) afterRecovery() {
	if !tr.injected() || tr.site.kind.err != nil {
		require.NotEmpty(tr.t, filesLike(tr.t, tr.mem.CrashLoseUnsynced(), "db/lost", "*.log"), tr.name)
	}
	tr.put("k05", 20, nil)
	tr.writeFamilies(engine.SyncNone)
}

// flushAndRecycle flushes twice, so that the third WAL segment reuses the file of the first.
func (tr *trial) flushAndRecycle() {
	tr.put("a", 5000, nil)
	tr.put("b", 10, unsynced)
	tr.flush()
	tr.put("a", 10, nil)
	tr.flush()
	tr.put("c", 10, nil)
}

func (tr *trial) compact() {
	tr.swap("k20")
	snapshot, then := tr.db.NewSnapshot(), tr.want()
	tr.put("large2", 10, unsynced)
	tr.deleteRange("k30", "k35")
	tr.writeFamilies(engine.SyncNone)
	tr.synced("Compact", tr.db.Compact(nil, nil))
	tr.scan(snapshot.NewIterator(nil), then, true)
	require.NoError(tr.t, snapshot.Close(), tr.name)
	tr.synced("Compact", tr.db.Compact([]byte("large"), nil))
	tr.ok("WaitIdle", tr.db.WaitIdle(tr.t.Context()))
}

func (tr *trial) ingest() {
	tr.put("k21", 10, unsynced)
	tr.ingestTable("x")  // overlaps nothing
	tr.ingestTable("k2") // overlaps the memtable, so Ingest has to flush
	tr.put("k22", 10, unsynced)
}

// ingestTable sets the key prefix+"0" and deletes the next two.
func (tr *trial) ingestTable(prefix string) {
	name, key, lo, hi := prefix+".sst", prefix+"0", prefix+"1", prefix+"3"
	w, err := engine.NewTableWriter(name, tr.options(tr.fault))
	if !tr.ok("NewTableWriter", err) {
		return
	}
	defer w.Abort()
	if !tr.ok("TableWriter", errors.Join(w.Put([]byte(key), []byte("new")), w.DeleteRange([]byte(lo), []byte(hi)), w.Close())) {
		return
	}
	tr.write("Ingest", true, func(kv keyValues) {
		kv[key] = "new"
		deleteKeys(kv, lo, hi)
	}, func() error { return tr.db.Ingest(name) })
}

func (tr *trial) copy() {
	tr.put("k07", 10, unsynced)
	tr.writeFamilies(engine.SyncNone)
	if tr.site.stage.buffered { // make Checkpoint copy the files
		tr.fault.Add(vfs.Rule{Ops: vfs.OpLink, Forever: true, Err: errors.ErrUnsupported})
	}
	if tr.synced("Checkpoint", tr.db.Checkpoint("checkpoint")) {
		tr.copies["checkpoint"] = tr.want()
	}
}

func (tr *trial) verify() {
	tr.put("k08", 10, nil)
	tr.ok("Verify", tr.db.Verify(tr.t.Context()))
}

func (tr *trial) backUp() {
	tr.put("k09", 10, unsynced)
	if _, err := tr.db.Backup(tr.t.Context(), "backups"); tr.synced("Backup", err) {
		tr.checkRestore(tr.mem.CrashLoseUnsynced())
	}
}

// checkRestore restores the newest backup in files, and checks that it is current.
func (tr *trial) checkRestore(files *vfs.Mem) {
	if _, err := engine.Restore(tr.t.Context(), "backups", 0, "restored", tr.options(files)); err == nil {
		tr.checkCopy(files, "restored", tr.want())
	} else if !tr.damaged() || !errors.Is(err, engine.ErrCorruption) {
		tr.t.Fatalf("%s: cannot restore a successful backup: %v", tr.name, err)
	}
}

func (tr *trial) restore() {
	ctx, opts := tr.t.Context(), tr.options(tr.fault)
	tr.ok("VerifyBackup", engine.VerifyBackup(ctx, "backups", 0, opts))
	_, err := engine.Restore(ctx, "backups", 0, "restored", opts)
	_, missing := tr.mem.Stat("restored/CURRENT")
	switch {
	case tr.ok("Restore", err):
		tr.checkCopy(tr.mem.CrashLoseUnsynced(), "restored", tr.want())
	case missing == nil: // a failed restore leaves either the whole database or none
		tr.checkCopy(tr.mem, "restored", tr.want())
	default:
		tr.checkRestore(tr.mem)
	}
}

// repair checks that only keys in the reported ranges are wrong, even if it takes two attempts.
func (tr *trial) repair() {
	report, err := engine.Repair("db", tr.options(tr.fault))
	if !tr.ok("Repair", err) {
		tr.healed = true
		if report, err = engine.Repair("db", tr.options(tr.mem)); !tr.ok("the second Repair", err) {
			return
		}
	}
	tr.healed = true
	db, err := engine.OpenReadOnly("db", tr.options(tr.mem.CrashLoseUnsynced()))
	if !tr.ok("Open after Repair", err) {
		return
	}
	defer db.Close()
	got, err := scanContents(db)
	if tr.damaged() && tr.site.file == "options" && errors.Is(err, engine.ErrUnsupported) {
		return // the damage has hit a merge operator; see TestDamagedOptionsFile
	}
	want := maps.Clone(tr.want())
	for _, kv := range []keyValues{got, want} {
		maps.DeleteFunc(kv, func(k, _ string) bool { return inLostRange(report.Ranges, k) })
	}
	if tr.ok("a scan after Repair", err) && !maps.Equal(want, got) {
		tr.t.Fatalf("%s: keys outside the reported ranges have changed: %s", tr.name, difference(want, got))
	}
	require.True(tr.t, len(want) > 0 || tr.injected(), "%s: the ranges cover everything", tr.name)
}

func (tr *trial) check() {
	report, err := engine.CheckWith(tr.t.Context(), "db", tr.options(tr.fault), nil)
	if tr.ok("CheckWith", err) {
		for _, problem := range report.Problems {
			tr.ok("CheckWith", problem)
		}
	}
}

func (tr *trial) readEveryWay() {
	db, want := tr.db, tr.want()
	// Each call has keys of its own, so that it does not find their blocks in the cache.
	expect := func(call, key string, err error, right func(value string) bool) {
		value, exists := want[key]
		if notFound := errors.Is(err, engine.ErrNotFound); (notFound && exists) || (!notFound && tr.ok(call, err) && !(exists && right(value))) {
			tr.t.Fatalf("%s: %s of %s has a wrong result (error: %v)", tr.name, call, key, err)
		}
	}
	for _, key := range []string{"k00", "k01", "k12", "absent"} {
		got, err := db.Get([]byte(key))
		expect("Get", key, err, func(v string) bool { return v == string(got) })
	}
	var viewed string
	err := db.View([]byte("large2"), func(v []byte) error {
		viewed = string(v)
		return nil
	})
	expect("View", "large2", err, func(v string) bool { return v == viewed })
	size, err := db.ValueSize([]byte("large3"))
	expect("ValueSize", "large3", err, func(v string) bool { return len(v) == size })
	has, err := db.Has([]byte("k20"))
	expect("Has", "k20", err, func(string) bool { return has })
	expiry, err := db.Expiry([]byte("k39"))
	expect("Expiry", "k39", err, func(string) bool { return expiry.IsZero() })
	x, err := db.Explain([]byte("large3"))
	expect("Explain", "large3", err, func(v string) bool { return x.Found && x.Size == len(v) })
	values, err := db.MultiGet([][]byte{[]byte("k30"), []byte("k11")})
	expect("MultiGet", "k30", err, func(v string) bool { return v == string(values[0]) && values[1] == nil })
	tr.scan(db.NewIterator(nil), want, tr.site.stage.buffered)
	tr.scan(db.NewIterator(nil), want, !tr.site.stage.buffered)
	tr.checkFamilies()
}
