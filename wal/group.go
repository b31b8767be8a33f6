package wal

import (
	"fmt"
	"runtime"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Group commit
//
// Concurrent commits share one write and one sync by forming a group. The goroutine that creates a
// group is its leader and does the I/O, and the other members wait for its result.
//
//	pending (Log.pending) -> write stage (one group) -> sync (Log.maxSyncs groups) -> finished
//
// A PerWrite commit takes these steps:
//
//  1. Append copies the record into the current segment's queue.
//  2. Commit returns immediately if the record is already durable. If an in-flight group covers the
//     record, Commit waits for that group. Otherwise it joins the pending group, or creates it and
//     becomes its leader.
//  3. The leader waits for the write stage and for a free sync slot. More commits join the group
//     during this wait. If several goroutines are committing, the leader briefly yields to those
//     that the previous group has woken. It then finishes any sealed segments.
//  4. The leader closes the group to new members. It frames all queued records, pads the last page
//     and writes the pages.
//  5. The leader releases the write stage, so that the next group can write, and syncs the file.
//  6. The leader waits for the previous group. If both groups succeeded, it advances Log.synced. It
//     then frees its sync slot and wakes the members.
//
// The background goroutine syncs PerSecond commits through the same pending group. Flush, a stalled
// Append and background writes run groups that write but do not sync.
//
// The following invariants hold:
//
//   - At most one goroutine owns the write stage (Log.writing). Only that goroutine frames records
//     or writes to a file, so records reach the file in the order of Append.
//   - A group writes whole records, so a kill between two groups leaves no torn tail.
//   - Log.mu is not held during a write, a sync or compression.
//   - Sync groups finish in the order in which they wrote. A group fails if its predecessor failed,
//     even if its own sync succeeded.
//   - Log.synced never moves backward, and all records up to it are durable.
//   - All earlier segments are finished before the first write to a segment.
//   - A group checks Log.err before it writes and before it syncs. A failed sync is never retried.

// group is one pass through the write stage, optionally followed by a sync. Log.mu guards its
// fields, but err may be read without the lock after done is closed.
type group struct {
	sync bool

	commits       uint64    // number of PerWrite commits and SyncAll calls that wait for the group
	end           Position  // last position covered; set when the group stops being pending
	endOffset     int64     // file offset up to which the group writes
	unsyncedSince time.Time // time of the oldest PerSecond commit covered, or zero
	prev          *group    // previous in-flight group, which must finish first

	finished bool
	err      error
	done     chan struct{} // created by the first waiter; closed when the group finishes
}

// wait blocks until g is finished and returns its error. The caller holds l.mu. wait releases the
// lock and does not reacquire it, so that the members of a group do not contend for it when they
// wake.
func (l *Log) wait(g *group) error {
	if g.finished {
		l.mu.Unlock()
		return g.err
	}
	if g.done == nil {
		g.done = make(chan struct{})
	}
	done := g.done
	l.mu.Unlock()
	<-done
	return g.err
}

// complete records the result of g and wakes its waiters.
func (l *Log) complete(g *group, err error) {
	g.finished, g.err, g.prev = true, err, nil
	if g.done != nil {
		close(g.done)
	}
}

// acquireWriteStage waits for the write stage and takes it. If sync is true, it also waits until a
// sync slot is free. It then finishes all sealed segments. If it returns an error, the caller does
// not own the stage.
func (l *Log) acquireWriteStage(sync bool) error {
	for l.err == nil && (l.writing || (sync && l.syncing >= l.maxSyncs)) {
		l.stageCond.Wait()
	}
	if l.err != nil {
		return l.err
	}
	l.writing = true
	if sync && l.concurrent {
		l.awaitWokenWriters()
	}
	err := l.err // a sync may have failed in the meantime
	if err == nil {
		err = l.finishSealed()
	}
	if err != nil {
		l.releaseWriteStage()
		return l.fail(err)
	}
	return nil
}

// maxYields is the maximum number of times that a leader yields before it closes its group.
const maxYields = 3

// awaitWokenWriters yields the processor as long as that adds records to the log. A sync slot
// becomes free just as its group wakes its members. Without this pause, their next records would
// all miss the new group. The caller holds l.mu, which awaitWokenWriters releases while it yields.
func (l *Log) awaitWokenWriters() {
	for range maxYields {
		before := l.metrics.Records
		l.mu.Unlock()
		runtime.Gosched()
		l.mu.Lock()
		if l.metrics.Records == before {
			return
		}
	}
}

// releaseWriteStage releases the write stage and wakes the goroutines that are waiting for it.
func (l *Log) releaseWriteStage() {
	l.writing = false
	l.stageCond.Broadcast()
}

// finishSealed finishes the sealed segments in order. It releases l.mu during I/O, so Rotate may
// seal more segments in the meantime. If it returns nil, no sealed segment is unfinished.
func (l *Log) finishSealed() error {
	for {
		i := slices.IndexFunc(l.segs, (*segment).needsFinish)
		if i < 0 {
			return nil
		}
		if err := l.finish(l.segs[i]); err != nil {
			return err
		}
	}
}

// runGroup writes g and, if g.sync is set, syncs it. The caller holds l.mu, which runGroup releases
// while it waits or performs I/O.
func (l *Log) runGroup(g *group) {
	err := l.acquireWriteStage(g.sync)
	if l.pending == g {
		l.pending = nil // later commits form a new group
	}
	if err != nil {
		l.complete(g, err)
		return
	}
	s := l.current()
	if s.finished {
		l.releaseWriteStage()
		l.complete(g, ErrClosed)
		return
	}
	g.end = s.end()
	l.unwrittenSince = time.Time{}
	if g.sync {
		g.unsyncedSince, l.unsyncedSince = l.unsyncedSince, time.Time{}
		if n := len(l.inflight); n > 0 {
			g.prev = l.inflight[n-1]
		}
		l.inflight = append(l.inflight, g)
		l.syncing++
	}
	l.frameQueue(s)
	l.pad(s)
	g.endOffset = s.tail
	err = l.write(s, g.endOffset, g.commits > 0)
	if err != nil {
		err = l.fail(err)
	}
	file := s.file
	l.releaseWriteStage()
	if g.sync {
		err = l.syncGroup(g, s, file, err)
	}
	l.complete(g, err)
}

// syncGroup syncs file for g, waits for the previous group and frees the sync slot. err is the
// result of the group's write.
func (l *Log) syncGroup(g *group, s *segment, file vfs.File, err error) error {
	if err == nil {
		err = l.err // an earlier sync may have failed during the write; never sync the file again
	}
	needed := err == nil && file != nil && g.end.After(l.synced)
	if needed {
		l.mu.Unlock()
		began := time.Now()
		if err = file.Sync(); err != nil && mutants.Enabled(mutants.RetryFailedSync) {
			err = file.Sync()
		}
		if err != nil {
			err = fmt.Errorf("sync log %s: %w", s.path, err)
		}
		took := time.Since(began)
		l.mu.Lock()
		l.metrics.Syncs++
		l.metrics.SyncTime += took
	}
	// A successful sync does not prove that the pages of an earlier, failed sync are durable, so g
	// inherits the error of its predecessor.
	if prev := g.prev; prev != nil && !prev.finished {
		prevErr := l.wait(prev)
		l.mu.Lock()
		if err == nil {
			err = prevErr
		}
	} else if prev != nil && err == nil {
		err = prev.err
	}
	if err != nil {
		err = l.fail(err)
	} else {
		s.synced = max(s.synced, g.endOffset)
		if g.end.After(l.synced) {
			l.synced = g.end
		}
		if g.commits > 0 {
			s.hadSyncWaiter, l.concurrent = true, g.commits > 1 || len(l.inflight) > 1
			l.metrics.Groups++
			l.metrics.GroupedCommits += g.commits
			l.metrics.MaxGroup = max(l.metrics.MaxGroup, g.commits)
		}
	}
	l.inflight = slices.DeleteFunc(l.inflight, func(f *group) bool { return f == g })
	l.syncing--
	l.stageCond.Broadcast()
	return err
}

// write writes the framed bytes of s below the offset to, which must be a multiple of the page
// size. If zeroNext is true and the write reaches blocks that were never written, write also zeroes
// the blocks that follow (see zeroAhead). All earlier segments must be finished.
//
// The caller owns the write stage and holds l.mu, which write releases during I/O. This is safe
// because framed bytes never change.
func (l *Log) write(s *segment, to int64, zeroNext bool) error {
	if to <= s.written {
		return nil
	}
	if s.file == nil {
		if err := l.openFile(s); err != nil {
			return err
		}
	}
	pieces, from, initialized := s.pieces(to), s.written, s.initialized
	zeroNext = zeroNext && (l.opts.LowSpace == nil || !l.opts.LowSpace())
	var allocated, n, zeroed int64
	var writes uint64
	l.mu.Unlock()
	err := func() error {
		if to > s.allocated {
			allocated = l.opts.allocation(s.allocated, to)
			if err := s.file.Preallocate(allocated); err != nil {
				return err
			}
		}
		for _, p := range pieces {
			if err := l.writeAt(s, p, from+n); err != nil {
				return err
			}
			n += int64(len(p))
			writes++
		}
		if limit := max(s.allocated, allocated); zeroNext && to > initialized && to+l.page <= limit {
			zeroed = min(zeroAhead, limit-limit%l.page-to)
			writes++
			return l.writeAt(s, zeros[:zeroed], to)
		}
		return nil
	}()
	l.mu.Lock()
	l.metrics.writes += writes
	l.metrics.Bytes += uint64(n + zeroed)
	l.metrics.zeroBytes += uint64(zeroed)
	if err != nil {
		return fmt.Errorf("write log %s at offset %d: %w", s.path, from+n, err)
	}
	completed := s.advanceWritten(to)
	l.unwritten -= completed
	l.writtenBytes += completed
	if !s.sealed {
		l.currentBytes.Store(to)
	}
	s.allocated = max(s.allocated, allocated)
	s.initialized = max(s.initialized, to+zeroed)
	return nil
}

// writeAt performs one write to the file of s and reports its size to Options.OnWrite.
func (l *Log) writeAt(s *segment, p []byte, off int64) error {
	n, err := s.file.WriteAt(p, off)
	if l.opts.OnWrite != nil && n > 0 {
		l.opts.OnWrite(int64(n))
	}
	return err
}
