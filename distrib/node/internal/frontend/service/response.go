package service

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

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
	out := &api.Sibling{Value: s.Value.Data, Deleted: s.Value.Deleted, ExpiresMs: s.Value.Expires, Time: uint64(s.Value.Time), Dot: dotProto(s.Dot)}
	out.Type = api.ValueType(s.Value.Type)
	if s.Op != (distrib.OpID{}) {
		out.OpId = s.Op[:]
	}
	if past {
		out.Past = clockEntries(s.Past)
	}
	return out
}

func dotProto(d vclock.Dot) *api.Dot {
	return &api.Dot{Node: d.Node, ActorEpoch: d.ActorEpoch, Counter: d.Counter}
}

func clockEntries(c vclock.Clock) (list []*api.ClockEntry) {
	for actor, span := range c.All() {
		entry := &api.ClockEntry{Node: actor.Node, ActorEpoch: actor.ActorEpoch, Last: span.Last}
		for _, r := range span.Beyond {
			entry.Beyond = append(entry.Beyond, &api.CounterRange{First: r.First, Last: r.Last})
		}
		list = append(list, entry)
	}
	return list
}

func (s *Server) acksProto(list []quorum.Ack) (out []*api.Ack) {
	for _, p := range list {
		ack := &api.Ack{Node: s.opts.Node.NameOf(p.Node)}
		if p.FallbackFor != 0 {
			ack.FallbackFor = s.opts.Node.NameOf(p.FallbackFor)
		}
		out = append(out, ack)
	}
	return out
}

// failureResponse wraps f in the response to request id.
func failureResponse(id uint64, f *api.Failure) *api.SessionResponse {
	return &api.SessionResponse{Id: id, Result: &api.SessionResponse_Failure{Failure: f}}
}
