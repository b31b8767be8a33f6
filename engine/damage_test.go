package engine_test

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"path"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/wal"
)

// contentsOf returns the bytes of a file.
func contentsOf(t testing.TB, fsys vfs.FS, name string) []byte {
	t.Helper()
	f, err := fsys.Open(name, vfs.Buffered)
	require.NoError(t, err)
	defer f.Close()
	size, err := f.Size()
	require.NoError(t, err)
	b := make([]byte, size)
	require.NoError(t, vfs.ReadFullAt(f, b, 0))
	return b
}

// fileDamage is one change to a file at rest.
type fileDamage struct {
	file string
	at   int64 // offset of the flip, or the new length; negative deletes the file
	mask byte  // bits to flip; 0 truncates
}

func (d fileDamage) String() string {
	switch {
	case d.at < 0:
		return "delete " + d.file
	case d.mask == 0:
		return fmt.Sprintf("truncate %s to %d", d.file, d.at)
	}
	return fmt.Sprintf("flip %#02x in %s at %d", d.mask, d.file, d.at)
}

// apply makes the change durably.
func (d fileDamage) apply(t testing.TB, fsys vfs.FS) {
	t.Helper()
	if d.at < 0 {
		require.NoError(t, errors.Join(fsys.Remove(d.file), fsys.SyncDir(path.Dir(d.file))))
		return
	}
	f, err := fsys.OpenReadWrite(d.file, vfs.Buffered)
	require.NoError(t, err)
	if d.mask == 0 {
		err = f.Truncate(d.at)
	} else {
		var b [1]byte
		require.NoError(t, vfs.ReadFullAt(f, b[:], d.at))
		_, err = f.WriteAt([]byte{b[0] ^ d.mask}, d.at)
	}
	require.NoError(t, errors.Join(err, f.Sync(), f.Close()))
}

// filesLike returns the paths of the files in dir that match pattern.
func filesLike(t testing.TB, fsys vfs.FS, dir, pattern string) (paths []string) {
	t.Helper()
	names, err := fsys.List(dir)
	require.NoError(t, err)
	for _, n := range names {
		if ok, _ := path.Match(pattern, n); ok {
			paths = append(paths, dir+"/"+n)
		}
	}
	return paths
}

// recordOffsets returns the offsets of the records of a manifest or WAL segment, and nil for any
// other file.
func recordOffsets(t testing.TB, fsys vfs.FS, name string) (offsets []int64) {
	switch kind, num, _ := filename.Parse(path.Base(name)); kind {
	case filename.Manifest:
		require.NoError(t, manifest.Read(fsys, name, func(_ *manifest.Edit, at int64) error {
			offsets = append(offsets, at)
			return nil
		}))
	case filename.Log:
		r, err := wal.OpenReader(fsys, name, num)
		require.NoError(t, err)
		defer r.Close()
		for _, at, err := r.Next(); err == nil; _, at, err = r.Next() {
			offsets = append(offsets, at)
		}
	}
	return offsets
}

// structuralDamage lists the changes to a file that a checksum alone does not detect, or that can
// be mistaken for something else. Random flips are left to TestFaultCampaign.
func structuralDamage(t testing.TB, fsys vfs.FS, name string) []fileDamage {
	size := int64(len(contentsOf(t, fsys, name)))
	all := []fileDamage{{name, -1, 0}, {name, 0, 0}, {name, size / 2, 0}, {name, size - 1, 0}, {name, size - 1, 1}}
	flipBits := func(from, to int64, masks ...byte) {
		for at := from; at < to; at++ {
			for _, mask := range masks {
				all = append(all, fileDamage{name, at, mask})
			}
		}
	}
	for _, at := range recordOffsets(t, fsys, name) {
		all = append(all, fileDamage{name, at, 0})
		flipBits(at+5, at+8, 0x01) // length, type, and log number or first tag
		flipBits(at+6, at+7, 0x08, 0x80)
	}
	switch kind, _, _ := filename.Parse(path.Base(name)); kind {
	case filename.Table:
		flipBits(size-53, size-45, 0x01, 0x02, 0x80)       // checksum type and handles
		flipBits(size-12, size-10, 0x01, 0x02, 0x04, 0x08) // format version
	case filename.Blob:
		flipBits(0, 15, 0x01)
		flipBits(size-32, size-27, 0x01)
		all = append(all, fileDamage{name, size - 32, 0})
	case filename.Current:
		flipBits(size-3, size-1, 0x01, 0x02, 0x04, 0x08)
	case filename.CloseRecord, filename.GarbageMap:
		flipBits(15, min(size, 60), 0x01)
	}
	return all
}

