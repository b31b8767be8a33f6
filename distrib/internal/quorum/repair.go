package quorum

import (
	"context"
	"fmt"
	"math"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// repairing is a read repair under way.
type repairing struct {
	c       *Coordinator
	release func()           // the view under which the record was read
	then    func(*repairing) // called when all nodes have answered; nil: nobody waits

	mu     sync.Mutex // guards what follows
	open   int
	failed []coordinator.ReplicaState
}

// repair gives stale nodes what they miss, and has then called when they have it, or have not taken it: one that is waited
// for. One that is not does not begin where too many are under way. It releases the view of the read when it is over.
func (c *Coordinator) repair(key []byte, res *ReadResult, waited bool, release func(), then func(*repairing)) *repairing {
	limit := c.opts.MaxRepairs
	if waited {
		limit = math.MaxInt // bounded with the operations
	}
	if !c.repairs.TryAcquire(0, limit, math.MaxInt64) {
		c.MarkDirtyAsync(key)
		release()
		return nil
	}
	c.Work.Add(1)
	r := &repairing{c: c, release: release, then: then, open: len(res.Stale)}
	deadline := c.Clock.Now().Add(c.BackgroundTimeout)
	for _, p := range res.Stale {
		q := &core.MergeRequest{Key: key, Record: res.Record, HintFor: p.FallbackFor}
		if p.Node != c.Self {
			c.Async.StartMerge(deadline, p.Node, q, func(err error) { r.came(p, err) })
			continue
		}
		c.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), c.BackgroundTimeout)
			defer cancel()
			r.came(p, c.Async.Merge(ctx, p.Node, q))
		})
	}
	return r
}

// refused are the nodes that have not taken it so far; none of nil.
func (r *repairing) refused() []coordinator.ReplicaState {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.failed)
}

// came takes the answer of a node.
func (r *repairing) came(p Ack, err error) {
	r.c.ObserveReply(p.Node, err)
	r.mu.Lock()
	if err != nil {
		r.failed = note(r.failed, p.Node, p.FallbackFor, fmt.Errorf("repair: %w", err))
	}
	r.open--
	last := r.open == 0
	r.mu.Unlock()
	if !last {
		return
	}
	r.release()
	r.c.repairs.Release(0)
	if r.then != nil {
		r.then(r)
	}
	r.c.Work.Done()
}
