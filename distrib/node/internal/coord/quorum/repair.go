package quorum

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// readRepair is a read repair in flight.
type readRepair struct {
	c           *Coordinator
	slot        admission.Slot
	key         []byte
	releaseView func()            // releases the view of the get
	done        func(*readRepair) // called after the last reply; nil for a background repair

	mu      sync.Mutex // guards the fields below
	pending int
	failed  []coordinator.ReplicaState
}

// startRepair sends the merged record to the stale replicas. After the last reply it releases the
// view and calls done, if that is not nil.
//
// A record from the register may be new to all owners, so nothing else would make them converge.
// A background repair also sends it to the owners that the get did not ask. Otherwise the key is
// marked dirty. So is any key whose repair fails, for example behind large values on a slow link.
//
// If the caller does not wait for the repair and MaxRepairs is reached, startRepair only marks the
// key dirty, releases the view and returns nil.
func (c *Coordinator) startRepair(key []byte, res *ReadResult, waited bool, release func(), done func(*readRepair)) *readRepair {
	slot, err := c.repairs.Acquire(0, 0, waited) // admission control already limits waiting gets
	if err != nil {
		c.MarkDirtyAsync(key)
		release()
		return nil
	}
	c.Work.Add(1)
	targets := res.Stale
	if !waited {
		targets = slices.Concat(targets, res.unasked)
	} else if len(res.unasked) > 0 {
		c.MarkDirtyAsync(key)
	}
	r := &readRepair{c: c, slot: slot, key: key, releaseView: release, done: done, pending: len(targets)}
	deadline := c.Clock.Now().Add(c.BackgroundTimeout)
	for _, p := range targets {
		q := &core.MergeRequest{Key: key, Record: res.Record, HintFor: p.FallbackFor}
		if res.hasRegister && !waited {
			q.Sync = core.SyncLater // a read right after a write is common, and the register is durable
		}
		if p.Node != c.Self {
			c.Transport.StartMerge(deadline, p.Node, q, func(_ int, err error) { r.handleReply(p, err) })
			continue
		}
		c.Go(func() {
			ctx, cancel := context.WithTimeout(context.Background(), c.BackgroundTimeout)
			defer cancel()
			_, err := c.Transport.Merge(ctx, p.Node, q)
			r.handleReply(p, err)
		})
	}
	return r
}

// failures returns the replicas whose repair has failed so far. r may be nil.
func (r *readRepair) failures() []coordinator.ReplicaState {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	return slices.Clone(r.failed)
}

// handleReply handles the reply of one stale replica.
func (r *readRepair) handleReply(p target, err error) {
	r.c.ObserveReply(p.Node, err)
	if err != nil {
		r.c.MarkDirtyAsync(r.key)
	}
	r.mu.Lock()
	if err != nil {
		r.failed = noteReply(r.failed, p.Node, p.FallbackFor, fmt.Errorf("read repair: %w", err))
	}
	r.pending--
	last := r.pending == 0
	r.mu.Unlock()
	if !last {
		return
	}
	r.releaseView()
	r.slot.Release()
	if r.done != nil {
		r.done(r)
	}
	r.c.Work.Done()
}
