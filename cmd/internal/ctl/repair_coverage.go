package ctl

import (
	"context"
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
)

// repairCoverage checks that kvctl repair --all has covered the whole ring. Each node repairs the
// ranges that it owns when its turn comes. That covers the ring only if all nodes agree on the
// owners, and every owner gets a turn.
type repairCoverage struct {
	rings []*api.RingResponse
	nodes []string // the nodes that have reported a ring
}

// observe records a node's ring. Call it before and after the node's repair.
func (v *repairCoverage) observe(ctx context.Context, c api.ClusterClient, node string) error {
	r, err := c.Ring(ctx, &api.RingRequest{})
	if err != nil {
		return err
	}
	if len(v.rings) == 0 || !sameOwners(v.rings[len(v.rings)-1], r) {
		v.rings = append(v.rings, r)
	}
	v.nodes = append(v.nodes, node)
	return nil
}

// ownersOf returns the members that own the ranges of r during a full repair. The old owners of a
// topology change keep their ranges until its last stage.
func ownersOf(r *api.RingResponse) []*api.Member {
	if r.GetStage() == "clean-up" {
		return r.GetNext()
	}
	return r.GetMembers()
}

// sameOwners reports whether each range has the same first owner in a and b.
func sameOwners(a, b *api.RingResponse) bool {
	return slices.EqualFunc(ownersOf(a), ownersOf(b), func(x, y *api.Member) bool {
		return x.GetId() == y.GetId() && x.GetWeight() == y.GetWeight() && x.GetZone() == y.GetZone()
	})
}

// err returns an error if the repair may have skipped a range.
func (v *repairCoverage) err() error {
	hadNoTurn := func(m *api.Member) bool { return !slices.Contains(v.nodes, m.GetName()) }
	if len(v.rings) == 1 && !slices.ContainsFunc(ownersOf(v.rings[0]), hadNoTurn) {
		return nil
	}
	return &statusError{
		code:       exitUnavailable,
		err:        errors.New("repair: a topology change moved ranges during the repair, so some may have been skipped"),
		suggestion: "wait until kvctl cluster status shows no change, then run the repair again",
	}
}
