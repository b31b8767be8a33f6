package service

import (
	"strconv"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// number is the name of a node whose name is not known.
func number(id uint64) string { return "node " + strconv.FormatUint(id, 10) }

// appendSiblings appends what a reader at now, in milliseconds since 1970, sees of a record: nothing where it is absent. The first lies in room.
func appendSiblings(list []*api.Sibling, room *sibling, r core.Record, now int64) []*api.Sibling {
	seen, live := core.AsOf(r, now)
	if live == 0 {
		return list
	}
	for i := range seen {
		if i > 0 {
			room = new(sibling)
		}
		list = append(list, room.of(&seen[i], len(seen) > 1))
	}
	return list
}

// sibling is memory for one of them.
type sibling struct {
	whole api.Sibling
	dot   api.Dot
}

// of fills it. What a writer had seen matters only beside others.
func (room *sibling) of(s *distrib.Sibling, past bool) *api.Sibling {
	out := &room.whole
	room.dot = api.Dot{Node: s.Dot.Node, Birth: s.Dot.ActorEpoch, Counter: s.Dot.Counter}
	*out = api.Sibling{Value: s.Value.Data, Deleted: s.Value.Deleted, ExpiresMs: s.Value.Expires, Time: uint64(s.Value.Time), Dot: &room.dot}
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
		list = append(list, &api.ClockEntry{Node: actor.Node, Birth: actor.ActorEpoch, Last: span.Last, Beyond: span.Beyond})
	}
	return list
}

func (s *Server) appendPlaces(out []*api.Place, list []coordinator.Place) []*api.Place {
	for _, p := range list {
		out = append(out, s.place(p))
	}
	return out
}

// place must not be changed: answers share that of an owner.
func (s *Server) place(p coordinator.Place) *api.Place {
	name := s.opts.Name(p.Node)
	if p.For != 0 {
		return &api.Place{Node: name, For: s.opts.Name(p.For)}
	}
	shared, ok := s.owners.Load(name)
	if !ok {
		shared, _ = s.owners.LoadOrStore(name, &api.Place{Node: name})
	}
	return shared.(*api.Place)
}

// fates are the coordinator's as clients know them.
var fates = map[coordinator.Fate]api.ResolveResponse_Fate{
	coordinator.Happened:    api.ResolveResponse_HAPPENED,
	coordinator.NotSeen:     api.ResolveResponse_NOT_SEEN,
	coordinator.Overtaken:   api.ResolveResponse_OVERTAKEN,
	coordinator.NotHappened: api.ResolveResponse_NOT_HAPPENED,
}

// failed is the answer of an operation that has not begun.
func failed(id uint64, f *api.Failure) *api.SessionResponse {
	return &api.SessionResponse{Id: id, Result: &api.SessionResponse_Failure{Failure: f}}
}
