package repair

import (
	"context"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/antientropy"
)

// An owner that starts without its data fetches that data itself, and serves no reads until then.
// If the repair of a dirty range included such an owner, it would send the same values again, and
// would store them through the WAL. These repairs therefore wait for an owner that is rebuilding an
// empty store, as for one that is down. They leave out the new owners of a topology change.

// isRebuildingEmpty reports whether an owner with the given records is rebuilding an empty store.
func isRebuildingEmpty(records recovery.Holding) bool {
	return records == recovery.Partial || records == recovery.Lost || records == recovery.Accepted
}

// local describes this node as the receiver of a rebuild's copies.
func (s *Repairer) local() antientropy.Local {
	return antientropy.Local{Node: s.opts.Self.ID, Data: s.opts.Data, Pacer: s.opts.Copies, Registers: s.registersFollowRecords()}
}

// prefetch copies this node's segments within spans together, if it is rebuilding a lost store.
func (s *Repairer) prefetch(ctx context.Context, spans []ring.Span) {
	records, _ := s.state().Holdings()
	if !isRebuildingEmpty(records) || s.opts.Self.Incarnation == 1 || ctx.Err() != nil {
		return
	}
	v, release := s.opts.Rebalancer.View() // as in repairRange
	defer release()
	var ranges []antientropy.SharedRange
	for _, r := range spans {
		for _, g := range ring.Overlapping(v.ReadRing().SegmentsOf(s.opts.Self.ID), r.First, r.Last) {
			owners := s.remaining(g.Nodes)
			if len(owners) > 1 && !slices.ContainsFunc(owners, func(id uint64) bool { return s.opts.Gossip.Liveness(id) == core.Down }) {
				ranges = append(ranges, antientropy.SharedRange{First: max(r.First, g.First.Hi), Last: min(r.Last, g.Last.Hi), Nodes: owners})
			}
		}
	}
	antientropy.Prefetch(ctx, s.opts.Transport, ranges, antientropy.Options{Throttle: s.opts.Copies.Throttle, Scheduler: s.sched, Local: s.local()})
}

// rebuildSurvey finds the owners that are rebuilding empty stores. It remembers their answers, and
// is safe for concurrent use.
type rebuildSurvey struct {
	*Repairer
	mu    sync.Mutex // guards known
	known recovery.Survey
}

func (y *rebuildSurvey) includesAny(ctx context.Context, owners []uint64) bool {
	var answers recovery.Survey
	if unknown := y.unknown(owners); len(unknown) > 0 {
		answers = y.opts.Recoverer.Survey(ctx, unknown)
	}
	y.mu.Lock()
	defer y.mu.Unlock()
	maps.Copy(y.known, answers)
	records, _ := y.known.Holdings(owners)
	return slices.ContainsFunc(records, isRebuildingEmpty)
}

func (y *rebuildSurvey) unknown(owners []uint64) []uint64 {
	y.mu.Lock()
	defer y.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool {
		_, ok := y.known[id]
		return ok
	})
}

// precedesVerify reports whether v belongs to a change that has not reached core.StageVerify. A
// repair under v then needs only the old owners. Each new owner will compare its ranges with all of
// them, after they have begun to refuse the requests of v.
func (s *Repairer) precedesVerify(v *ring.View) bool {
	t := s.opts.Cluster.Topology()
	return t.Epoch == v.Epoch() && t.Change != nil && (t.Change.Stage == core.StageWriteBoth || t.Change.Stage == core.StageStream)
}
