package engine

import (
	"errors"
	"io/fs"
	"maps"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// obsoleteFiles deletes flushed WAL segments and the tables and blob files that no version refers
// to. It also punches holes in blob files. The work runs in a separate goroutine, because a reader
// may be the one to drop the last reference to a version.
type obsoleteFiles struct {
	// onlyManifest is the last manifest beside which the directory had no obsolete one. While it is
	// current, the directory need not be listed again.
	onlyManifest atomic.Uint64
	batches      atomic.Uint64 // completed iterations of removeLoop

	mu         sync.Mutex // guards the fields below
	queue      []obsoleteFile
	inProgress int  // files taken from queue and not yet deleted
	punchDue   bool // blob files may have records that are ready to be punched
	running    bool
	drained    bool // accept no more work, since another DB may open the directory
	idle       sync.WaitGroup
	// tables holds the tables that are no longer live but still exist. A reader may be using them.
	tables map[uint64]bool
}

type obsoleteFile struct {
	kind filename.Type
	num  uint64
}

// Large files are deleted in steps, so that the disk's discards do not block other I/O. The pause
// after a step is a multiple of the time that the step took.
const (
	normalPauseFactor = 7
	urgentPauseFactor = 1 // used during Close, in an idle database, or if files pile up
	// maxObsoleteBacklog is the number of waiting files above which deletion speeds up.
	maxObsoleteBacklog = 16
	maxRemovalPause    = 100 * time.Millisecond
)

// addTablesAndBlobs queues tables and blob files for deletion. It does not block.
func (o *obsoleteFiles) addTablesAndBlobs(db *DB, tables, blobs []uint64) {
	files := make([]obsoleteFile, 0, len(tables)+len(blobs))
	for _, n := range tables {
		files = append(files, obsoleteFile{filename.Table, n})
	}
	for _, n := range blobs {
		files = append(files, obsoleteFile{filename.Blob, n})
	}
	o.add(db, files...)
}

// noteReplaced records the tables that the edits have removed from the tree.
func (o *obsoleteFiles) noteReplaced(edits familyEdits) {
	for _, e := range edits {
		for _, d := range e.Deleted {
			if !slices.ContainsFunc(e.Added, func(a manifest.AddedTable) bool { return a.Table.Num == d.Num }) {
				o.noteTable(d.Num)
			}
		}
	}
}

func (o *obsoleteFiles) noteTable(num uint64) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.tables == nil {
		o.tables = map[uint64]bool{}
	}
	o.tables[num] = true
}

// undeletedTables returns the members of o.tables in ascending order.
func (o *obsoleteFiles) undeletedTables() []uint64 {
	o.mu.Lock()
	defer o.mu.Unlock()
	return slices.Sorted(maps.Keys(o.tables))
}

// addWAL queues a WAL segment for deletion. It does not block.
func (o *obsoleteFiles) addWAL(db *DB, name string) error {
	kind, num, _ := filename.Parse(path.Base(name))
	o.add(db, obsoleteFile{kind, num})
	return nil
}

// add queues files for deletion. It does not block.
func (o *obsoleteFiles) add(db *DB, files ...obsoleteFile) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if db.readOnly || o.drained {
		return
	}
	o.queue = append(o.queue, files...)
	o.start(db)
}

// pause sleeps between two steps of a deletion. took is the duration of the previous step.
func (o *obsoleteFiles) pause(db *DB, took time.Duration) {
	db.load.sample()
	_, _, busy := db.load.limiter.LastLoad()
	o.mu.Lock()
	factor := time.Duration(normalPauseFactor)
	backlog := o.inProgress + len(o.queue)
	// A file has about the size of a memtable. Those of one flush are no sign of falling behind.
	if backlog > db.budget.memtablesPerFlush && int64(backlog)*db.budget.memtable > db.families.sizes.Load().Stored/4 {
		factor = 0 // the waiting files are a large part of the disk use
	} else if !busy || o.drained || backlog > maxObsoleteBacklog {
		factor = urgentPauseFactor
	}
	o.mu.Unlock()
	time.Sleep(min(factor*took, maxRemovalPause))
}

// schedulePunch asks removeLoop to punch any ready blob records. It does not block.
func (o *obsoleteFiles) schedulePunch(db *DB) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.drained {
		o.punchDue = true
		o.start(db)
	}
}

