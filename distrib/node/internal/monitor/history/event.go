package history

import (
	"cmp"
	"maps"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
)

// The kinds of event that are not problems of package health.
const (
	Started     health.Kind = "started" // without an earlier history
	Stopped     health.Kind = "stopped"
	Crashed     health.Kind = "crashed"
	Paused      health.Kind = "paused"
	Partitioned health.Kind = "partitioned" // only in a Timeline
)

const (
	// MaxEvents limits the events of a Recorder and of a Timeline.
	MaxEvents      = 200
	maxDetailBytes = 300
	// toleranceMillis allows for the offsets between the nodes' clocks and between their ticks.
	toleranceMillis = 2000
	// detectionMillis is the time that gossip may take to report a failure or a return.
	detectionMillis = 12_000
)

// Event is a period in which a problem or an outage has lasted.
type Event struct {
	Node     string          `json:"node"` // empty if it concerns the whole cluster
	Kind     health.Kind     `json:"kind"`
	Severity health.Severity `json:"severity"`
	Detail   string          `json:"detail"` // as of From; see MayQuoteKeys
	From     int64           `json:"from"`
	To       int64           `json:"to"` // 0 while the event lasts
	// SeenBy names the other nodes that have recorded the event. It is set only in a Timeline.
	SeenBy []string `json:"seenBy,omitempty"`
}

type subject struct {
	node string
	kind health.Kind
}

func (e Event) subject() subject { return subject{e.Node, e.Kind} }
func (e Event) ongoing() bool    { return e.To == 0 }
func (e Event) end() int64       { return cmp.Or(e.To, math.MaxInt64) }

// isDowntime reports whether e is a node's own record of a time in which it did not run.
func (e Event) isDowntime() bool {
	return e.Kind == Started || e.Kind == Stopped || e.Kind == Crashed || e.Kind == Paused
}

// MayQuoteKeys reports whether e.Detail may contain a key of any namespace.
func (e Event) MayQuoteKeys() bool {
	return !e.isDowntime() && e.Kind != Partitioned && e.Kind.MayQuoteKeys()
}

// trim reduces events, which are ordered by age, to MaxEvents. It drops the oldest ones of the most
// frequent kinds, so that a flapping problem does not displace a crash. It drops ongoing events
// last.
func trim(events []Event) []Event {
	if len(events) <= MaxEvents {
		return events
	}
	rank, newer := make([]int, len(events)), map[health.Kind]int{}
	order := make([]int, 0, len(events))
	for i, e := range slices.Backward(events) {
		if !e.ongoing() {
			newer[e.Kind]++
			rank[i] = newer[e.Kind]
		}
		order = append(order, i)
	}
	slices.SortStableFunc(order, func(i, j int) int { return cmp.Compare(rank[i], rank[j]) })
	slices.Sort(order[:MaxEvents])
	for to, from := range order[:MaxEvents] {
		events[to] = events[from]
	}
	return events[:MaxEvents]
}

// Timeline merges the events that the named nodes have recorded, oldest first. If about is not
// empty, it returns only the events that concern that node.
//
// A peer knows only that a node was down. The node's own events tell whether it had crashed, was
// stopped or was paused. If they show that it kept running, the cause was the network.
func Timeline(recorded map[string][]Event, about string, now int64) []Event {
	var all []Event
	for _, observer := range slices.Sorted(maps.Keys(recorded)) {
		for _, e := range recorded[observer] {
			if about != "" && e.Node != about {
				continue
			}
			if e.Node != observer {
				e.SeenBy = []string{observer}
			}
			if e.Kind == health.NodeDown {
				all = append(all, explain(e, recorded[e.Node], now)...)
			} else {
				all = append(all, e)
			}
		}
	}
	return trim(mergeOverlapping(all))
}

// explain replaces a peer's report that a node was down with its causes, given the node's own
// events. It returns the report itself if those do not reach back far enough.
func explain(down Event, own []Event, now int64) (causes []Event) {
	if !coversTime(own, down.From) {
		if slices.ContainsFunc(own, func(e Event) bool {
			return e.Kind == Started && down.From > e.To-detectionMillis && down.end() < e.To+detectionMillis
		}) {
			return nil // the peer has contacted a new node before it was ready
		}
		return []Event{down}
	}
	down.Kind, down.Detail = Partitioned, "the node kept running but did not answer its peers, because of a network partition or an overload"
	grace := int64(0) // for the peer to notice that the node has returned at down.From
	for _, e := range own {
		if !e.isDowntime() || e.To < down.From-toleranceMillis || e.From > down.end() {
			continue
		}
		if e.From > down.From+max(grace, toleranceMillis) {
			before := down
			before.To = e.From
			causes = append(causes, before)
		}
		e.SeenBy = down.SeenBy
		causes, down.From, grace = append(causes, e), max(down.From, e.To), detectionMillis
	}
	if cmp.Or(down.To, now) >= down.From+grace {
		causes = append(causes, down)
	}
	return causes
}

// coversTime reports whether a node's own events include all its downtime since the given time.
func coversTime(own []Event, at int64) bool {
	count, oldest := map[health.Kind]int{}, map[health.Kind]int64{}
	covered, most := false, 0
	for _, e := range slices.Backward(own) {
		if !e.ongoing() {
			count[e.Kind]++
			most = max(most, count[e.Kind])
		}
		if e.isDowntime() {
			oldest[e.Kind], covered = e.From, covered || e.From <= at
		}
	}
	for kind, from := range oldest {
		trimmed := len(own) == MaxEvents && count[kind] >= most-1
		covered = covered && (!trimmed || from <= at)
	}
	return covered
}

// mergeOverlapping combines the reports of the same event, and sorts the result by age.
func mergeOverlapping(events []Event) (merged []Event) {
	slices.SortStableFunc(events, func(a, b Event) int { return cmp.Compare(a.From, b.From) })
	latest := map[subject]int{}
	for _, e := range events {
		i, found := latest[e.subject()]
		if !found || e.From > merged[i].end() {
			latest[e.subject()], merged = len(merged), append(merged, e)
			continue
		}
		m := &merged[i]
		if e.end() > m.end() {
			m.To = e.To
		}
		m.SeenBy = slices.Compact(slices.Sorted(slices.Values(slices.Concat(m.SeenBy, e.SeenBy))))
	}
	return merged
}
