package memory

import (
	"context"
	"math/bits"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/internal/lsm/pacing"
)

// The buffers of the WAL, flushes and compactions.
//
// The buffers of one database fit in heapBytes. Databases that share a pool stay within it as
// follows:
//
//  1. Each database sizes its buffers by its share of the budget, down to a minimum.
//  2. A job waits while the running jobs of its kind hold JobBufferLimit. Flushes never wait for
//     compactions. A job stops waiting before the delay can fail a write, however many slow
//     jobs are ahead of it.
//  3. All buffers are charged to the pool, so the block cache makes up for any excess.

const (
	// These keep the writes to the WAL reasonably large in a pool of many databases.
	minWALBacklog    = 16 << 10
	steadyWALBacklog = 64 << 10
	// walOverheadBytes covers a WAL's compressor and its partly filled blocks.
	walOverheadBytes = 128 << 10
	// JobLease is the time after which a running job no longer keeps others waiting. A disk that
	// hangs, a low rate limit or a callback that blocks therefore cannot stop the other databases.
	JobLease = 5 * time.Second
)

// Share returns the part of the budget by which each database sizes its buffers.
func (p *Pool) Share() int64 { return p.Budget / max(1, p.Databases.Load()) }

// BufferBytes returns the size of an I/O buffer that takes the given fraction of the database's
// share. It is a power of two from 64 KiB to 1 MiB, and at most 512 KiB in a budget below 256 MiB.
func (p *Member) BufferBytes(divisor int64) int {
	limit := min(p.Share()/divisor, max(512<<10, p.Budget/256))
	return 1 << min(20, max(16, bits.Len64(uint64(limit))-1))
}

// WriteBuffer returns the size of the writes to tables and blob files.
func (p *Member) WriteBuffer() int { return p.BufferBytes(32) }

// WALBacklog returns the bytes of records that may wait for the device of this database's WAL. A
// database that keeps writing may use the part of the idle ones, up to steadyWALBacklog.
func (p *Member) WALBacklog() int64 {
	total := max(1<<20, p.Budget/64)
	bytes := max(minWALBacklog, total/max(1, p.Databases.Load()))
	if p.writing.Load() == 1 {
		bytes = max(bytes, min(steadyWALBacklog, total/max(1, p.writers.Load())))
	}
	return bytes
}

// ChargeWAL charges the buffers of the WAL if the last sequence number has changed since the
// previous call. An idle WAL has released them. Only the maintenance loop calls it.
func (p *Member) ChargeWAL(seq uint64) {
	var bytes, writing int64
	if seq != p.walSeq && p.Databases.Load() > 1 {
		// The records are in memory and in the backlog file.
		bytes = 2*p.WALBacklog() + walOverheadBytes
		writing = 1
	}
	p.writers.Add(writing - p.writing.Swap(writing))
	p.Charge(Buffers, bytes-p.walCharge)
	p.walSeq = seq
	p.walCharge = bytes
}

// JobBufferLimit returns the bytes that the buffers of all flushes, or of all compactions, may
// take.
func (p *Pool) JobBufferLimit() int64 { return p.Budget / 16 }

// AdmitJob waits until buffers has room for a job that needs the given bytes, and charges them. It
// calls urgent after each interval, and stops waiting if that returns true. The caller
// must call done unless there is an error.
func (p *Member) AdmitJob(
	ctx context.Context, buffers *semaphore.Weighted, bytes int64, interval time.Duration, urgent func() bool,
) (done func(), _ error) {
	if bytes == 0 || p.Databases.Load() == 1 {
		return func() {}, nil
	}
	weight := min(bytes, p.JobBufferLimit()/2) // no job excludes all others
	wait, stopWaiting := context.WithCancel(ctx)
	defer stopWaiting()
	go func() {
		for pacing.Sleep(wait, interval) == nil {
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
	p.Charge(Buffers, bytes)
	release := sync.OnceFunc(func() { buffers.Release(weight) })
	lease := time.AfterFunc(JobLease, release)
	return func() {
		lease.Stop()
		p.Charge(Buffers, -bytes)
		release()
	}, nil
}
