package sim

import (
	"context"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// forceRecovery simulates kvctl cluster recover, and checks its report. It does not wait for the
// recovery to finish.
func (w *world) forceRecovery(ctx context.Context, p *process) error {
	if p.View() == nil {
		return errBroken
	}
	q, t := &api.RecoverRequest{}, w.meta.topology
	if w.meta.isLost { // a cached topology may predate the end of a join
		t = p.View().Topology
	}
	for _, m := range slices.Concat(t.Members, t.Joining) {
		if w.nodes[m.ID-1].left {
			q.Lost = append(q.Lost, m.Name)
		}
	}
	harmsDone, wasStarting, before := w.harmsDone, p.n.process == nil, map[*node]faultRecord{}
	for _, n := range w.nodes {
		n.harm()
		before[n] = n.faultRecord
	}
	w.remedies.forcing = true
	report, err := p.Recoverer.Recover(ctx, q)
	if report.GetNeeded() && w.harmsDone == harmsDone {
		w.count("operator", "a recovery is forced")
		if wasStarting {
			w.count("operator", "a recovery is forced through a starting node")
		}
		w.checkReport(report, q.Lost, before)
	}
	if err == nil && w.harmsDone == harmsDone {
		w.remedies.mustForce = false
	}
	return err
}

// checkReport compares the report of a forced recovery with the harms of the nodes. A node may have
// recovered during the call, so the report must list the harms that remain, and may list the
// earlier ones.
func (w *world) checkReport(r *api.RecoverResponse, lost []string, before map[*node]faultRecord) {
	isEmptied := func(n *node) bool {
		return n.harm()&^tornWrite == lostStore && !before[n].lossAccepted && (n.process == nil || !n.process.Recovery.State().HasRegisters())
	}
	if !slices.Equal(slices.Sorted(slices.Values(r.Removed)), slices.Sorted(slices.Values(lost))) {
		w.history.violation(w, "a forced recovery reports %v as removed, but %v are lost", r.Removed, lost)
	}
	for _, n := range w.presentNodes() {
		// Before its first start has finished, a node cannot tell that it has never had a store.
		mayBeEmpty := before[n].harms&(lostStore|corrupted) != 0 || before[n].used == 0
		if named := slices.Contains(r.Emptied, n.name()); (isEmptied(n) && !named) || (named && !mayBeEmpty) {
			w.history.violation(w, "a forced recovery reports %v as emptied, which is wrong about %s", r.Emptied, n.name())
		}
	}
	for _, a := range r.Ranges {
		if !slices.ContainsFunc(w.meta.recovered.Segments(), func(g ring.Segment) bool { return w.isPartOf(a, g) }) {
			w.history.violation(w, "a forced recovery reports the range %v, which is part of no segment", a)
		}
	}
	for _, g := range w.meta.recovered.Segments() {
		i := slices.IndexFunc(r.Ranges, func(a *api.AffectedRange) bool { return w.isPartOf(a, g) })
		destroyed, harmed := 0, 0
		var intact []string
		for _, id := range g.Nodes {
			n := w.nodes[id-1]
			if n.left || isEmptied(n) {
				destroyed++
			}
			// Until its quarantine, any undecodable entry makes all ranges count as corrupt.
			if n.left || before[n].harms != 0 || (len(n.garbled) > 0 && i >= 0 && slices.Contains(r.Ranges[i].Corrupt, n.name())) {
				harmed++
			} else {
				intact = append(intact, n.name())
			}
		}
		switch half := len(g.Nodes) / 2; {
		case i < 0 && destroyed > half, i >= 0 && harmed <= half:
			w.history.violation(w, "a forced recovery reports %d ranges, which is wrong about a range of %v with %d destroyed and %d harmed owners: %v",
				len(r.Ranges), g.Nodes, destroyed, harmed, r.Ranges[max(i, 0):i+1])
			return
		case i >= 0 && slices.ContainsFunc(intact, func(name string) bool { return !slices.Contains(r.Ranges[i].Survivors, name) }):
			w.history.violation(w, "a forced recovery reports the range %v, but %v are intact owners", r.Ranges[i], intact)
			return
		}
	}
}

// isPartOf reports whether a reported range lies in the segment g. A range has only the high bits
// of its tokens, which adjacent segments can share. On such a boundary, the owners decide.
func (w *world) isPartOf(a *api.AffectedRange, g ring.Segment) bool {
	if a.First < g.First.Hi || a.Last > g.Last.Hi {
		return false
	}
	isOnBoundary := a.Last == g.First.Hi || a.First == g.Last.Hi
	return !isOnBoundary || slices.EqualFunc(a.Owners, g.Nodes, func(name string, id uint64) bool { return name == w.nodes[id-1].name() })
}
