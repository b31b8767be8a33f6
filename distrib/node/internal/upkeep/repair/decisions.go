package repair

import (
	"cmp"
	"context"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// maxFailedKeys is the number of unreadable keys at which spreadDecisions gives up on a range. One
// key must not keep the others unrepaired, but without a quorum each key costs a timeout.
const maxFailedKeys = 3

// spreadDecisions gives nodes the linearizable writes in a token range that they have accepted but
// not learned. A proposer leaves such writes if it fails before it has announced its decisions.
//
// The caller must run the range's exchange first. The exchange arms each node's
// antientropy.RepairTracker, so a node marks the key dirty if a delayed Accept arrives afterwards.
//
// An error wraps linear.ErrTooLarge only if every failed key is too large for its register. A retry
// then fails too, until a client overwrites those keys.
func (s *Repairer) spreadDecisions(ctx context.Context, nodes []uint64, first, last uint64, limits *antientropy.Limits) error {
	if mutants.Enabled(mutants.RepairOnlyRecords) {
		return nil
	}
	var readErr error // of the first key in failed
	var sizeErr error // of the first key that is too large
	failed := map[string]bool{}
	spread := func(page []core.PageEntry) error {
		for _, k := range page {
			if failed[string(k.Key)] {
				continue
			}
			record, err := s.readDecided(ctx, k.Key)
			if errors.Is(err, linear.ErrTooLarge) {
				s.opts.Logger.Warn("cannot repair a key until a client overwrites it", "key", string(k.Key), "error", err)
				sizeErr = cmp.Or(sizeErr, err)
			} else if err != nil {
				failed[string(k.Key)] = true
				readErr = cmp.Or(readErr, err)
			}
			if len(failed) == maxFailedKeys {
				return readErr
			}
			if err := s.sendRecord(ctx, nodes, k.Key, record); err != nil {
				return err
			}
		}
		return nil
	}
	q := core.KeysRequest{First: first, Last: last, Content: core.ListUnlearned}
	visit := func(page []core.PageEntry) error {
		if len(page) == 0 {
			return nil
		}
		return limits.Run(ctx, core.MaxStoreValueBytes, func() error { return spread(page) }) // the sizes are not known
	}
	for _, node := range nodes {
		if err := antientropy.ListRegisters(ctx, s.opts.Transport, node, q, s.opts.Copies.Throttle, visit); err != nil {
			return err
		}
	}
	return cmp.Or(readErr, sizeErr)
}

func (s *Repairer) readDecided(ctx context.Context, key []byte) (core.Record, error) {
	record, err := s.opts.ReadDecided(ctx, key)
	if err != nil {
		return nil, fmt.Errorf("repair the latest linearizable write of %q: %w", key, err)
	}
	return record, nil
}

func (s *Repairer) sendRecord(ctx context.Context, nodes []uint64, key []byte, record core.Record) error {
	if len(record) == 0 {
		return nil
	}
	for _, node := range nodes {
		if err := s.opts.Copies.Throttle(ctx, core.PageEntry{Key: key, Record: record}.Bytes()); err != nil {
			return err
		}
		if _, err := s.opts.Transport.Merge(ctx, node, &core.MergeRequest{Key: key, Record: record}); err != nil {
			return &antientropy.NodeError{Node: node, Err: err}
		}
	}
	return nil
}
