package engine

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/compaction"
)

// The buffers of the WAL, flushes and compactions.
//
// The buffers of one database fit in heapBytes. Databases that share a pool stay within it as
// follows:
//
//  1. Each database sizes its buffers by its share of the budget, down to a minimum.
//  2. A job waits while the running jobs of its kind hold jobBufferLimit. Flushes never wait for
//     compactions.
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
// share. It is a power of two from 64 KiB to 1 MiB.
func (p *poolMember) bufferBytes(divisor int64) int {
	return 1 << min(20, max(16, bits.Len64(uint64(p.share()/divisor))-1))
}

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

// admitJob waits until buffers has room for a job that needs the given bytes, and charges them. The
// caller must call done unless there is an error.
func (p *poolMember) admitJob(ctx context.Context, buffers *semaphore.Weighted, bytes int64) (done func(), _ error) {
	if bytes == 0 || p.databases.Load() == 1 {
		return func() {}, nil
	}
	weight := min(bytes, p.jobBufferLimit()/2) // no job excludes all others
	if err := buffers.Acquire(ctx, weight); err != nil {
		return nil, err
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

// runCompaction calls compaction.Run once the pool has room for its buffers.
func (p *poolMember) runCompaction(ctx context.Context, env *compaction.Env, plan *compaction.Plan) (*compaction.Result, error) {
	done, err := p.admitJob(ctx, p.compactionBuffers, env.RunMemory(plan))
	if err != nil {
		return nil, err
	}
	defer done()
	return compaction.Run(ctx, env, plan)
}
