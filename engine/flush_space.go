package engine

import (
	"context"
	"errors"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
)

// A flush that does not fit.
//
// While free space is ample, the memtables may exceed the reserve. If another program then fills
// the disk, their flush could empty the reserve and still fail, which would leave no space for
// deletes. Such a flush therefore starts with a dry run. Unlike an estimate, that accounts for
// compression and snapshots.
//
// Deletes end this state in two ways. They shrink the flush (rotateIfFlushFits), or they let a
// purge shrink the tables (consultMemtables). The state survives a reopen; see keptWAL.

var errFlushTooLarge = errorf(ErrNoSpace, "the memtables do not fit on the disk; delete keys or free disk space: no space left on device")

// checkFlushFits returns errFlushTooLarge if a flush of groups would exhaust the reserve.
func (db *DB) checkFlushFits(ctx context.Context, groups memtableGroups) error {
	need := diskspace.WithMargin(groups.bytes())
	if free := db.reserve.FreeBytes(); free == diskspace.Unlimited || (free >= need && !db.flushLacksSpace()) {
		return nil
	}
	held, available := db.reserve.Resize(need, diskspace.Unlimited) // only an allocation reveals a quota
	if held == 0 || available >= need {
		return nil
	}
	dst := &dryRunFS{FS: vfs.NewMem()}
	dst.room.Store(available - min(available/16, 1<<20)) // the rest is for the manifest and deletes
	if err := dst.MkdirAll(db.dir); err != nil {
		return err
	}
	memtables, _ := groups.byFamily()
	for _, f := range db.families.all() {
		if memtables[f] == nil {
			continue
		}
		if _, err := f.writeL0Table(ctx, nil, dst, memtables[f]...); err != nil {
			return err
		}
	}
	return nil
}

func (db *DB) flushLacksSpace() bool { return errors.Is(db.scheduler.State().FlushErr, ErrNoSpace) }

// consultMemtables lets the purge that uses env drop the entries that the memtables hide, if those
// cannot be flushed. The caller must call release after the purge.
func (f *Family) consultMemtables(env *compaction.Env) (release func()) {
	db := f.db
	if !db.flushLacksSpace() {
		return func() {}
	}
	if err := db.currentWAL().SyncAll(); err != nil { // a crash could undo the deletes
		return func() {}
	}
	db.installMu.Lock() // so that the read state is not older than env.Version
	defer db.installMu.Unlock()
	rs, err := f.loadReadState()
	if err != nil {
		return func() {}
	}
	db.mu.Lock()
	defer db.mu.Unlock()
	// The last snapshot keeps later writes, which may be unsynced, from hiding the entries up to
	// it. An ingest that was not visible yet has no such protection.
	synced := env.Snapshots[len(env.Snapshots)-1]
	if db.ingestedSeq <= synced {
		for m := range rs.memtables() {
			env.Memtables = append(env.Memtables, m.Memtable)
		}
	}
	return rs.unref
}

// flushTrial records a dry run of rotateIfFlushFits. Such a run blocks writes, so it is repeated
// only after a write or after flushTrialInterval.
type flushTrial struct {
	seq uint64
	at  time.Time
}

const flushTrialInterval = 10 * time.Second

// rotateIfFlushFits adds the active memtables to the next flush if their deletes make it fit. It
// may exceed the limit on immutable memtables, because no flush succeeds otherwise. Only the
// flusher calls it.
func (db *DB) rotateIfFlushFits() {
	if !db.queue.stageMu.TryLock() { // its holder may be waiting for the flusher
		return
	}
	defer db.queue.stageMu.Unlock()
	last := db.lastFlushTrial
	if db.writable() != nil || db.mem.Empty() || (last.seq == db.queue.lastSeq && time.Since(last.at) < flushTrialInterval) {
		return
	}
	db.lastFlushTrial = flushTrial{db.queue.lastSeq, time.Now()}
	if err := db.checkFlushFits(db.ctx, db.loadMemtableGroups()); err == nil {
		_ = db.rotate() // the WAL's error handler reports a failure
	}
}

// dryRunFS discards the writes to its files, and fails them once they exceed room bytes.
type dryRunFS struct {
	vfs.FS
	room atomic.Int64
}

// redirect sends the output of env to d, and keeps it out of the block cache and the statistics.
func (d *dryRunFS) redirect(env *compaction.Env) {
	env.FS = d
	env.PrepopulateCache = nil
	env.OnTableWrite = nil
	env.OnBlobWrite = nil
}

// Create implements vfs.FS.
func (d *dryRunFS) Create(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := d.FS.Create(name, mode)
	if err != nil {
		return nil, err
	}
	return dryRunFile{f, &d.room}, nil
}

type dryRunFile struct {
	vfs.File
	room *atomic.Int64
}

// WriteAt implements vfs.File.
func (f dryRunFile) WriteAt(p []byte, _ int64) (int, error) {
	if f.room.Add(-int64(len(p))) < 0 {
		return 0, errFlushTooLarge
	}
	return len(p), nil
}

// Truncate implements vfs.File.
func (dryRunFile) Truncate(int64) error { return nil }
