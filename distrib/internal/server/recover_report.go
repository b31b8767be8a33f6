package server

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/damage"
	"github.com/cambiumdb/cambium/distrib/internal/recovery"
	"github.com/cambiumdb/cambium/distrib/internal/topology"
)

var lostOwner = ownerState{records: recovery.Lost, registers: recovery.Lost}

// recoveryReport describes the step from the topology of v to next. It adds the lost nodes to y.
func recoveryReport(v *View, next *core.Topology, lost, survivors []uint64, y survey) (*api.RecoverResponse, error) {
	placement, err := topology.ViewOf(next)
	if err != nil {
		return nil, err
	}
	r := &api.RecoverResponse{Needed: true, MinVersion: next.Reaping.Floor.Minimum}
	if c := v.Topology.Change; c != nil {
		r.InterruptedChange = c.ID
	}
	for _, id := range lost {
		r.Removed, y[id] = append(r.Removed, v.NameOf(id)), lostOwner
	}
	for _, id := range survivors {
		if max(y[id].records, y[id].registers) >= recovery.Accepted {
			r.Emptied = append(r.Emptied, v.NameOf(id))
		}
	}
	for _, g := range placement.ReadRing().Segments() {
		for _, span := range y.splitAtCorruption(g.Nodes, damage.Span{First: g.First.Hi, Last: g.Last.Hi}) {
			if a := y.affectedRange(v, g.Nodes, span); a != nil {
				r.Ranges = append(r.Ranges, a)
			}
		}
	}
	return r, nil
}

// splitAtCorruption divides bounds so that each owner's copy of a part is either corrupt throughout
// or not at all.
func (y survey) splitAtCorruption(owners []uint64, bounds damage.Span) (parts []damage.Span) {
	ends := []uint64{bounds.Last}
	for _, id := range owners {
		for _, span := range y[id].corrupt.Within(bounds) {
			ends = append(ends, span.Last)
			if span.First > bounds.First {
				ends = append(ends, span.First-1)
			}
		}
	}
	slices.Sort(ends)
	first := bounds.First
	for _, last := range slices.Compact(ends) {
		parts, first = append(parts, damage.Span{First: first, Last: last}), last+1
	}
	return parts
}

// affectedRange describes a part from splitAtCorruption, or returns nil if that part is intact. An
// owner whose copy is corrupt counts as lost.
func (y survey) affectedRange(v *View, owners []uint64, span damage.Span) *api.AffectedRange {
	a, here := &api.AffectedRange{First: span.First, Last: span.Last}, survey{}
	var copies []string // emptied nodes that have got the records back from a survivor
	for _, id := range owners {
		name, o := v.NameOf(id), y[id]
		a.Owners = append(a.Owners, name)
		switch {
		case o.corrupt.Has(span.First):
			a.Corrupt, o = append(a.Corrupt, name), lostOwner
		case o.records != recovery.Complete:
		case o.registers >= recovery.Accepted:
			copies = append(copies, name)
		default:
			a.Survivors = append(a.Survivors, name)
		}
		here[id] = o
	}
	if here.damage(owners, recovery.Lost) == recovery.Intact {
		return nil
	}
	if len(a.Survivors) == 0 {
		a.Survivors = copies
	}
	return a
}
