package console

import (
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// version is a sibling as the page shows it.
type version struct {
	ID    string   `json:"id"`    // see versionID
	Label string   `json:"label"` // the dot, such as "n1:3"
	Clock []string `json:"clock"` // the writes that it includes, such as "n1:2" or "n2:1+4"

	Type distrib.Type `json:"type,omitzero"` // absent for a string

	Preview []byte `json:"preview"`
	Size    int    `json:"size"` // of the whole value, or -1 if the record was too large to read
	Deleted bool   `json:"deleted"`
	Expired bool   `json:"expired"`
	Written int64  `json:"written"`        // in Unix milliseconds
	Expires int64  `json:"expires,string"` // likewise, or 0 for never; may exceed a JavaScript number
}

// versionID identifies a dot. It is a string because JavaScript numbers cannot hold its parts.
func versionID(node, actorEpoch, counter uint64) string {
	return fmt.Sprintf("%d-%d-%d", node, actorEpoch, counter)
}

// formatter converts the versions of one key. The label n1:2 is the second write that n1 numbered,
// and n1.2:1 is the first write of n1's second actor epoch.
type formatter struct {
	now    int64
	names  map[uint64]string
	epochs map[uint64][]uint64      // the actor epochs of each node, in ascending order
	values map[vclock.Dot]readValue // a replica with a large record reports no values
}

type readValue struct {
	preview []byte
	size    int
}

func newFormatter(nodes []core.Member, now int64) *formatter {
	f := &formatter{now: now, names: map[uint64]string{0: "register"}, epochs: map[uint64][]uint64{}, values: map[vclock.Dot]readValue{}}
	for _, m := range nodes {
		f.names[m.ID] = m.Name
	}
	return f
}

// learn records the actors and the values of r. It must see all records before versions is called.
func (f *formatter) learn(r core.Record, sizes []int) {
	for actor := range vclock.Context(r).All() {
		if i, known := slices.BinarySearch(f.epochs[actor.Node], actor.ActorEpoch); !known {
			f.epochs[actor.Node] = slices.Insert(f.epochs[actor.Node], i, actor.ActorEpoch)
		}
	}
	for i := range min(len(r), len(sizes)) {
		f.values[r[i].Dot] = readValue{r[i].Value.Data, sizes[i]}
	}
}

func (f *formatter) versions(r core.Record) []version {
	list := []version{}
	for _, s := range r {
		value, read := f.values[s.Dot]
		v := version{
			ID:    versionID(s.Dot.Node, s.Dot.ActorEpoch, s.Dot.Counter),
			Label: fmt.Sprintf("%s:%d", f.actor(s.Dot.Node, s.Dot.ActorEpoch), s.Dot.Counter), Clock: f.clock(s),
			Preview: value.preview, Size: value.size, Deleted: s.Value.Deleted, Expired: s.Value.Expired(f.now),
			Written: s.Value.Time.Millis(), Expires: s.Value.Expires, Type: s.Value.Type,
		}
		if !read {
			v.Size = -1
		}
		if v.Expired { // no client can read an expired value
			v.Preview = nil
		}
		list = append(list, v)
	}
	return list
}

func (f *formatter) clock(s distrib.Sibling) (entries []string) {
	for actor, span := range s.Context().All() {
		entry := f.actor(actor.Node, actor.ActorEpoch) + ":"
		if span.Last > 0 {
			entry += fmt.Sprint(span.Last)
		}
		for _, r := range span.Beyond {
			entry += "+" + r.String()
		}
		entries = append(entries, entry)
	}
	return entries
}

func (f *formatter) actor(node, epoch uint64) string {
	name, known := f.names[node]
	if !known {
		name = core.UnknownNodeName(node)
	}
	if i := slices.Index(f.epochs[node], epoch); i > 0 {
		return fmt.Sprintf("%s.%d", name, i+1)
	}
	return name
}
