package engine_test

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"path"
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

const droppedTailMark = "CAMBIUM-DROPPED-TAIL"

// TestDroppedTailMarkIsDurable cuts the power at every sync of an Open that drops a damaged write.
// The mark must exist after the next Open, even if the tail is gone by then.
func TestDroppedTailMarkIsDurable(t *testing.T) {
	mem := vfs.NewMem()
	db := open(t, "db", small(mem))
	put(t, db, "a=1 b=damaged")
	crashed := mem.CrashLoseUnsynced()
	require.NoError(t, db.Close())
	for _, undamaged := range []*vfs.Mem{mem, crashed.CrashKeepAll()} {
		require.NoError(t, open(t, "db", small(undamaged)).Close())
		require.Empty(t, filesLike(t, undamaged, "db", droppedTailMark))
	}

	log := filesLike(t, crashed, "db", "*.log")[0]
	fileDamage{log, int64(bytes.Index(contentsOf(t, crashed, log), []byte("damaged"))), 1}.apply(t, crashed)
	images := make(chan *vfs.Mem, 1000)
	crashed.SetSyncHook(func(string, string) { images <- crashed.CrashLoseUnsynced() })
	require.NoError(t, open(t, "db", small(crashed)).Close())
	close(images)
	discarded := 0
	for image := range images {
		db := open(t, "db", small(image))
		require.Equal(t, "a=1", content(t, db, nil))
		if len(db.Metrics().DroppedTails) == 0 {
			discarded++
		}
		require.NoError(t, db.Close())
		require.Len(t, filesLike(t, image, "db", droppedTailMark), 1)
	}
	require.Positive(t, discarded)
}

// TestBacklogDoesNotHideDroppedTail cuts off a record that holds an unsynced and a synced write.
// The backlog file restores only the first.
func TestBacklogDoesNotHideDroppedTail(t *testing.T) {
	mem := vfs.NewMem()
	opts := small(mem)
	opts.DisableWALAndL0Compression, opts.MemtableSize = true, 1<<20
	db := open(t, "db", opts)
	require.NoError(t, db.Put([]byte("unsynced"), nil, &engine.WriteOptions{Sync: engine.SyncNone}))
	require.NoError(t, db.Put([]byte("synced"), append(make([]byte, 10_000), "end"...), nil))
	killed := mem.CrashKeepAll()
	require.NoError(t, db.Close())
	log := filesLike(t, killed, "db", "*.log")[0]
	end := int64(bytes.Index(contentsOf(t, killed, log), []byte("end")))
	fileDamage{log, end, 0}.apply(t, killed) // inside a page, so not as a kill would

	opened := killed.CrashKeepAll()
	require.NoError(t, open(t, "db", small(opened)).Close())
	require.Len(t, filesLike(t, opened, "db", droppedTailMark), 1)

	// Without a manifest, a repair replaces the WAL.
	for _, name := range append(filesLike(t, killed, "db", "MANIFEST-*"), filesLike(t, killed, "db", "CAMBIUM-MIRROR")...) {
		fileDamage{name, -1, 0}.apply(t, killed)
	}
	_, err := engine.Repair("db", small(killed))
	require.NoError(t, err)
	require.Len(t, filesLike(t, killed, "db", droppedTailMark), 1)
}

// pagewiseFS writes logs and manifests one page at a time, as the kernel may. It calls betweenPages
// wherever a kill could interrupt such a write.
type pagewiseFS struct {
	vfs.FS
	betweenPages func(name string)
}

func (p pagewiseFS) Create(name string, mode vfs.Mode) (vfs.File, error) {
	return p.wrap(p.FS.Create(name, mode))
}

func (p pagewiseFS) OpenReadWrite(name string, mode vfs.Mode) (vfs.File, error) {
	return p.wrap(p.FS.OpenReadWrite(name, mode))
}

func (p pagewiseFS) wrap(f vfs.File, err error) (vfs.File, error) {
	if err != nil || (path.Ext(f.Name()) != ".log" && !strings.Contains(f.Name(), "MANIFEST")) {
		return f, err
	}
	return pagewiseFile{f, p.betweenPages}, nil
}

type pagewiseFile struct {
	vfs.File
	betweenPages func(name string)
}

func (f pagewiseFile) WriteAt(b []byte, off int64) (written int, _ error) {
	const page = 4096
	for {
		at := off + int64(written)
		n, err := f.File.WriteAt(b[written:min(len(b), written+page-int(at%page))], at)
		written += n
		if err != nil || written == len(b) {
			return written, err
		}
		f.betweenPages(f.Name())
	}
}

// TestKillLeavesNoMark kills a writer in the middle of writes to the WAL and to the manifest.
func TestKillLeavesNoMark(t *testing.T) {
	var logRecords []byte // a value may hold these, and then remain in a recycled segment
	for num := range uint32(200) {
		logRecords = record.AppendFragment(logRecords, num, true, true, true, nil)
	}
	unfinished := map[string]int{} // by the extension of the file
	for seed := range uint64(4) {
		rng := rand.New(rand.NewPCG(seed, 0))
		mem := vfs.NewMem()
		type image struct {
			fs           *vfs.Mem
			acknowledged int64
		}
		images := make(chan image, 100)
		var acknowledged, pages atomic.Int64
		opts := small(pagewiseFS{mem, func(name string) {
			if n := pages.Add(1); n%41 == 0 || (path.Ext(name) == "" && n%3 == 0) {
				before := acknowledged.Load()
				select {
				case images <- image{mem.CrashKeepAll(), before}:
				default:
				}
			}
		}})
		opts.MemtableSize = 1 << 20
		opts.DisableWALAndL0Compression = seed%2 == 0
		keyOf := func(i int64) []byte { return fmt.Appendf(nil, "%01000d", i) } // makes manifest edits long
		db := open(t, "db", opts)
		for i := range int64(40) {
			value := make([]byte, rng.IntN(2<<20>>rng.IntN(10)))
			_, _ = rand.NewChaCha8([32]byte{byte(i)}).Read(value[:len(value)/2]) // never fails
			copy(value[len(value)/2:], logRecords)
			sync := []engine.Sync{engine.SyncPerWrite, engine.SyncPerWrite, engine.SyncNone}[rng.IntN(3)]
			require.NoError(t, db.Put(keyOf(i), value, &engine.WriteOptions{Sync: sync}))
			acknowledged.Add(1)
		}
		require.NoError(t, db.Close())
		close(images)
		for image := range images {
			db := open(t, "db", small(image.fs))
			tails := db.Metrics().DroppedTails
			require.Empty(t, filesLike(t, image.fs, "db", droppedTailMark), "seed %d: %v", seed, tails)
			for _, tail := range tails {
				unfinished[path.Ext(tail.File)]++
			}
			if image.acknowledged > 0 {
				_, err := db.Get(keyOf(image.acknowledged - 1))
				require.NoError(t, err, "seed %d", seed)
			}
			require.NoError(t, db.Close())
		}
	}
	require.Positive(t, unfinished[".log"])
	require.Positive(t, unfinished[""], "no kill has interrupted an edit of the manifest")
}