// requireIntactOrCorrupt requires that the damaged database in dir either has the contents want, or
// returns ErrCorruption both from Check and from Open or a scan. It reports the second case.
func requireIntactOrCorrupt(t testing.TB, opts *engine.Options, dir string, want map[string]string, desc any) (corrupt bool) {
	t.Helper()
	report, err := engine.CheckWith(t.Context(), dir, opts, nil)
	require.NoError(t, err, "%v", desc)
	for _, p := range report.Problems {
		require.ErrorIs(t, p, engine.ErrCorruption, "%v", desc)
	}
	var got map[string]string
	db, err := engine.Open(dir, opts)
	if err == nil {
		got, err = scanContents(db)
		require.NoError(t, db.Close(), "%v", desc)
	}
	if err == nil {
		require.True(t, maps.Equal(want, got), "%v: the contents changed silently from %d to %d keys", desc, len(want), len(got))
		return false
	}
	require.ErrorIs(t, err, engine.ErrCorruption, "%v", desc)
	require.NotEmpty(t, report.Problems, "%v: Check missed %v", desc, err)
	return true
}

// putRandom writes n incompressible values of the given size, and records them in want.
func putRandom(t testing.TB, db *engine.DB, want map[string]string, prefix string, n, size int) {
	random := rand.NewChaCha8([32]byte{byte(len(want))})
	for i := range n {
		k, v := fmt.Sprintf("%s%04d", prefix, i), make([]byte, size)
		_, _ = random.Read(v) // never fails
		require.NoError(t, db.Put([]byte(k), v, nil))
		want[k] = string(v)
	}
}

// TestDamageAfterClose damages every file of a closed database and of a checkpoint.
func TestDamageAfterClose(t *testing.T) {
	for i, policy := range []engine.Sync{engine.SyncNone, engine.SyncPerSecond, engine.SyncPerWrite} {
		t.Run(policy.String(), func(t *testing.T) {
			options := func(fsys vfs.FS) *engine.Options {
				o := small(fsys)
				o.Sync, o.DisableWALAndL0Compression = policy, policy == engine.SyncPerSecond
				return o
			}
			mem, want := vfs.NewMem(), map[string]string{}
			db := open(t, "db", options(mem))
			putRandom(t, db, want, "blob", 2, 400)
			require.NoError(t, db.Checkpoint("copy"))
			copied := maps.Clone(want)
			putRandom(t, db, want, "first", 1, 70_000) // fills a WAL segment
			putRandom(t, db, want, "second", 2, 100)
			require.NoError(t, db.Close())
			require.Len(t, filesLike(t, mem, "db", "*.log"), 2)

			for dir, want := range map[string]map[string]string{"db": want, "copy": copied} {
				pattern := "*"
				if dir == "copy" {
					pattern = "MANIFEST-*"
				} else if i > 0 && testing.Short() {
					pattern = "*.log" // the other files do not depend on the policy
				}
				for _, name := range filesLike(t, mem, dir, pattern) {
					for _, d := range structuralDamage(t, mem, name) {
						image := mem.CrashLoseUnsynced()
						if path.Base(name) == mirrorName { // its contents are never synced
							image = mem.CrashKeepAll()
						}
						if _, err := image.Stat(name); err != nil || path.Base(name) == "LOCK" {
							continue // never synced
						}
						d.apply(t, image)
						corrupt := requireIntactOrCorrupt(t, options(image), dir, want, d)
						require.False(t, corrupt && strings.Contains(name, "CAMBIUM"), "%v: the file is dispensable", d)
					}
				}
			}
		})
	}
}

