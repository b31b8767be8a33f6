package demo

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"

	"github.com/cambiumdb/cambium/internal/proc"
)

// node is the one that a statement names.
func (st *statement) node() int {
	n, _ := parseNode(st.args[0]) // the parser has checked it
	return n
}

func (s *shell) kill(_ context.Context, st *statement) error {
	return s.reportState(st, "killed", s.nodes.Kill(st.node()))
}

func (s *shell) stop(ctx context.Context, st *statement) error {
	return s.reportState(st, "stopped", s.nodes.Stop(ctx, st.node()))
}

func (s *shell) start(ctx context.Context, st *statement) error {
	return s.reportState(st, "running", s.nodes.Start(ctx, st.node()))
}

func (s *shell) pause(_ context.Context, st *statement) error {
	return s.reportState(st, "paused", s.nodes.Pause(st.node()))
}

func (s *shell) resume(ctx context.Context, st *statement) error {
	return s.reportState(st, "running", s.nodes.Resume(ctx, st.node()))
}

func (s *shell) reportState(st *statement, state string, err error) error {
	if err == nil {
		s.printf("%s is %s\n", s.name(st.node()), state)
	}
	return err
}

func (s *shell) partition(ctx context.Context, st *statement) error {
	sides, oneWay, err := parseSides(st.args[0])
	if err != nil {
		return err
	}
	var names []string
	for _, side := range sides {
		names = append(names, s.nodeNames(side))
	}
	if oneWay {
		if err := s.nodes.Cut(ctx, sides[0], sides[1]); err != nil {
			return err
		}
		s.printf("nothing goes from %s to %s\n", names[0], names[1])
		return nil
	}
	named := slices.Sorted(slices.Values(slices.Concat(sides...)))
	for i := range s.nodes.List() {
		if i >= len(named) || named[i] != i+1 {
			return statementErrorf(exitUsage, "a partition has every node on one side, and once: 1 to %d were expected", len(s.nodes.List()))
		}
	}
	if err := s.nodes.Partition(ctx, sides); err != nil {
		return err
	}
	s.printf("%s cannot reach each other\n", strings.Join(names, " | "))
	return nil
}

// nodeNames are the names of nodes.
func (s *shell) nodeNames(nodes []int) string {
	var names []string
	for _, n := range slices.Sorted(slices.Values(nodes)) {
		names = append(names, s.name(n))
	}
	return strings.Join(names, ", ")
}

func (s *shell) heal(ctx context.Context, _ *statement) error {
	if err := s.nodes.Partition(ctx, nil); err != nil {
		return err
	}
	for i, n := range s.nodes.List() {
		if n.Delay > 0 {
			if err := s.nodes.Slow(ctx, i+1, 0); err != nil {
				return err
			}
		}
	}
	s.printf("all nodes can reach each other\n")
	return nil
}

func (s *shell) slow(ctx context.Context, st *statement) error {
	by, err := time.ParseDuration(st.args[1])
	if err != nil {
		return err
	}
	if err := s.nodes.Slow(ctx, st.node(), by); err != nil {
		return err
	}
	s.printf("requests of other nodes wait %s at %s\n", by, s.name(st.node()))
	return nil
}

func (s *shell) hints(ctx context.Context, _ *statement) error {
	hints, err := s.hintTargets(ctx)
	if err != nil {
		return err
	}
	none := true
	for i, n := range s.nodes.List() {
		for _, target := range hints[i+1] {
			s.printf("%s keeps writes for %s\n", n.Name, target)
			none = false
		}
	}
	if none {
		s.printf("no node keeps writes for another\n")
	}
	return nil
}

func (s *shell) status(ctx context.Context, _ *statement) error {
	list := s.nodes.List()
	hints, err := s.hintTargets(ctx)
	if err != nil {
		return err
	}
	views, err := s.views(ctx)
	if err != nil {
		return err
	}
	w := tabwriter.NewWriter(s.out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "node\tprocess\tnetwork\tothers see it\tkeeps writes for\n")
	for i, n := range list {
		var seen []string
		for _, view := range views {
			if state := view.states[n.Name]; state != "" && !slices.Contains(seen, state) {
				seen = append(seen, state)
			}
		}
		slices.Sort(seen)
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", n.Name, n.State, network(list, n), orDash(joinNames(seen)), orDash(joinNames(hints[i+1])))
	}
	return w.Flush()
}

// network is what a node's network is like.
func network(list []nodeInfo, n nodeInfo) string {
	text := "whole"
	if slices.ContainsFunc(list, func(m nodeInfo) bool { return m.Side != n.Side }) {
		text = fmt.Sprintf("side %d", n.Side+1)
	}
	if len(n.DropTo) > 0 {
		text = strings.TrimPrefix(text+", nothing to "+strings.Join(n.DropTo, ", "), "whole, ")
	}
	if n.Delay > 0 {
		text += fmt.Sprintf(", %s slower", n.Delay)
	}
	return text
}

func orDash(text string) string {
	if text == "" {
		return "-"
	}
	return text
}

func (s *shell) connect(context.Context, *statement) error {
	s.printf("%s", connectHelp(s.nodes.List()))
	return nil
}

// forEachRunning calls f for every node that runs, and returns the first error.
func (s *shell) forEachRunning(ctx context.Context, f func(ctx context.Context, node int, c api.ClusterClient) error) error {
	ctx, cancel := context.WithTimeout(ctx, s.requestTimeout)
	defer cancel()
	for i, n := range s.nodes.List() {
		if n.State != proc.Running {
			continue
		}
		conn, err := s.nodes.Conn(i + 1)
		if err != nil {
			return err
		}
		if err := f(ctx, i+1, api.NewClusterClient(conn)); err != nil {
			return fmt.Errorf("%s does not answer: %w", n.Name, err)
		}
	}
	return nil
}

// hintTargets are the names of the nodes for which each node keeps writes.
func (s *shell) hintTargets(ctx context.Context) (map[int][]string, error) {
	hints := map[int][]string{}
	err := s.forEachRunning(ctx, func(ctx context.Context, node int, c api.ClusterClient) error {
		a, err := c.Hints(ctx, &api.HintsRequest{})
		for _, h := range a.GetHints() {
			if h.GetNode() == s.name(node) && h.GetBytes() > 0 {
				hints[node] = append(hints[node], h.GetTarget())
			}
		}
		slices.Sort(hints[node])
		hints[node] = slices.Compact(hints[node])
		return err
	})
	return hints, err
}

// view is what a node knows of its cluster.
type view struct {
	states         map[string]string // of the other nodes, by name: up, suspect or down
	notReadyReason string            // of itself: why it does not answer reads yet
	dirty          uint64            // ranges that may differ between nodes
}

// views are those of the nodes that run.
func (s *shell) views(ctx context.Context) (map[int]view, error) {
	views := map[int]view{}
	err := s.forEachRunning(ctx, func(ctx context.Context, node int, c api.ClusterClient) error {
		a, err := c.Status(ctx, &api.StatusRequest{})
		v := view{states: map[string]string{}, dirty: a.GetDirtySlots()}
		for _, m := range a.GetMembers() {
			if m.GetMember().GetName() == s.name(node) {
				v.notReadyReason = m.GetReason()
			} else {
				v.states[m.GetMember().GetName()] = m.GetState()
			}
		}
		views[node] = v
		return err
	})
	return views, err
}
