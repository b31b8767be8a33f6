package repair

import (
	"context"
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// repairAroundDamage repairs the tokens of a range that none of the nodes refuses as damaged, and
// returns those that stay unrepaired.
func (s *Repairer) repairAroundDamage(ctx context.Context, nodes []uint64, bounds ring.Span, limits *antientropy.Limits) (left damage.Tokens) {
	y := s.opts.Recoverer.Survey(ctx, nodes)
	for _, id := range nodes {
		left = left.With(y[id].Corrupt.Within(bounds)...)
	}
	if len(left) == 0 { // the damage has healed, or its node did not answer
		return damage.Tokens{bounds}
	}
	for _, span := range (damage.Tokens{bounds}).Without(left) {
		_, err := s.exchange(ctx, nodes, span.First, span.Last, recovery.RebuildNone, limits)
		if err == nil {
			err = s.spreadDecisions(ctx, nodes, span.First, span.Last, limits)
		}
		if err != nil {
			return left.With(ring.Span{First: span.First, Last: bounds.Last})
		}
	}
	return left
}

// rebuildAroundDamage performs a rebuild's repair of a range while one of the range's owners is
// damaged. It skips the tokens that this node has lost entirely, because healing restores those.
func (s *Repairer) rebuildAroundDamage(ctx context.Context, nodes []uint64, first, last uint64, mode recovery.Rebuild) error {
	bounds := ring.Span{First: first, Last: last}
	if err := s.shareLoss(ctx, nodes, bounds); err != nil {
		return err
	}
	return s.rebuildTokens(ctx, nodes, s.opts.Store.Lost().Records.Outside(bounds), mode)
}

// rebuildTokens repairs tokens across nodes. After a crash, it treats a damaged peer like one that
// is down. If that is the last peer, or if this node's own damage cannot heal, it skips the damaged
// tokens instead. The caller keeps them dirty.
func (s *Repairer) rebuildTokens(ctx context.Context, nodes []uint64, tokens damage.Tokens, mode recovery.Rebuild) error {
	for _, span := range tokens {
		_, err := s.exchange(ctx, nodes, span.First, span.Last, mode, nil)
		switch failed, ok := errors.AsType[*antientropy.NodeError](err); {
		case !ok || !errors.Is(err, core.ErrDamaged) || mode != recovery.RebuildFromLive:
		case failed.Node != s.opts.Self.ID && len(nodes) > 2:
			others := slices.DeleteFunc(slices.Clone(nodes), func(id uint64) bool { return id == failed.Node })
			err = s.rebuildTokens(ctx, others, damage.Tokens{span}, mode)
		case failed.Node != s.opts.Self.ID || s.StorageHealth().Stuck:
			corrupt := s.opts.Recoverer.Survey(ctx, []uint64{failed.Node})[failed.Node].Corrupt
			if corrupt.Overlaps(span.First, span.Last) && !slices.Contains(corrupt, wholeRing) {
				err = s.rebuildTokens(ctx, nodes, damage.Tokens{span}.Without(corrupt), mode)
			}
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// shareLoss ends a deadlock in a range that a rebuild from all owners has failed to copy. That
// rebuild needs every owner, but a corrupt owner may need this node to heal. This node's lost state
// and the corrupt block may have held the only copies of a write, so only an operator can release
// those keys. The node therefore records them as lost too, and the rebuild finishes without them.
func (s *Repairer) shareLoss(ctx context.Context, owners []uint64, bounds ring.Span) error {
	if s.state().Holding() == recovery.Complete {
		return nil
	}
	var blocked damage.Tokens
	y := s.opts.Recoverer.Survey(ctx, owners)
	for _, id := range owners {
		sources := slices.DeleteFunc(slices.Clone(owners), func(other uint64) bool { return other == id })
		switch o := y[id]; {
		case o.Err != nil:
			return o.Err
		case id == s.opts.Self.ID, intersectsMajorities(sources, len(owners), y):
		case !slices.Contains(o.Corrupt, wholeRing): // otherwise its quarantine has not bounded the damage
			blocked = blocked.With(o.Corrupt.Within(bounds)...)
		}
	}
	if len(blocked.Keys().Without(s.opts.Store.Lost().Records)) == 0 {
		return nil
	}
	if err := s.sched.Wait(ctx, s.healer.idle, sched.Forever); err != nil {
		return err
	}
	defer sched.Notify(s.healer.idle)
	s.opts.Logger.Warn("rebuilding without the ranges that are corrupt on another replica", "ranges", len(blocked))
	return s.markLost(ctx, blocked.Keys())
}

// copyRegistersAroundDamage is like rebuildAroundDamage, for the registers that one of owners has.
func (s *Repairer) copyRegistersAroundDamage(
	ctx context.Context, copier *antientropy.RegisterCopier, from uint64, owners []uint64, bounds ring.Span,
) (bytes int, _ error) {
	for _, span := range s.opts.Store.Lost().Registers.Outside(bounds) {
		n, err := copier.Copy(ctx, from, core.KeysRequest{First: span.First, Last: span.Last})
		bytes += n
		if errors.Is(err, core.ErrDamaged) {
			err = errors.Join(err, s.shareLoss(ctx, owners, span))
		}
		if err != nil {
			return bytes, err
		}
	}
	return bytes, nil
}
