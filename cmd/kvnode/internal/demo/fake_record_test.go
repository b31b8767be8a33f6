package demo

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
)

// This file models dotted version vectors for the fake cluster. A causal history is simply the set
// of all writes in it. The scripts in cmd/kvnode/testdata run the shell against real nodes.

// fakeDot identifies a write.
type fakeDot struct {
	Node, Epoch, Counter uint64
	Op                   string // in hexadecimal; empty unless the write was linearizable
}

func (d fakeDot) compare(e fakeDot) int {
	return cmp.Or(cmp.Compare(d.Node, e.Node), cmp.Compare(d.Epoch, e.Epoch), cmp.Compare(d.Counter, e.Counter))
}

// fakeHistory is a sorted set of writes. Its JSON encoding serves as the causal context.
type fakeHistory []fakeDot

func (h fakeHistory) encode() []byte {
	b, _ := json.Marshal(h) // cannot fail for this type
	return b
}

func decodeHistory(context []byte) (h fakeHistory, err error) {
	if len(context) > 0 {
		err = json.Unmarshal(context, &h)
	}
	return h, err
}

// clock returns the history in the form that the API uses.
func (h fakeHistory) clock() (entries []*api.ClockEntry) {
	var e *api.ClockEntry
	for _, d := range h {
		if e == nil || e.Node != d.Node || e.ActorEpoch != d.Epoch {
			e = &api.ClockEntry{Node: d.Node, ActorEpoch: d.Epoch}
			entries = append(entries, e)
		}
		if d.Counter == e.Last+1 {
			e.Last++
		} else {
			e.Beyond = append(e.Beyond, &api.CounterRange{First: d.Counter, Last: d.Counter})
		}
	}
	return entries
}

// fakeVersion is a write together with the history that its client had read.
type fakeVersion struct {
	dot       fakeDot
	past      fakeHistory
	value     []byte
	deleted   bool
	expiresMs int64
}

// fakeRecord holds the siblings of a key.
type fakeRecord []fakeVersion

// history returns the siblings and all writes that they replaced.
func (r fakeRecord) history() (h fakeHistory) {
	for _, v := range r {
		h = append(append(h, v.past...), v.dot)
	}
	slices.SortFunc(h, fakeDot.compare)
	return slices.Compact(h)
}

// merge returns the versions of r and others that no other version replaces.
func (r fakeRecord) merge(others ...fakeVersion) (merged fakeRecord) {
	all := slices.Concat(r, others)
	for _, v := range all {
		replaced := slices.ContainsFunc(all, func(w fakeVersion) bool { return slices.Contains(w.past, v.dot) })
		if !replaced && !slices.ContainsFunc(merged, func(w fakeVersion) bool { return w.dot == v.dot }) {
			merged = append(merged, v)
		}
	}
	return merged
}

// nextCounter returns the counter for a node's next write, whose client has read past.
func (r fakeRecord) nextCounter(node, epoch uint64, past fakeHistory) uint64 {
	var last uint64
	for _, d := range slices.Concat(r.history(), past) {
		if d.Node == node && d.Epoch == epoch {
			last = max(last, d.Counter)
		}
	}
	return last + 1
}
