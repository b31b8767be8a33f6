package engine

import (
	"context"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/internal/cache"
)

// A flush takes processors, and the device, from those that read and write. While somebody does, it works for a share of the
// time only, as large as what is written asks for, and rests in between: in place of 200 ms in which reads are late there are 800 in
// which few are.

const (
	leastShare = 0.25 // of the time that such work takes
	restMost   = 10 * time.Millisecond
)

// workShare is the share of the time for work that gets on at rate bytes a second while it is done, where so many bytes a
// second are written: twice what keeps up with them, and the more, the further it is behind, from 0 to 1.
func workShare(writes, rate, behind float64) float64 {
	return min(1, max(leastShare, 2*writes/rate)/max(leastShare, 1-behind))
}

// flushShare is that of the flush under way: all the time where somebody is in haste, or nobody reads or writes.
func (db *DB) flushShare() float64 {
	db.lookAtLoad()
	writes, _, busy := db.limiter.seen()
	db.mu.Lock()
	haste := db.background.flushHaste > 0
	db.mu.Unlock()
	if !busy || haste {
		return 1
	}
	v, err := db.pin()
	if err != nil {
		return 1 // it closes
	}
	defer v.unref()
	p := db.pressure(v)
	return workShare(writes, p.flushRate, p.memory)
}

// compactionShare is that of a compaction: half of the time while writes wait for a flush. Else it works on, without Options.GentleCompaction: where the
// engine is most of what a program does, those who read gain more by fewer runs than they lose meanwhile.
func (db *DB) compactionShare() float64 {
	v, err := db.pin()
	if err != nil {
		return 1 // it closes
	}
	defer v.unref()
	p := db.pressure(v)
	if p.flushLeft > 0 && p.memory >= max(0.5, p.runs, p.debt) {
		return 0.5
	}
	if writes, behind, busy := db.limiter.seen(); busy && db.opts.PaceCompactions {
		return workShare(writes, p.drainRate, behind)
	}
	return 1
}

// offer gives the cache a block that was just written: it is likely to be read, and files are past the kernel's page cache. With
// Options.GentleCompaction not while others are at work of whom none reads a table: the first use of memory costs about as much as all else that a flush does.
func (db *DB) offer(k cache.Key, block []byte) {
	if db.opts.AdaptiveCachePrepopulation {
		db.lookAtLoad()
		if _, _, busy := db.limiter.seen(); busy && !db.reads.probing.Load() {
			return
		}
	}
	db.cache.Offer(k, block)
}

// courtesy is a piece of background work that rests now and then.
type courtesy struct {
	db   *DB
	task *task

	mu   sync.Mutex // guards last
	last time.Time  // when the last rest ended
}

func newCourtesy(db *DB, t *task) courtesy { return courtesy{db: db, task: t, last: time.Now()} }

// rest waits for so long that what was done since the last rest took share of the time. Rests shorter than the grain of
// timers are saved up. It returns the error of ctx as soon as that ends.
func (c *courtesy) rest(ctx context.Context, share func() float64) error {
	s := share()
	c.mu.Lock()
	rest := min(restMost, time.Duration(float64(time.Since(c.last))*(1-s)/s))
	c.mu.Unlock()
	if rest < grain {
		return nil
	}
	defer c.rested()
	c.db.paces.rest(c.task, rest)
	return pause(ctx, rest)
}

func (c *courtesy) rested() {
	c.mu.Lock()
	c.last = time.Now()
	c.mu.Unlock()
}

// flushTurn is a compaction.Limiter for a flush, which writes as many bytes as it likes.
type flushTurn struct{ courtesy }

// Wait implements compaction.Limiter.
func (t *flushTurn) Wait(ctx context.Context, _ int) error { return t.rest(ctx, t.db.flushShare) }
