package repair

import (
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// maxFailedKeys is the number of failures at which spreadDecisions gives up on a range. One key
// must not keep the others unrepaired, but without a quorum each key costs a timeout.
const maxFailedKeys = 8

// spreadDecisions gives nodes the linearizable writes in a token range that they have accepted but
// not learned. A proposer leaves such writes if it fails before it has announced its decisions.
//
// The caller must run the range's exchange first. The exchange arms each node's
// antientropy.RepairTracker, so a node marks the key dirty if a delayed Accept arrives afterwards.
func (s *Repairer) spreadDecisions(ctx context.Context, nodes []uint64, first, last uint64) error {
	if mutants.Enabled(mutants.RepairOnlyRecords) {
		return nil
	}
	var failures []error
	spread := func(page []core.PageEntry) error {
		for _, k := range page {
			if err := s.spreadDecision(ctx, nodes, k.Key); err != nil {
				failures = append(failures, fmt.Errorf("repair the latest linearizable write of %q: %w", k.Key, err))
			}
			if len(failures) == maxFailedKeys {
				return failures[0]
			}
		}
		return nil
	}
	q := core.KeysRequest{First: first, Last: last, Content: core.ListUnlearned}
	for _, node := range nodes {
		if err := antientropy.ListRegisters(ctx, s.opts.Transport, node, q, s.throttle, spread); err != nil {
			return err
		}
	}
	if len(failures) > 0 {
		return failures[0]
	}
	return nil
}

func (s *Repairer) spreadDecision(ctx context.Context, nodes []uint64, key []byte) error {
	record, err := s.opts.ReadDecided(ctx, key)
	if errors.Is(err, linear.ErrTooLarge) { // a retry would fail too, until a client overwrites the key
		s.opts.Logger.Warn("cannot repair the latest linearizable write of a key", "key", string(key), "error", err)
		return nil
	}
	if err != nil || len(record) == 0 {
		return err
	}
	for _, node := range nodes {
		if err := s.throttle(ctx, core.PageEntry{Key: key, Record: record}.Bytes()); err != nil {
			return err
		}
		if _, err := s.opts.Transport.Merge(ctx, node, &core.MergeRequest{Key: key, Record: record}); err != nil {
			return &antientropy.NodeError{Node: node, Err: err}
		}
	}
	return nil
}
