package quorum

import (
	"context"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// OpStatus is what became of an operation.
type OpStatus uint8

// The fates.
const (
	NotSeen        OpStatus = iota // no node that answered knows it; it may still come
	Committed                      // its write is there, or one that has seen it
	HistoryExpired                 // more has been written since than is remembered
	Aborted                        // it did not happen and never will: the key is linearizable, and its register has seen to that
)

// String returns the fate's name.
func (f OpStatus) String() string {
	return [...]string{"NOT_SEEN", "COMMITTED", "HISTORY_EXPIRED", "ABORTED"}[f]
}

// statusFromRecord reads from a record what became of op.
func statusFromRecord(r core.Record, op distrib.OpID) OpStatus {
	switch {
	case vclock.IndexOfOp(r, op) >= 0:
		return Committed
	case slices.ContainsFunc(r, func(s distrib.Sibling) bool { return s.Past.MayHaveEvicted() }):
		return HistoryExpired
	}
	return NotSeen
}

// OpStatus finds out what became of a write whose outcome was unknown. It asks all nodes of the key, and who stands in
// for those that do not answer; places are those that answered. Where one says that the key is linearizable, its register
// is asked: a write that has not happened is cancelled.
func (c *Coordinator) OpStatus(ctx context.Context, key []byte, op distrib.OpID) (status OpStatus, acks []Ack, err error) {
	if err := distrib.CheckKey(key); err != nil {
		return NotSeen, nil, fmt.Errorf("resolve: %w", err)
	}
	if op == (distrib.OpID{}) {
		return NotSeen, nil, fmt.Errorf("resolve %q: the operation has no name", key)
	}
	if err := c.Admit(len(key)); err != nil {
		return NotSeen, nil, fmt.Errorf("resolve %q: %w", key, err)
	}
	defer c.Release(len(key))
	view, release := c.View()
	defer release()
	nodes := c.readCandidates(view, ring.TokenOf(key), false)
	e := &coordinator.Error{Op: "resolve", Key: key, Outcome: coordinator.Failed, Need: 1, NodeName: c.NodeName}
	var down []uint64
	for need := len(nodes.owners); need > 0; need-- { // as many as answer, and then all that these hold
		g := c.getAndWait(ctx, key, nodes, need)
		if down, e.Owners = g.state.downOwners(), g.state.ownerIDs(); g.outcome == coordinator.OK {
			if status = statusFromRecord(g.result.Record, op); g.result.Linearizable {
				status, err = c.registerOpStatus(ctx, key, op, status)
			}
			return status, g.result.Acks, err
		}
		if e.Replicas, e.Err = g.replicas, g.err; e.Err != nil {
			break
		}
	}
	e.Replicas = append(e.Replicas, coordinator.DownReplicas(down)...)
	return NotSeen, nil, e
}

// registerOpStatus asks a key's register. seen is what the replicas' records say: an eventual write may have gone astray there.
func (c *Coordinator) registerOpStatus(ctx context.Context, key []byte, op distrib.OpID, seen OpStatus) (OpStatus, error) {
	r, err := coordinator.Await(ctx, func(done func(*linear.Result, error)) func(error) {
		return c.opts.Linear.StartAdmitted(key, register.Operation{Kind: register.OpStatus, ID: op}, done)
	})
	switch {
	case err != nil:
		return NotSeen, err
	case r.Verdict == register.Aborted:
		return Aborted, nil
	case r.Verdict == register.HistoryExpired && seen != Committed:
		return HistoryExpired, nil
	}
	return Committed, nil
}
