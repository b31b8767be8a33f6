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

// restoreRegisters has a node that is new, or has lost its store, take part in the registers of its keys: package register says
// why so. It ends once that is done.
func (n *Node) restoreRegisters(ctx context.Context) {
	lastErr := ""
	for wait := tick / 20; n.registers.RejoinEpoch() != 0; wait = min(2*wait, tick) {
		err := n.tryRestoreRegisters(ctx)
		switch {
		case err == nil:
			n.cfg.Logger.Info("the node takes part in all registers of its keys", "epoch", n.epoch())
			return
		case ctx.Err() == nil && err.Error() != lastErr: // said once
			lastErr = err.Error()
			n.cfg.Logger.Info("registers are not restored yet", "error", err)
		}
		select {
		case <-time.After(wait):
		case <-ctx.Done():
			return
		}
	}
}

// tryRestoreRegisters tries once.
func (n *Node) tryRestoreRegisters(ctx context.Context) error {
	if n.registers.Lost() {
		if err := n.rejoin(ctx); err != nil {
			return err
		}
	}
	own, _ := n.segments(antientropy.TokenRange{Last: math.MaxUint64})
	fenced := map[uint64]error{} // why a node cannot be copied from, by those asked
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

// rejoin begins an epoch of which no proposer has heard from this node before. That in which it has joined is one.
func (n *Node) rejoin(ctx context.Context) error {
	if !n.justJoined {
		err := n.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			next := *t
			next.Epoch++
			return &next
		})
		if err != nil {
			return fmt.Errorf("begin an epoch: %w", err)
		}
	}
	return n.registers.Rejoin(n.epoch())
}

// copyRegisters takes over what others have accepted of a stretch, from so many of its owners that nothing decided can be missing.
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

// checkFenced says why another node may still take requests of before this one came back; nil: it does not.
func (n *Node) checkFenced(ctx context.Context, id uint64) error {
	v := n.view()
	m := v.members[id]
	ctx, cancel := context.WithTimeout(ctx, 2*tick)
	defer cancel()
	r, err := n.queryStage(ctx, m, &api.StageRequest{ClusterId: v.topology.ClusterID, Epoch: v.topology.Epoch})
	switch since := n.registers.RejoinEpoch(); {
	case err != nil:
		return fmt.Errorf("%s does not say which epoch it has: %w", m.Name, err)
	case r.OldestEpoch < since:
		return fmt.Errorf("%s has operations of epoch %d under way, this node came back in %d", m.Name, r.OldestEpoch, since)
	}
	return nil
}
