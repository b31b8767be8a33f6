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

// readRepair is a read repair under way.
type readRepair struct {
	c           *Coordinator
	releaseView func()            // the view under which the record was read
	done        func(*readRepair) // called when all nodes have answered; nil: nobody waits

	mu      sync.Mutex // guards what follows
	pending int
	failed  []coordinator.ReplicaState
}

// startRepair gives stale nodes what they miss, and has then called when they have it, or have not taken it: one that is waited
// for. One that is not does not begin where too many are under way. It releases the view of the read when it is over.
func (c *Coordinator) startRepair(key []byte, res *ReadResult, waited bool, release func(), done func(*readRepair)) *readRepair {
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
	r := &readRepair{c: c, releaseView: release, done: done, pending: len(res.Stale)}
	deadline := c.Clock.Now().Add(c.BackgroundTimeout)
	for _, p := range res.Stale {
		q := &core.MergeRequest{Key: key, Record: res.Record, HintFor: p.FallbackFor}
		if p.Node != c.Self {
			c.Async.StartMerge(deadline, p.Node, q, func(err error) { r.handleReply(p, err) })
			continue
		}
		c.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), c.BackgroundTimeout)
			defer cancel()
			r.handleReply(p, c.Async.Merge(ctx, p.Node, q))
		})
	}
	return r
}

// failures are the nodes that have not taken it so far; none of nil.
func (r *readRepair) failures() []coordinator.ReplicaState {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.failed)
}

// handleReply takes the answer of a node.
func (r *readRepair) handleReply(p target, err error) {
	r.c.ObserveReply(p.Node, err)
	r.mu.Lock()
	if err != nil {
		r.failed = noteReply(r.failed, p.Node, p.FallbackFor, fmt.Errorf("repair: %w", err))
	}
	r.pending--
	last := r.pending == 0
	r.mu.Unlock()
	if !last {
		return
	}
	r.releaseView()
	r.c.repairs.Release(0)
	if r.done != nil {
		r.done(r)
	}
	r.c.Work.Done()
}
