package engine

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// The buffers of the WAL, flushes and compactions.
//
// The buffers of one database fit in heapBytes. Databases that share a pool stay within it as
// follows:
//
//  1. Each database sizes its buffers by its share of the budget, down to a minimum.
//  2. A job waits while the running jobs of its kind hold jobBufferLimit. Flushes never wait for
//     compactions. A job stops waiting before the delay can fail a write, however many slow
//     jobs are ahead of it.
//  3. All buffers are charged to the pool, so the block cache makes up for any excess.

const (
	// These keep the writes to the WAL reasonably large in a pool of many databases.
	minWALBacklog    = 16 << 10
	steadyWALBacklog = 64 << 10
	// walOverheadBytes covers a WAL's compressor and its partly filled blocks.
	walOverheadBytes = 128 << 10
	// jobLease is the time after which a running job no longer keeps others waiting. A disk that
	// hangs, a low rate limit or a callback that blocks therefore cannot stop the other databases.
	jobLease = 5 * time.Second
)

// share returns the part of the budget by which each database sizes its buffers.
func (p *MemoryPool) share() int64 { return p.budget / max(1, p.databases.Load()) }

// bufferBytes returns the size of an I/O buffer that takes the given fraction of the database's
// share. It is a power of two from 64 KiB to 1 MiB, and at most 512 KiB in a budget below 256 MiB.
func (p *poolMember) bufferBytes(divisor int64) int {
	limit := min(p.share()/divisor, max(512<<10, p.budget/256))
	return 1 << min(20, max(16, bits.Len64(uint64(limit))-1))
}

// writeBuffer returns the size of the writes to tables and blob files.
func (p *poolMember) writeBuffer() int { return p.bufferBytes(32) }

// walBacklog returns the bytes of records that may wait for the device of this database's WAL. A
// database that keeps writing may use the part of the idle ones, up to steadyWALBacklog.
func (p *poolMember) walBacklog() int64 {
	total := max(1<<20, p.budget/64)
	bytes := max(minWALBacklog, total/max(1, p.databases.Load()))
	if p.writing.Load() == 1 {
		bytes = max(bytes, min(steadyWALBacklog, total/max(1, p.writers.Load())))
	}
	return bytes
}

// chargeWAL charges the buffers of the WAL if the last sequence number has changed since the
// previous call. An idle WAL has released them. Only maintenanceLoop calls it.
func (p *poolMember) chargeWAL(seq uint64) {
	var bytes, writing int64
	if seq != p.walSeq && p.databases.Load() > 1 {
		// The records are in memory and in the backlog file.
		bytes = 2*p.walBacklog() + walOverheadBytes
		writing = 1
	}
	p.writers.Add(writing - p.writing.Swap(writing))
	p.charge(bufferMemory, bytes-p.walCharge)
	p.walSeq = seq
	p.walCharge = bytes
}

func (p *MemoryPool) jobBufferLimit() int64 { return p.budget / 16 }

// admitJob waits until buffers has room for a job that needs the given bytes, and charges them. It
// calls urgent after each quarter of MaxStall, and stops waiting if that returns true. The caller
// must call done unless there is an error.
func (db *DB) admitJob(ctx context.Context, buffers *semaphore.Weighted, bytes int64, urgent func() bool) (done func(), _ error) {
	p := &db.pool
	if bytes == 0 || p.databases.Load() == 1 {
		return func() {}, nil
	}
	weight := min(bytes, p.jobBufferLimit()/2) // no job excludes all others
	wait, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	go func() {
		for pacing.Sleep(wait, max(recheckInterval, db.opts.MaxStall/4)) == nil {
			if urgent() {
				stopWaiting()
			}
		}
	}()
	if err := buffers.Acquire(wait, weight); err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		weight = 0
	}
	p.charge(bufferMemory, bytes)
	release := sync.OnceFunc(func() { buffers.Release(weight) })
	lease := time.AfterFunc(jobLease, release)
	return func() {
		lease.Stop()
		p.charge(bufferMemory, -bytes)
		release()
	}, nil
}

// admitFlush calls admitJob for a flush of any number of families.
func (db *DB) admitFlush(ctx context.Context) (done func(), _ error) {
	env := compaction.Env{WriteBuffer: db.pool.writeBuffer()}
	return db.admitJob(ctx, db.pool.flushBuffers, env.FlushMemory(), func() bool { return true })
}

// runCompaction calls compaction.Run once the pool has room for its buffers. It may run without
// that room if a write is stalled or Close has begun.
func (db *DB) runCompaction(ctx context.Context, env *compaction.Env, plan *compaction.Plan) (*compaction.Result, error) {
	stalled := func() bool { return db.closed.Load() || db.stall.metrics(walState{}).CurrentCause != "" }
	done, err := db.admitJob(ctx, db.pool.compactionBuffers, env.RunMemory(plan), stalled)
	if err != nil {
		return nil, err
	}
	defer done()
	return compaction.Run(ctx, env, plan)
}
