package topology

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Kind is the type of a Change.
type Kind string

// The kinds of change.
const (
	Join     Kind = "join"     // Node, a joining node, becomes a member.
	Leave    Kind = "leave"    // Node, a member or a joining node that is down, leaves.
	Replace  Kind = "replace"  // Replacement, a joining node, replaces the member Node.
	Weight   Kind = "weight"   // Node's weight becomes Weight.
	Replicas Kind = "replicas" // The replication factor becomes Replicas.
)

// MaxReplicas is the highest replication factor that an operator can choose.
const MaxReplicas = 7

// Change is one change requested by an operator. It identifies nodes by name.
type Change struct {
	Kind        Kind
	Node        string
	Replacement string
	Weight      float64
	Replicas    int
}

// String describes the change for an operator.
func (c Change) String() string {
	switch c.Kind {
	case Replace:
		return fmt.Sprintf("replace %s with %s", c.Node, c.Replacement)
	case Weight:
		return fmt.Sprintf("set weight of %s to %g", c.Node, c.Weight)
	case Replicas:
		return fmt.Sprintf("set replication factor to %d", c.Replicas)
	}
	return string(c.Kind) + " " + c.Node
}

// encode returns the change as it appears in a plan ID.
func (c Change) encode() string {
	fields := []string{string(c.Kind), url.QueryEscape(c.Node)}
	switch c.Kind {
	case Replace:
		fields = append(fields, url.QueryEscape(c.Replacement))
	case Weight:
		fields = append(fields, strconv.FormatFloat(c.Weight, 'g', -1, 64))
	case Replicas:
		fields[1] = strconv.Itoa(c.Replicas)
	}
	return strings.Join(fields, ":")
}

func decodeChange(s string) (c Change, err error) {
	fields := strings.Split(s, ":")
	bad := fmt.Errorf("invalid change %q", s)
	if len(fields) < 2 {
		return c, bad
	}
	c.Kind = Kind(fields[0])
	if c.Node, err = url.QueryUnescape(fields[1]); err != nil {
		return c, bad
	}
	switch {
	case len(fields) == 2 && (c.Kind == Join || c.Kind == Leave):
		return c, nil
	case len(fields) == 2 && c.Kind == Replicas:
		if n, err := strconv.Atoi(c.Node); err == nil {
			return Change{Kind: Replicas, Replicas: n}, nil
		}
	case len(fields) == 3 && c.Kind == Replace:
		if c.Replacement, err = url.QueryUnescape(fields[2]); err == nil {
			return c, nil
		}
	case len(fields) == 3 && c.Kind == Weight:
		if c.Weight, err = strconv.ParseFloat(fields[2], 64); err == nil {
			return c, nil
		}
	}
	return c, bad
}

// membersAfter applies changes to the members of t and returns the result, sorted by name.
func membersAfter(t *core.Topology, changes []Change, down func(node uint64) bool) (next []core.Member, err error) {
	if len(changes) == 0 {
		return nil, errors.New("no changes were requested")
	}
	next = slices.Clone(t.Members)
	for _, c := range changes {
		i := indexByName(next, c.Node)
		switch c.Kind {
		case Join:
			next, err = addJoiner(t, next, c.Node)
		case Leave, Replace:
			if j := indexByName(t.Joining, c.Node); c.Kind == Leave && i < 0 && j >= 0 && down(t.Joining[j].ID) {
				continue
			}
			if i < 0 {
				return nil, fmt.Errorf("%s: %s is not a member (members: %s)", c, c.Node, joinNames(next))
			}
			next = slices.Delete(next, i, i+1)
			if c.Kind == Replace {
				next, err = addJoiner(t, next, c.Replacement)
			}
		case Weight:
			switch {
			case i < 0:
				return nil, fmt.Errorf("%s: %s is not a member (members: %s)", c, c.Node, joinNames(next))
			case !(c.Weight >= ring.MinWeight && c.Weight <= ring.MaxWeight):
				return nil, fmt.Errorf("%s: weight must be between %g and %d", c, ring.MinWeight, ring.MaxWeight)
			}
			next[i].Weight = c.Weight
		case Replicas: // see replicasAfter
		default:
			return nil, fmt.Errorf("unknown change %q for node %s: want %s, %s, %s, %s or %s", c.Kind, c.Node, Join, Leave, Replace, Weight, Replicas)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", c, err)
		}
	}
	if len(next) == 0 {
		return nil, errors.New("cannot remove every member: a cluster needs at least one")
	}
	slices.SortFunc(next, func(a, b core.Member) int { return strings.Compare(a.Name, b.Name) })
	return next, nil
}

// replicasAfter returns the replication factor that changes request, or 0 if they keep that of t.
func replicasAfter(t *core.Topology, changes []Change) (n int, err error) {
	for _, c := range changes {
		switch {
		case c.Kind != Replicas:
		case c.Replicas < 1 || c.Replicas > MaxReplicas:
			return 0, fmt.Errorf("%s: want 1 to %d", c, MaxReplicas)
		case c.Replicas == t.Replicas && len(changes) == 1:
			return 0, fmt.Errorf("%s: it is %d already", c, t.Replicas)
		default:
			n = c.Replicas
		}
	}
	return n, nil
}

// addJoiner appends the named node to next. The node must be in t.Joining.
func addJoiner(t *core.Topology, next []core.Member, name string) ([]core.Member, error) {
	if indexByName(next, name) >= 0 {
		return nil, fmt.Errorf("%s is already a member", name)
	}
	i := indexByName(t.Joining, name)
	if i < 0 {
		waiting := "none"
		if len(t.Joining) > 0 {
			waiting = joinNames(t.Joining)
		}
		return nil, fmt.Errorf("node %s is not waiting to join (waiting nodes: %s); start it with --join first", name, waiting)
	}
	m := t.Joining[i]
	m.AutoJoin = false
	return append(next, m), nil
}

func indexByName(list []core.Member, name string) int {
	return slices.IndexFunc(list, func(m core.Member) bool { return m.Name == name })
}

func joinNames(list []core.Member) string {
	var out []string
	for _, m := range list {
		out = append(out, m.Name)
	}
	return strings.Join(out, " ")
}
