package repair

import (
	"context"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
)

// An owner that starts without its data fetches that data itself, and serves no reads until then.
// If the repair of a dirty range included such an owner, it would send the same values again, and
// would store them through the WAL. These repairs therefore wait for an owner that is refilling an
// empty store, as for one that is down. They leave out the new owners of a topology change.

// isRefilling reports whether an owner with the given records is rebuilding an empty store.
func isRefilling(records recovery.Holding) bool {
	return records == recovery.Partial || records == recovery.Lost || records == recovery.Accepted
}

// refillSurvey finds the owners that are refilling their stores. It asks each at most once, and is
// not safe for concurrent use.
type refillSurvey struct {
	*Repairer
	known recovery.Survey
}

func (y *refillSurvey) includesAny(ctx context.Context, owners []uint64) bool {
	unknown := slices.DeleteFunc(slices.Clone(owners), func(id uint64) bool {
		_, ok := y.known[id]
		return ok
	})
	if len(unknown) > 0 {
		maps.Copy(y.known, y.opts.Survey(ctx, unknown))
	}
	records, _ := y.known.Holdings(owners)
	return slices.ContainsFunc(records, isRefilling)
}

// precedesVerify reports whether v belongs to a change that has not reached core.StageVerify. A
// repair under v then needs only the old owners. Each new owner will compare its ranges with all of
// them, after they have begun to refuse the requests of v.
func (s *Repairer) precedesVerify(v *ring.View) bool {
	t := s.opts.Topology()
	return t.Epoch == v.Epoch() && t.Change != nil && (t.Change.Stage == core.StageWriteBoth || t.Change.Stage == core.StageStream)
}