// TestLostLastEdit removes the last edit of a manifest, or points CURRENT to an older manifest. No
// missing file gives either away.
func TestLostLastEdit(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	db := open(t, "db", small(mem))
	putRandom(t, db, want, "k", 3, 10)
	require.NoError(t, db.Checkpoint("copy"))
	require.NoError(t, db.Close())
	require.NoError(t, open(t, "copy", small(mem)).Close()) // a checkpoint itself has only one edit

	name := filesLike(t, mem, "copy", "MANIFEST-*")[0]
	image := mem.CrashKeepAll()
	fileDamage{name, recordOffsets(t, mem, name)[1], 0}.apply(t, image)
	_, err := engine.Open("copy", small(image))
	require.ErrorContains(t, err, "has 1 intact edits, but had 2")

	fault := vfs.NewFault(mem)
	fault.Add(vfs.Rule{Ops: vfs.OpRemove, Path: "MANIFEST-*", Forever: true, Err: vfs.ErrInjected})
	db = open(t, "copy", small(fault))
	putRandom(t, db, want, "later", 1, 10)
	require.NoError(t, db.Flush())
	require.NoError(t, db.Close())
	_, old, _ := filename.Parse(path.Base(name))
	require.NoError(t, filename.SetCurrent(mem, "copy", old))
	_, err = engine.Open("copy", small(mem))
	require.ErrorContains(t, err, "closed with the newer")
}

// TestCloseRecordSurvivesInterruptedOpen crashes at every sync of the Open that follows a clean
// close, and then damages the old WAL.
func TestCloseRecordSurvivesInterruptedOpen(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	opts := small(mem)
	opts.Sync = engine.SyncNone
	db := open(t, "db", opts)
	putRandom(t, db, want, "k", 5, 100)
	require.NoError(t, db.Close())
	log := filesLike(t, mem, "db", "*.log")[0]
	var images []*vfs.Mem
	rng := rand.New(rand.NewPCG(1, 1))
	mem.SetSyncHook(func(string, string) { images = append(images, mem.Crash(rng)) })
	db = open(t, "db", opts)
	mem.SetSyncHook(nil)
	require.NoError(t, db.Close())
	corrupt := 0
	for i, image := range images {
		require.False(t, requireIntactOrCorrupt(t, small(image.CrashKeepAll()), "db", want, i), "crash %d", i)
		fileDamage{log, 200, 0}.apply(t, image)
		if requireIntactOrCorrupt(t, small(image), "db", want, i) {
			corrupt++
		}
	}
	require.Positive(t, corrupt)
	require.Less(t, corrupt, len(images), "the last crash should come after the WAL became obsolete")
}

// TestCloseOnFullDisk checks that recording a clean close needs no free space.
func TestCloseOnFullDisk(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	opts := small(mem)
	opts.Sync = engine.SyncNone
	db := open(t, "db", opts)
	putRandom(t, db, want, "k", 5, 100)
	mem.SetCapacity(1)
	require.NoError(t, db.Close())
	mem.SetCapacity(-1)
	image := mem.CrashLoseUnsynced()
	fileDamage{filesLike(t, image, "db", "*.log")[0], 200, 1}.apply(t, image)
	require.True(t, requireIntactOrCorrupt(t, small(image), "db", want, "damaged"))
	require.False(t, requireIntactOrCorrupt(t, small(mem), "db", want, "intact"))
}

// TestCloseRecordAfterRocksDB checks that a stale close record does no harm.
func TestCloseRecordAfterRocksDB(t *testing.T) {
	ldb := testenv.Tool(t, "ldb")
	for _, command := range [][]string{{"put", "k0000", "new"}, {"repair"}} {
		dir, want := t.TempDir(), map[string]string{}
		db := open(t, dir, nil)
		putRandom(t, db, want, "k", 3, 10)
		require.NoError(t, db.Close())
		run(t, ldb, append([]string{"--db=" + dir}, command...)...)
		if command[0] == "put" {
			want[command[1]] = command[2]
		}
		require.FileExists(t, filepath.Join(dir, "CAMBIUM-CLOSED"))
		require.False(t, requireIntactOrCorrupt(t, nil, dir, want, command))
	}
}

