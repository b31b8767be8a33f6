package console

import (
	"context"
	"maps"
	"net/http"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/health"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/history"
)

// Every node records the outages and the problems of all nodes. The console therefore asks only
// maxObservers nodes for their events, and then at most maxExplained of the nodes that were down.
const maxObservers, maxExplained = 7, 16

// eventSurvey holds the events of some nodes, by name, and their timeline.
type eventSurvey struct {
	recorded map[string][]history.Event
	timeline []history.Event
}

// eventsReport lists events, oldest first.
type eventsReport struct {
	Events []history.Event `json:"events"`
}

// getEvents returns the events of the cluster, or of the node in the query parameter "node".
func (c *Console) getEvents(r *http.Request) (any, error) {
	s, _ := c.events.get(c.surveyEvents) // a node that fails is left out
	events := s.timeline
	if r.URL.Query().Has("node") {
		m, err := c.selectedNode(r)
		if err != nil {
			return nil, err
		}
		recorded := maps.Clone(s.recorded)
		c.addEvents(r.Context(), recorded, []core.Member{m})
		events = history.Timeline(recorded, m.Name, c.node.Now().UnixMilli())
	}
	report := eventsReport{append([]history.Event{}, events...)}
	for i, e := range report.Events {
		if e.MayQuoteKeys() && !callerOf(r).CanAdminister() {
			report.Events[i].Detail = health.Redacted
		}
	}
	return report, nil
}

func (c *Console) surveyEvents(ctx context.Context) (eventSurvey, error) {
	nodes, recorded := nodesOf(c.node.Topology()), map[string][]history.Event{}
	c.addEvents(ctx, recorded, c.observers(nodes))
	var wereDown []core.Member
	for _, e := range slices.Backward(history.Timeline(recorded, "", c.node.Now().UnixMilli())) {
		if e.Kind != health.NodeDown || len(wereDown) == maxExplained {
			continue
		}
		if m, ok := findNode(nodes, e.Node); ok && !slices.Contains(wereDown, m) {
			wereDown = append(wereDown, m)
		}
	}
	c.addEvents(ctx, recorded, wereDown)
	return eventSurvey{recorded, history.Timeline(recorded, "", c.node.Now().UnixMilli())}, nil
}

// observers returns this node, and evenly spaced others that are up. The others know about the
// times in which this node did not run.
func (c *Console) observers(nodes []core.Member) (list []core.Member) {
	up := slices.DeleteFunc(slices.Clone(nodes), func(m core.Member) bool { return c.node.Down(m.ID) })
	self := max(0, slices.IndexFunc(up, func(m core.Member) bool { return m.ID == c.node.ID() }))
	n := min(len(up), maxObservers)
	for i := range n {
		list = append(list, up[(self+i*len(up)/n)%len(up)])
	}
	return list
}

// addEvents queries those of the nodes that have no entry in recorded yet.
func (c *Console) addEvents(ctx context.Context, recorded map[string][]history.Event, nodes []core.Member) {
	nodes = slices.DeleteFunc(nodes, func(m core.Member) bool {
		_, asked := recorded[m.Name]
		return asked
	})
	for _, a := range askEach[[]history.Event](ctx, c, nodes, topicEvents, nil) {
		recorded[a.Node] = a.Report
	}
}
