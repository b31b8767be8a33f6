package server

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// recoveryReport describes the step from the topology of v to next. It adds the lost nodes to y.
func recoveryReport(v *View, next *core.Topology, lost, survivors []uint64, y recovery.Survey) (*api.RecoverResponse, error) {
	placement, err := topology.ViewOf(next)
	if err != nil {
		return nil, err
	}
	r := &api.RecoverResponse{Needed: true, MinVersion: next.Reaping.Floor.Minimum}
	if c := v.Topology.Change; c != nil {
		r.InterruptedChange = c.ID
	}
	for _, id := range lost {
		r.Removed, y[id] = append(r.Removed, v.NameOf(id)), recovery.LostOwner()
	}
	for _, id := range survivors {
		if max(y[id].Records, y[id].Registers) >= recovery.Accepted {
			r.Emptied = append(r.Emptied, v.NameOf(id))
		}
	}
	for _, g := range placement.ReadRing().Segments() {
		for _, span := range splitAtCorruption(y, g.Nodes, g.Span()) {
			if a := affectedRange(v, y, g.Nodes, span); a != nil {
				r.Ranges = append(r.Ranges, a)
			}
		}
	}
	return r, nil
}

// splitAtCorruption divides bounds so that each owner's copy of a part is either corrupt throughout
// or not at all.
func splitAtCorruption(y recovery.Survey, owners []uint64, bounds ring.Span) (parts []ring.Span) {
	ends := []uint64{bounds.Last}
	for _, id := range owners {
		for _, span := range y[id].Corrupt.Within(bounds) {
			ends = append(ends, span.Last)
			if span.First > bounds.First {
				ends = append(ends, span.First-1)
			}
		}
	}
	slices.Sort(ends)
	first := bounds.First
	for _, last := range slices.Compact(ends) {
		parts, first = append(parts, ring.Span{First: first, Last: last}), last+1
	}
	return parts
}

// affectedRange describes a part from splitAtCorruption, or returns nil if that part is intact. An
// owner whose copy is corrupt counts as lost.
func affectedRange(v *View, y recovery.Survey, owners []uint64, span ring.Span) *api.AffectedRange {
	a, here := &api.AffectedRange{First: span.First, Last: span.Last}, recovery.Survey{}
	var copies []string // emptied nodes that have got the records back from a survivor
	for _, id := range owners {
		name, o := v.NameOf(id), y[id]
		a.Owners = append(a.Owners, name)
		switch {
		case o.Corrupt.Has(span.First):
			a.Corrupt, o = append(a.Corrupt, name), recovery.LostOwner()
		case o.Records != recovery.Complete && o.Records != recovery.Unverified:
		case o.Registers >= recovery.Accepted:
			copies = append(copies, name)
		default:
			a.Survivors = append(a.Survivors, name)
		}
		here[id] = o
	}
	if here.Damage(owners, recovery.Lost) == recovery.Intact {
		return nil
	}
	if len(a.Survivors) == 0 {
		a.Survivors = copies
	}
	return a
}