// start launches removeLoop if there is work and it is not running. The caller must hold o.mu.
func (o *obsoleteFiles) start(db *DB) {
	if (len(o.queue) > 0 || o.punchDue) && !o.running {
		o.running = true
		o.idle.Add(1)
		go o.removeLoop(db)
	}
}

// removeLoop deletes the queued files and punches holes until no work is left. It then deletes
// obsolete manifests.
func (o *obsoleteFiles) removeLoop(db *DB) {
	defer o.idle.Done()
	pause := func(took time.Duration) { o.pause(db, took) }
	for {
		o.mu.Lock()
		files, punchDue := o.queue, o.punchDue
		o.queue, o.punchDue, o.inProgress = nil, false, len(files)
		if len(files) == 0 && !punchDue {
			o.running = false
			o.mu.Unlock()
			db.scheduler.Wake()
			break
		}
		o.mu.Unlock()
		for _, f := range files {
			db.tables.Drop(f.num)
			err := vfs.RemoveInSteps(db.fs, filename.Path(db.dir, f.kind, f.num), pause)
			removed := err == nil || errors.Is(err, fs.ErrNotExist)
			if !removed {
				db.log.Warn("cannot remove an obsolete file", "file", filename.Base(f.kind, f.num), "err", err)
			}
			db.damage.update(f.num, nil)
			if f.kind == filename.Blob {
				db.puncher.forget(f.num)
			}
			o.mu.Lock()
			o.inProgress--
			if removed {
				delete(o.tables, f.num)
			}
			o.mu.Unlock()
		}
		if punchDue && db.punchReady(o.hasQueuedFiles) {
			o.mu.Lock()
			o.punchDue = true
			o.mu.Unlock()
		}
		if db.disk.NoteFreed() {
			db.scheduler.Schedule()
		}
		o.batches.Add(1)
		db.scheduler.Wake()
	}
	o.removeManifests(db)
}

// removeManifests deletes the obsolete manifests.
func (o *obsoleteFiles) removeManifests(db *DB) {
	current := db.set.ManifestNum()
	if o.onlyManifest.Load() == current {
		return
	}
	manifests, err := db.set.ObsoleteManifests()
	if err != nil {
		return
	}
	if len(manifests) == 0 {
		o.onlyManifest.Store(current)
	}
	for _, n := range manifests {
		if err := db.fs.Remove(filename.Path(db.dir, filename.Manifest, n)); err != nil && !errors.Is(err, fs.ErrNotExist) {
			db.log.Warn("cannot remove an obsolete manifest", "file", filename.Base(filename.Manifest, n), "err", err)
		}
	}
}

// hasQueuedFiles reports whether files are waiting for deletion. Deletion takes priority over hole
// punching because it frees more space.
func (o *obsoleteFiles) hasQueuedFiles() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return len(o.queue) > 0
}

// busy reports whether removeLoop is still deleting files or punching holes.
func (o *obsoleteFiles) busy() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.running
}

// drain waits until the queued files are deleted. Files that become obsolete later are left for the
// next Open.
func (o *obsoleteFiles) drain() {
	o.mu.Lock()
	o.drained = true
	o.mu.Unlock()
	o.idle.Wait()
}

// removeOrphans queues for deletion those of the named files that the database does not need:
// flushed WAL segments, old manifests, and the output of work interrupted by a crash. It keeps
// RocksDB's OPTIONS files and any file that is not a database file.
func (db *DB) removeOrphans(names []string) {
	versions := db.set.All()
	defer versions.Unref()
	live := liveFiles(versions)
	for _, n := range names {
		t, num, ok := filename.Parse(n)
		if !ok {
			continue
		}
		switch t {
		case filename.Table, filename.Blob:
			ok = !live[obsoleteFile{t, num}]
		case filename.Log:
			ok = num < db.set.LogNum()
		case filename.Manifest:
			ok = num != db.set.ManifestNum()
		case filename.Temp:
			ok = true
		default:
			ok = false
		}
		if ok && t == filename.Table {
			db.obsolete.noteTable(num)
		}
		if ok {
			db.obsolete.add(db, obsoleteFile{t, num})
		}
	}
}

// liveFiles returns the set of the tables and blob files in vs.
func liveFiles(vs manifest.Versions) map[obsoleteFile]bool {
	live := map[obsoleteFile]bool{}
	for _, t := range vs.Tables() {
		live[obsoleteFile{filename.Table, t.Num}] = true
	}
	for _, v := range vs {
		for num := range v.Blobs {
			live[obsoleteFile{filename.Blob, num}] = true
		}
	}
	return live
}
