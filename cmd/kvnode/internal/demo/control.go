package demo

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// node returns the node number in the statement's first argument.
func (st *statement) node() int {
	n, _ := parseNode(st.args[0]) // validated by the parser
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
		s.printf("messages from %s to %s are now dropped\n", names[0], names[1])
		return nil
	}
	named := slices.Sorted(slices.Values(slices.Concat(sides...)))
	for i := range s.nodes.List() {
		if i >= len(named) || named[i] != i+1 {
			return usageErrorf("a partition must list each of the nodes 1 to %d exactly once", len(s.nodes.List()))
		}
	}
	if err := s.nodes.Partition(ctx, sides); err != nil {
		return err
	}
	s.printf("network partitioned: %s\n", strings.Join(names, " | "))
	return nil
}

// nodeNames returns the names of the nodes, sorted and separated by commas.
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
	s.printf("network healed: all nodes can reach each other\n")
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
	s.printf("%s now delays requests from other nodes by %s\n", s.name(st.node()), by)
	return nil
}

func (s *shell) hints(ctx context.Context, _ *statement) error {
	targets, err := s.awaitingHints(ctx)
	switch {
	case err != nil:
		return err
	case len(targets) == 0:
		s.printf("no node holds any hints\n")
	default:
		s.printf("hints are waiting for %s\n", strings.Join(targets, ", "))
	}
	return nil
}

// awaitingHints returns the names of the nodes for which a running node holds hints. It does not
// name the holders, which depend on timing.
func (s *shell) awaitingHints(ctx context.Context) ([]string, error) {
	hints, err := s.hintTargets(ctx)
	targets := slices.Concat(slices.Collect(maps.Values(hints))...)
	slices.Sort(targets)
	return slices.Compact(targets), err
}

func (s *shell) status(ctx context.Context, _ *statement) error {
	list := s.nodes.List()
	targets, err := s.awaitingHints(ctx)
	if err != nil {
		return err
	}
	views, err := s.views(ctx)
	if err != nil {
		return err
	}
	w := tabwriter.NewWriter(s.out, 0, 0, 2, ' ', 0)
	fmt.Fprintf(w, "node\tprocess\tnetwork\tseen by peers as\thints waiting for it\n")
	for _, n := range list {
		var seen []string
		for _, view := range views {
			if state := view.states[n.Name]; state != "" && !slices.Contains(seen, state) {
				seen = append(seen, state)
			}
		}
		slices.Sort(seen)
		hints := "-"
		if slices.Contains(targets, n.Name) {
			hints = "yes"
		}
		fmt.Fprintf(w, "%s\t%s\t%s\t%s\t%s\n", n.Name, n.State, network(list, n), orDash(strings.Join(seen, ", ")), hints)
	}
	return w.Flush()
}

// network describes the network faults of node n for \status.
func network(list []nodeInfo, n nodeInfo) string {
	text := "ok"
	if slices.ContainsFunc(list, func(m nodeInfo) bool { return m.Side != n.Side }) {
		text = fmt.Sprintf("side %d", n.Side+1)
	}
	if len(n.DropTo) > 0 {
		text = strings.TrimPrefix(text+", cannot send to "+strings.Join(n.DropTo, ", "), "ok, ")
	}
	if n.Delay > 0 {
		text += fmt.Sprintf(", delayed %s", n.Delay)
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
	s.printf("%s", connectHelp(s.nodes.List(), s.web))
	return nil
}

// forEachRunning calls f for every running node and stops at the first error.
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
			return fmt.Errorf("request to %s failed: %w", n.Name, err)
		}
	}
	return nil
}

// hintTargets returns, for each running node, the names of the nodes for which it holds hints.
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

// view is one node's view of the cluster.
type view struct {
	states         map[string]string // "up", "suspect" or "down", by peer name
	notReadyReason string            // why this node cannot serve reads yet, if it cannot
	dirty          uint64            // number of token ranges awaiting repair
}

// views returns the views of the running nodes, by node number.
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
