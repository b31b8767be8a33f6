package engine

import (
	"errors"
	"fmt"
	"io/fs"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/dbdir"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/wal"
)

var errFlushTooLarge = errorf(ErrNoSpace, "the memtables do not fit on the disk; free disk space: no space left on device")

// keptWAL is a replayed WAL whose flush does not fit on the disk, because the reserve is missing.
// Open keeps its writes in immutable memtables, and leaves the files as a rotation would have.
// Earlier releases and RocksDB can therefore read them.
//
//  1. Remove the segments after the last write, newest first. A failed Open may have left one that
//     does not continue the WAL. The close record may name one, so it goes before them.
//  2. Truncate the other segments after their last intact record, and sync them.
//  3. Start a segment that continues them, and copy the writes that only the backlog file has.
//  4. Remove the backlog file. Its dropped records could otherwise appear to continue new writes.
//
// Each step is durable before the next begins, and none changes the result of a replay.
type keptWAL struct {
	segments []replayedSegment
	unused   []uint64            // the other live segments, ascending
	backlog  []wal.BacklogRecord // the records that continue segments
	flushErr error
}

func (k *keptWAL) last() replayedSegment { return k.segments[len(k.segments)-1] }

// has reports whether name is the base name of one of k.segments.
func (k *keptWAL) has(name string) bool {
	return slices.ContainsFunc(k.segments, func(s replayedSegment) bool { return filename.Base(filename.Log, s.num) == name })
}

// openWithoutFlush finishes an Open whose flush has failed with flushErr. It returns that error if
// the WAL is RocksDB's, or if all writes are in the backlog file, whose copy would not fit either.
func (db *DB) openWithoutFlush(dir *dbdir.Listing, closed sidecar.CloseRecord, flushErr error) error {
	db.reserve.Resize(db.budget.memtable, diskspace.Unlimited) // takes back the space of the discarded tables
	db.reserve.LowSpace.Store(true)
	db.tails.list = nil // the replay finds them again
	r, err := db.replayIntoMemory(dir.Names, closed)
	if err != nil {
		return err
	}
	k := &keptWAL{flushErr: flushErr}
	for i, s := range r.segments {
		if !s.ours {
			return flushErr
		}
		if s.lastSeq > s.startSeq {
			k.segments = r.segments[:i+1]
		}
	}
	if !db.set.LogExists() || len(k.segments) == 0 || k.segments[0].num != r.minLog {
		return flushErr
	}
	k.backlog = continuation(r.backlog, k.last().lastSeq, math.MaxUint64, math.MaxUint64)
	for _, num := range dir.Nums[filename.Log] {
		if num > r.minLog && !k.has(filename.Base(filename.Log, num)) {
			k.unused = append(k.unused, num)
		}
	}
	db.removeOrphansEarly(dir)
	return db.start(nil, k, dir.Names)
}

// continueWAL takes the steps of keptWAL, and leaves the flush to the scheduler.
func (db *DB) continueWAL(k *keptWAL) error {
	if err := db.sealKeptSegments(k); err != nil {
		return fmt.Errorf("keep the WAL: %w", err)
	}
	// Start a new manifest. A killed process may not have synced the edit of its last ingest.
	if err := db.set.Apply(); err != nil {
		return err
	}
	last := k.last()
	log, err := wal.Create(db.walOptions(), db.set.NewFileNum(), batch.AppendLogHeader(nil, last.lastSeq+1, last.num, last.lastSeq))
	if err != nil {
		return err
	}
	for _, s := range k.segments {
		log.Adopt(s.num, s.end)
	}
	if err = db.completeKeptWAL(k, log); err == nil {
		err = db.removeDurably(filename.Backlog, 0)
	}
	if err != nil {
		log.Close()
		return fmt.Errorf("continue the WAL: %w", err)
	}
	num := log.End().Segment
	db.mu.Lock()
	db.wal = log // only now, so that a failure above does not start the WAL's error handler
	db.rotateMemtables(num)
	db.flushedSeq = k.segments[0].startSeq
	db.ingestedSeq = db.set.LastSeq() // an upper bound
	db.installReadStates(true)
	db.mu.Unlock()
	db.scheduler.FlushDone(k.flushErr)
	return nil
}

// sealKeptSegments is steps 1 and 2.
func (db *DB) sealKeptSegments(k *keptWAL) error {
	if err := db.removeDurably(filename.CloseRecord, 0); err != nil {
		return err
	}
	for _, num := range slices.Backward(k.unused) {
		if err := db.removeDurably(filename.Log, num); err != nil {
			return err
		}
	}
	for _, s := range k.segments {
		f, err := db.fs.OpenReadWrite(filename.Path(db.dir, filename.Log, s.num), vfs.Direct)
		if err != nil {
			return err
		}
		if err := errors.Join(f.Truncate(s.end), f.Sync(), f.Close()); err != nil {
			return err
		}
	}
	return nil
}

// completeKeptWAL appends the writes that k.segments lack to log, and syncs it.
func (db *DB) completeKeptWAL(k *keptWAL, log *wal.Log) error {
	seq := k.last().lastSeq
	for _, rec := range k.backlog {
		if _, err := log.Append(rec.Data, wal.PerWrite); err != nil {
			return err
		}
		_, count, _ := batch.Header(rec.Data)
		seq += uint64(count)
	}
	if seq < db.queue.lastSeq { // for example, a crash came between an ingest and its mark
		seq = db.queue.lastSeq
		if _, err := log.Append(batch.AppendIngestMark(nil, seq), wal.PerWrite); err != nil {
			return err
		}
	}
	if seq > k.last().lastSeq { // the next flush must make the copies obsolete too
		if err := log.Rotate(db.set.NewFileNum(), batch.AppendLogHeader(nil, seq+1, log.End().Segment, seq)); err != nil {
			return err
		}
	}
	return log.SyncAll()
}

// removeDurably removes a file of the database if it exists, and syncs the directory.
func (db *DB) removeDurably(kind filename.Type, num uint64) error {
	if err := db.fs.Remove(filename.Path(db.dir, kind, num)); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return db.fs.SyncDir(db.dir)
}