// TestHardLinkedCopy uses a closed database and a copy of it, as "cp -al" makes, independently.
func TestHardLinkedCopy(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	require.NoError(t, open(t, "db", small(mem)).Close())
	require.NoError(t, mem.MkdirAll("copy"))
	for _, name := range filesLike(t, mem, "db", "*") {
		require.NoError(t, mem.Link(name, "copy/"+path.Base(name)))
	}
	require.NoError(t, open(t, "copy", small(mem)).Close())
	db := open(t, "db", small(mem))
	putRandom(t, db, want, "k", 3, 10)
	require.NoError(t, db.Close())
	require.False(t, requireIntactOrCorrupt(t, small(mem), "copy", nil, "copy"))
}

// TestDroppedTail damages the files of a crashed database past their last sync mark.
func TestDroppedTail(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	opts := small(mem)
	opts.Sync, opts.DisableWALAndL0Compression = engine.SyncNone, true
	opts.MemtableSize = 1 << 20
	db := open(t, "db", opts)
	putRandom(t, db, want, "k", 40, 5000) // the WAL merges these into a few records
	require.NoError(t, db.Close())
	fileDamage{"db/CAMBIUM-CLOSED", -1, 0}.apply(t, mem) // now indistinguishable from a crash
	log, edits := filesLike(t, mem, "db", "*.log")[0], filesLike(t, mem, "db", "MANIFEST-*")[0]
	size, at := int64(len(contentsOf(t, mem, log))), recordOffsets(t, mem, log)
	first, last := at[1], at[len(at)-1] // after the segment's header
	tails := func(damage func(image *vfs.Mem)) (tail engine.DroppedTail, image *vfs.Mem) {
		image = mem.CrashKeepAll()
		damage(image)
		report, err := engine.CheckWith(t.Context(), "db", small(image), nil)
		require.NoError(t, err)
		require.Empty(t, report.Problems)
		require.Len(t, report.DroppedTails, 1)
		require.Empty(t, filesLike(t, image, "db", "lost"), "a read-only open changes nothing")
		db := open(t, "db", small(image))
		got := db.Metrics().DroppedTails
		require.NoError(t, db.Close())
		require.Len(t, got, 1)
		report.DroppedTails[0].KeptAs = got[0].KeptAs
		require.Equal(t, report.DroppedTails, got)
		db = open(t, "db", small(image))
		require.Empty(t, db.Metrics().DroppedTails)
		require.NoError(t, db.Close())
		got[0].Reason = ""
		return got[0], image.CrashLoseUnsynced()
	}
	write := func(image *vfs.Mem, name string, b []byte, at int64) {
		f, err := image.OpenReadWrite(name, vfs.Buffered)
		require.NoError(t, err)
		_, err = f.WriteAt(b, at)
		require.NoError(t, errors.Join(err, f.Close()))
	}
	base := path.Base(log)

	got, image := tails(func(m *vfs.Mem) { fileDamage{log, size - 5, 0}.apply(t, m) })
	require.Equal(t, engine.DroppedTail{File: base, Offset: last, Bytes: size - 5 - last}, got)
	require.Empty(t, filesLike(t, image, "db", "lost"))

	for _, damage := range []func(*vfs.Mem){
		func(m *vfs.Mem) { fileDamage{log, first + 20, 1}.apply(t, m) },
		func(m *vfs.Mem) { write(m, log, make([]byte, 20), first) },
	} {
		got, image = tails(damage)
		require.Equal(t, engine.DroppedTail{File: base, Offset: first, Bytes: size - first, IntactRecords: len(at) - 2, KeptAs: "lost/" + base}, got)
		require.Len(t, contentsOf(t, image, "db/"+got.KeptAs), int(size))
	}

	image = mem.CrashKeepAll()
	fileDamage{log, first + 20, 1}.apply(t, image)
	require.NoError(t, errors.Join(image.MkdirAll("db/lost"), image.Link("db/IDENTITY", "db/lost/"+base)))
	db = open(t, "db", small(image))
	require.Equal(t, "lost/"+base+".1", db.Metrics().DroppedTails[0].KeptAs, "an earlier file is not replaced")
	require.NoError(t, db.Close())

	end := int64(len(contentsOf(t, mem, edits)))
	got, _ = tails(func(m *vfs.Mem) { write(m, edits, []byte{1, 2, 3, 4, 50, 0, 1, 9, 9}, end) })
	require.Equal(t, engine.DroppedTail{File: path.Base(edits), Offset: end, Bytes: 9}, got)
}

