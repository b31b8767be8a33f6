package check

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Txn is a transaction or a linearizable operation that has taken effect.
type Txn struct {
	Name         string // only for display
	Call, Return int64  // Return is math.MaxInt64 if the client never learned the outcome
	Accesses     []Access
}

// Access is the version of a key that a transaction has read or has written.
type Access struct {
	Key     string
	Version uint64
	Write   bool
}

// StrictlySerializable returns an error that describes a cycle if the transactions have no serial
// order that agrees with real time and with the versions of all keys. In such an order, a key's
// version never decreases, and a write precedes the reads of its version. This is Adya's graph
// ("Weak Consistency", 1999) with known version orders, so the check takes almost linear time.
//
// Verify checks for each key that the values and the conditions agree with the versions.
func StrictlySerializable(txns []Txn) error {
	g := graph{edges: make([][]edge, len(txns))}
	g.addRealTime(txns)
	type position struct {
		Access
		txn int
	}
	byKey := map[string][]position{}
	for i := range txns {
		for _, a := range txns[i].Accesses {
			byKey[a.Key] = append(byKey[a.Key], position{a, i})
		}
	}
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		list, label := byKey[key], fmt.Sprintf("key %q", key)
		slices.SortStableFunc(list, func(a, b position) int { return cmp.Compare(a.rank(), b.rank()) })
		// One extra node lies between the accesses of each rank and those of the next.
		before, after := 0, g.newNode()
		for i, p := range list {
			if i == 0 || p.rank() != list[i-1].rank() {
				before, after = after, g.newNode()
			}
			g.link(before, p.txn, label)
			g.link(p.txn, after, label)
		}
	}
	var path []string
	for _, e := range g.findCycle() {
		if e.to < len(txns) {
			t := &txns[e.to]
			path = append(path, fmt.Sprintf("by %s before [%s, %d to %d: %+v]", e.label, t.Name, t.Call, t.Return, t.Accesses))
		}
	}
	if len(path) > 0 {
		return fmt.Errorf("not strictly serializable: the last of these comes %s", strings.Join(path, ", which comes "))
	}
	return nil
}

// rank orders the accesses to one key.
func (a Access) rank() uint64 {
	if a.Write {
		return 2 * a.Version
	}
	return 2*a.Version + 1
}

// graph has a node for each transaction, followed by extra nodes that save edges.
type graph struct{ edges [][]edge }

type edge struct {
	to    int
	label string
}

func (g *graph) newNode() int {
	g.edges = append(g.edges, nil)
	return len(g.edges) - 1
}

func (g *graph) link(from, to int, label string) {
	g.edges[from] = append(g.edges[from], edge{to, label})
}

// addRealTime orders each transaction before those that begin after it has returned.
func (g *graph) addRealTime(txns []Txn) {
	returns := make([]int64, len(txns))
	for i := range txns {
		returns[i] = txns[i].Return
	}
	slices.Sort(returns)
	first := len(g.edges) // node first+i stands for the time returns[i]
	for i := range returns {
		node := g.newNode()
		if i > 0 {
			g.link(node-1, node, "time")
		}
	}
	for i := range txns {
		at, _ := slices.BinarySearch(returns, txns[i].Return)
		g.link(i, first+at, "time")
		if earlier, _ := slices.BinarySearch(returns, txns[i].Call); earlier > 0 {
			g.link(first+earlier-1, i, "time")
		}
	}
}

// findCycle returns the edges of a cycle, or nil.
func (g *graph) findCycle() []edge {
	const onPath, finished = 1, 2
	state := make([]uint8, len(g.edges))
	var path []edge
	var visit func(e edge) []edge
	visit = func(e edge) []edge {
		switch state[e.to] {
		case finished:
			return nil
		case onPath:
			return append(path[1+slices.IndexFunc(path, func(p edge) bool { return p.to == e.to }):], e)
		}
		state[e.to], path = onPath, append(path, e)
		for _, next := range g.edges[e.to] {
			if cycle := visit(next); cycle != nil {
				return cycle
			}
		}
		state[e.to], path = finished, path[:len(path)-1]
		return nil
	}
	for node := range g.edges {
		if cycle := visit(edge{to: node}); cycle != nil {
			return cycle
		}
	}
	return nil
}
