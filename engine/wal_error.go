package engine

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/wal"
)

// walErrorHandler resumes writes after a WAL write or sync has failed. The state of the failed WAL
// on disk is unknown, so it is never written again. Instead the handler flushes the published
// contents of the memtables and creates a new WAL. One manifest edit adds the tables and advances
// the log number past the failed WAL. All writes fail until that edit is durable.
type walErrorHandler struct {
	db *DB

	mu      sync.Mutex    // guards the fields below
	err     error         // why the WAL failed; nil while it is healthy
	running bool          // resumeLoop is running
	done    chan struct{} // closed when resumeLoop exits
}

// handle records that the current WAL has failed and starts resumeLoop. The caller may hold
// queue.publishMu.
func (h *walErrorHandler) handle(err error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.err != nil {
		return
	}
	h.err = err
	h.db.log.Error("WAL failed; rejecting writes until the memtables are flushed and a new WAL is created", "err", err)
	if h.running || h.db.closed.Load() {
		return
	}
	h.running = true
	h.done = make(chan struct{})
	go h.resumeLoop(h.done)
}

// check calls handle if the current WAL has failed. The WAL calls it on any failure, including one
// in the background. Writes that were acknowledged before their sync then become durable even if no
// other write follows. A call from a WAL that has since been replaced is harmless.
func (h *walErrorHandler) check() {
	if log := h.db.currentWAL(); log != nil && log.Err() != nil {
		h.handle(log.Err())
	}
}

// cause returns the error that made the WAL fail, or nil if the WAL is healthy.
func (h *walErrorHandler) cause() error {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.err
}

// stop waits for resumeLoop to exit. The caller must have cancelled the database's context.
func (h *walErrorHandler) stop() {
	h.mu.Lock()
	done := h.done
	h.mu.Unlock()
	if done != nil {
		<-done
	}
}

// resumeLoop calls resume until it succeeds or the database is closed.
func (h *walErrorHandler) resumeLoop(done chan struct{}) {
	db := h.db
	defer close(done)
	for db.ctx.Err() == nil {
		db.queue.stageMu.Lock()
		err := db.resume(db.ctx)
		db.queue.stageMu.Unlock()
		h.mu.Lock()
		if err == nil {
			h.err, h.running, h.done = nil, false, nil
			h.mu.Unlock()
			db.log.Info("replaced the failed WAL; accepting writes again")
			h.check() // the new WAL may have failed while h.err was still set
			db.scheduler.Schedule()
			return
		}
		h.mu.Unlock()
		db.scheduler.FlushDone(fmt.Errorf("replace the failed WAL: %w", err))
		db.scheduler.Sleep(db.opts.tuning.retryDelay)
	}
}

// resume makes one attempt to flush the memtables and replace a failed or closed WAL. The caller
// must hold queue.stageMu, so that no new writes are staged.
func (db *DB) resume(ctx context.Context) (err error) {
	q := &db.queue
	q.waitPublished(q.lastGroup)
	defer db.scheduler.ClaimFlusher()()

	if err := db.recoverManifestWrite(); err != nil {
		return err
	}
	db.mu.Lock()
	groups := append(memtableGroups{db.mem}, db.immutable...)
	db.mu.Unlock()
	var edits familyEdits
	applied := false
	defer func() {
		if !applied {
			db.removeOutputs(edits...)
		}
	}()
	start := time.Now()
	infos, err := db.flushVisible(ctx, &edits, groups, db.visibleSeq.Load())
	if err != nil {
		return err
	}
	num := db.set.NewFileNum()
	header := batch.AppendLogHeader(nil, q.lastSeq+1, 0, 0)
	log, err := wal.Create(db.walOptions(), num, header)
	if err != nil {
		return err
	}
	edits.setLogNum(num)
	db.set.SetLastSeq(q.lastSeq)
	applied = true // from here on, install cleans up after an error
	if err := db.install(edits, func() {
		db.rotateMemtables(num)
		db.removeFlushed(len(groups))
		db.flushedSeq = q.lastSeq
	}); err != nil {
		log.Close()
		return err
	}
	db.mu.Lock()
	old := db.wal
	db.wal = log
	db.mu.Unlock()
	q.publishMu.Lock()
	q.failed = nil
	db.visibleSeq.Store(q.lastSeq) // the sequence numbers of the failed writes stay unused
	q.publishCond.Broadcast()
	q.publishMu.Unlock()
	for _, g := range groups {
		g.Unref()
	}
	segments := old.Segments()
	old.Close()
	for _, n := range segments {
		if err := db.fs.Remove(filename.Path(db.dir, filename.Log, n)); err != nil {
			db.log.Warn("cannot remove a segment of the replaced WAL", "file", filename.Base(filename.Log, n), "err", err)
		}
	}
	db.scheduler.FlushDone(nil)
	db.reportFlush(infos, start)
	return nil
}

// flushVisible writes the entries of groups up to sequence number visible to tables, and adds the
// tables to edits.
func (db *DB) flushVisible(ctx context.Context, edits *familyEdits, groups memtableGroups, visible uint64) ([]FlushInfo, error) {
	published := &memtableGroup{}
	defer published.Unref()
	for _, g := range groups {
		for _, m := range g.members {
			if m.lastSeq.Load() > visible {
				m = m.copyUpTo(visible)
			} else {
				m.Ref()
			}
			published.members = append(published.members, m)
			published.bytes.Add(m.Bytes())
		}
	}
	return db.writeL0Tables(ctx, nil, edits, published)
}

// copyUpTo returns a new memtable with the entries of m up to sequence number visible.
func (m *memTable) copyUpTo(visible uint64) *memTable {
	out := m.family.newMemTable(m.Bytes())
	out.firstSeq = m.firstSeq
	out.lastSeq.Store(visible)
	it := m.NewIterator()
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		if k := it.Key(); k.Seq() <= visible {
			out.Add(k, it.Value())
		}
	}
	for _, t := range m.RangeDels().List() {
		if t.Seq <= visible {
			out.AddRangeDelete(t.Start, t.End, t.Seq)
		}
	}
	return out
}