// TestNoDroppedTail crashes between synced writes to preallocated and recycled segments.
func TestNoDroppedTail(t *testing.T) {
	for _, uncompressed := range []bool{false, true} {
		mem := vfs.NewMem()
		fault := vfs.NewFault(mem)
		recycled := fault.Add(vfs.Rule{Ops: vfs.OpRename, Path: "*.log"})
		opts := small(fault)
		opts.DisableWALAndL0Compression = uncompressed
		db := open(t, "db", opts)
		for round := range 3 {
			for i := range 4 - round {
				// The pages of the second and later rounds end within these stale values.
				value := strings.Repeat("\x00\x07\x00", 4000>>(4*round))
				require.NoError(t, db.Put(fmt.Append(nil, i), []byte(value), nil))
				reader, err := engine.OpenReadOnly("db", small(mem.CrashKeepAll()))
				require.NoError(t, err)
				require.Empty(t, reader.Metrics().DroppedTails, "round %d, write %d", round, i)
				require.NoError(t, reader.Close())
			}
			require.NoError(t, db.Flush())
		}
		require.Positive(t, recycled.Calls())
		require.NoError(t, db.Close())
	}
}

// TestFlipInReadDropsNothing flips a bit in the last write and in the last edit of a crashed
// database, but only in the first read of each file.
func TestFlipInReadDropsNothing(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	put(t, db, "a=1 b=2")
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())
	for pattern, fromEnd := range map[string]int{"*.log": 2, "MANIFEST-*": 1} { // the WAL ends in padding
		at := recordOffsets(t, crashed, filesLike(t, crashed, "db", pattern)[0])
		fault := vfs.NewFault(crashed.CrashKeepAll())
		flip := fault.Add(vfs.Rule{Ops: vfs.OpRead, Path: pattern, Corrupt: func(p []byte) { p[at[len(at)-fromEnd]] ^= 1 }})
		db := open(t, "db", small(fault))
		require.Equal(t, 1, flip.Hits())
		require.Empty(t, db.Metrics().DroppedTails)
		require.Equal(t, "a=1 b=2", content(t, db, nil))
		require.NoError(t, db.Close())
	}
}

// TestLostEditOfOpen loses the edit that a crashed Open had committed, when only one of the two WAL
// segments that it made obsolete has been deleted. Replay must not skip the other one's writes.
func TestLostEditOfOpen(t *testing.T) {
	mem, want := vfs.NewMem(), map[string]string{}
	db := open(t, "db", small(mem))
	putRandom(t, db, want, "first", 1, 70_000) // fills a WAL segment
	putRandom(t, db, want, "second", 1, 10)
	require.NoError(t, db.Close())
	fault := vfs.NewFault(mem)
	fault.Add(vfs.Rule{Ops: vfs.OpRemove, Path: path.Base(filesLike(t, mem, "db", "*.log")[0]), Forever: true, Err: vfs.ErrInjected})
	db = open(t, "db", small(fault))
	putRandom(t, db, want, "third", 1, 10)
	require.NoError(t, db.WaitIdle(t.Context()))
	image := mem.CrashKeepAll()
	require.NoError(t, db.Close())

	name := filesLike(t, image, "db", "MANIFEST-*")[0]
	fileDamage{name, recordOffsets(t, image, name)[1], 0}.apply(t, image)
	require.True(t, requireIntactOrCorrupt(t, small(image), "db", want, name))
	_, err := engine.Repair("db", small(image))
	require.NoError(t, err)
	require.False(t, requireIntactOrCorrupt(t, small(image), "db", want, "repaired"))
}
