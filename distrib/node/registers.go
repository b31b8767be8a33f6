package node

import (
	"context"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// restoreRegisters makes a node that is new, or has lost its store, a full Paxos acceptor for its
// keys. It retries until that succeeds or ctx is done. Package register explains why the procedure
// is safe.
func (n *Node) restoreRegisters(ctx context.Context) {
	lastErr := ""
	for wait := tick / 20; n.registers.RejoinEpoch() != 0; wait = min(2*wait, tick) {
		err := n.tryRestoreRegisters(ctx)
		switch {
		case err == nil:
			n.cfg.Logger.Info("the node is now a full Paxos acceptor for all its keys", "epoch", n.epoch())
			return
		case ctx.Err() == nil && err.Error() != lastErr: // do not repeat the same error
			lastErr = err.Error()
			n.cfg.Logger.Info("Paxos registers are not restored yet; will retry", "error", err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
	}
}

// tryRestoreRegisters makes one attempt to rejoin and to copy all of the node's registers from the
// other replicas.
func (n *Node) tryRestoreRegisters(ctx context.Context) error {
	if n.registers.Lost() {
		if err := n.rejoin(ctx); err != nil {
			return err
		}
	}
	own, _ := n.segments(antientropy.TokenRange{Last: math.MaxUint64})
	fenced := map[uint64]error{} // result of checkFenced for each node checked so far
	for _, s := range own {
		if err := n.copyRegisters(ctx, s, fenced); err != nil {
			return err
		}
	}
	if err := n.components.data.Sync(); err != nil {
		return err
	}
	return n.registers.MarkRestored()
}

// rejoin records an epoch in which no proposer can have received a reply from the node's lost
// state. It starts a new epoch, unless the node has just joined the cluster, which started one.
func (n *Node) rejoin(ctx context.Context) error {
	if !n.justJoined {
		err := n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			next := *t
			next.Epoch++
			return &next
		})
		if err != nil {
			return fmt.Errorf("start a new topology epoch: %w", err)
		}
	}
	return n.registers.Rejoin(n.epoch())
}

// copyRegisters copies the acceptor state of a segment from the other replicas. It needs enough of
// them to intersect every majority, so that no decided value can be missed.
func (n *Node) copyRegisters(ctx context.Context, s ring.Segment, fenced map[uint64]error) error {
	var missing error
	left := len(s.Nodes) - len(s.Nodes)/2
	left = min(left, len(s.Nodes)-1)
	for _, id := range s.Nodes {
		if id == n.self.Load().ID {
			continue
		}
		err, asked := fenced[id]
		if !asked {
			err = n.checkFenced(ctx, id)
			fenced[id] = err
		}
		if err == nil {
			err = antientropy.CopyRegisters(ctx, timeoutTransport{n.components.client}, id, s.First.Hi, s.Last.Hi, nil, func(key, state []byte) error {
				_, err := n.components.data.Adopt(key, state)
				return err
			})
		}
		if err != nil {
			missing = errors.Join(missing, err)
			continue
		}
		left--
	}
	if left > 0 {
		return missing
	}
	return nil
}

// checkFenced returns an error if another node may still be running operations from before this
// node's rejoin epoch.
func (n *Node) checkFenced(ctx context.Context, id uint64) error {
	v := n.view()
	m := v.members[id]
	ctx, cancel := context.WithTimeout(ctx, 2*tick)
	defer cancel()
	r, err := n.queryStage(ctx, m, &api.StageRequest{ClusterId: v.topology.ClusterID, Epoch: v.topology.Epoch})
	switch since := n.registers.RejoinEpoch(); {
	case err != nil:
		return fmt.Errorf("query the epoch of node %s: %w", m.Name, err)
	case r.OldestEpoch < since:
		return fmt.Errorf("node %s still has in-flight operations from epoch %d, which precedes this node's rejoin epoch %d", m.Name, r.OldestEpoch, since)
	}
	return nil
}
