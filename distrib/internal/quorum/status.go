package quorum

import (
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// OpStatus reports whether an earlier write took effect.
type OpStatus uint8

// The possible statuses of a write.
const (
	NotSeen        OpStatus = iota // no replica that replied has the write, but it may still arrive
	Committed                      // a replica has the write, or a later write that saw it
	HistoryExpired                 // too many writes have followed for the replicas to tell
	Aborted                        // the key's register guarantees that the write never takes effect
)

// String returns the name of the status.
func (f OpStatus) String() string {
	return [...]string{"NOT_SEEN", "COMMITTED", "HISTORY_EXPIRED", "ABORTED"}[f]
}

// statusFromRecord derives the status of op from a key's record.
func statusFromRecord(r core.Record, op distrib.OpID, since distrib.Timestamp) OpStatus {
	switch _, state := vclock.FindOp(r, op, uint64(since), true); state {
	case vclock.OpApplied:
		return Committed
	case vclock.OpForgotten:
		return HistoryExpired
	}
	return NotSeen
}

// OpStatus returns the status of a write whose outcome was unknown, and the replicas that replied.
// It asks all owners of the key, and fallbacks for owners that do not reply. If the key is
// linearizable it also asks the register, which aborts the write if it has not been applied.
// since is the write's WriteOptions.Since.
func (c *Coordinator) OpStatus(ctx context.Context, key []byte, op distrib.OpID, since distrib.Timestamp) (status OpStatus, acks []Ack, err error) {
	if err := distrib.CheckKey(key); err != nil {
		return NotSeen, nil, fmt.Errorf("resolve: %w", err)
	}
	if op == (distrib.OpID{}) {
		return NotSeen, nil, fmt.Errorf("resolve %q: the operation ID is missing", key)
	}
	if _, err := c.Admit(key, len(key)); err != nil {
		return NotSeen, nil, fmt.Errorf("resolve %q: %w", key, err)
	}
	defer c.Release(key, len(key))
	view, release := c.View()
	defer release()
	nodes := c.readCandidates(view, ring.TokenOf(key), false)
	e := &coordinator.Error{Op: "resolve", Key: key, Outcome: coordinator.Failed, Need: 1, NodeName: c.NodeName}
	var down []uint64
	// Lower the quorum until a read succeeds, so that the result covers as many replicas as
	// possible.
	for need := len(nodes.owners); need > 0; need-- {
		g := c.getAndWait(ctx, key, nodes, need)
		down, e.Owners = g.state.downOwners(), g.state.ownerIDs()
		if g.outcome == coordinator.OK {
			status = statusFromRecord(g.result.Record, op, since)
			if g.result.Linearizable {
				status, err = c.registerOpStatus(ctx, key, op, since, status)
			} else if status == NotSeen && mayBeReaped(view.Floor(), &WriteOptions{Since: since, Retried: true}, 0) {
				status = HistoryExpired
			}
			return status, g.result.Acks, err
		}
		e.Replicas, e.Err = g.replicas, g.err
		if e.Err != nil {
			break
		}
	}
	e.Replicas = append(e.Replicas, coordinator.DownReplicas(down)...)
	return NotSeen, nil, e
}

// registerOpStatus asks the key's register for the status of op. seen is the status according to
// the replicas, which may hold an eventual write that the register does not remember.
func (c *Coordinator) registerOpStatus(ctx context.Context, key []byte, op distrib.OpID, since distrib.Timestamp, seen OpStatus) (OpStatus, error) {
	r, err := coordinator.Await(ctx, func(done func(*linear.Result, error)) func(error) {
		return c.opts.Linear.StartAdmitted(key, register.Operation{Kind: register.OpStatus, ID: op, Since: since}, done)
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
