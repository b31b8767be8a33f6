package service

import (
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// defaultNodeName is the default for Options.Name.
func defaultNodeName(id uint64) string { return "node " + strconv.FormatUint(id, 10) }

// siblingsProto converts the siblings of r, a record in ns, as they appear at now, in Unix
// milliseconds. It returns nil if all of them are deleted or expired.
func siblingsProto(ns *core.Namespace, r core.Record, now int64) (list []*api.Sibling) {
	if ns.LastWriteWins() {
		r = core.Latest(r)
	}
	seen, live := core.AsOf(r, now)
	if live == 0 {
		return nil
	}
	for i := range seen {
		list = append(list, siblingProto(&seen[i], len(seen) > 1))
	}
	return list
}

// siblingProto converts one sibling. Its causal past is included only if past is set, because
// clients need it only to compare several siblings.
func siblingProto(s *distrib.Sibling, past bool) *api.Sibling {
	dot := &api.Dot{Node: s.Dot.Node, ActorEpoch: s.Dot.ActorEpoch, Counter: s.Dot.Counter}
	out := &api.Sibling{Value: s.Value.Data, Deleted: s.Value.Deleted, ExpiresMs: s.Value.Expires, Time: uint64(s.Value.Time), Dot: dot}
	if s.Op != (distrib.OpID{}) {
		out.OpId = s.Op[:]
	}
	if past {
		out.Past = clockEntries(s.Past.Clock)
	}
	return out
}

func clockEntries(c vclock.Clock) (list []*api.ClockEntry) {
	for actor, span := range c.All() {
		list = append(list, &api.ClockEntry{Node: actor.Node, ActorEpoch: actor.ActorEpoch, Last: span.Last, Beyond: span.Beyond})
	}
	return list
}

func (s *Server) acksProto(list []quorum.Ack) (out []*api.Ack) {
	for _, p := range list {
		ack := &api.Ack{Node: s.opts.Name(p.Node)}
		if p.FallbackFor != 0 {
			ack.FallbackFor = s.opts.Name(p.FallbackFor)
		}
		out = append(out, ack)
	}
	return out
}

// quorumStatuses maps the statuses of package quorum to the API.
var quorumStatuses = map[quorum.OpStatus]api.OpStatusResponse_Status{
	quorum.Committed:      api.OpStatusResponse_COMMITTED,
	quorum.NotSeen:        api.OpStatusResponse_NOT_SEEN,
	quorum.HistoryExpired: api.OpStatusResponse_HISTORY_EXPIRED,
	quorum.Aborted:        api.OpStatusResponse_ABORTED,
}

// failureResponse wraps f in the response to request id.
func failureResponse(id uint64, f *api.Failure) *api.SessionResponse {
	return &api.SessionResponse{Id: id, Result: &api.SessionResponse_Failure{Failure: f}}
}
