package register

import (
	"fmt"
	"math/rand/v2"
	"strings"
)

// explorer is a model checker that visits all reachable states depth-first.
type explorer struct {
	seen      map[uint64]struct{}
	limit     int
	path      []event
	violation string
	deepest   int
}

// explore visits the states of s until it finds a violation or has seen limit states.
func explore(s *scope, limit int) *explorer {
	x := &explorer{seen: map[uint64]struct{}{}, limit: limit}
	x.visit(newWorld(s))
	return x
}

func (x *explorer) visit(w *world) bool {
	x.seen[w.sum()] = struct{}{}
	x.deepest = max(x.deepest, len(x.path))
	for _, t := range w.transitions() {
		next, violation := w.after(t)
		if violation == "" {
			if _, seen := x.seen[next.sum()]; seen {
				continue
			}
		}
		x.path = append(x.path, t.event)
		x.violation = violation
		if violation != "" || len(x.seen) >= x.limit || !x.visit(next) {
			return false
		}
		x.path = x.path[:len(x.path)-1]
	}
	return true
}

// randomWalk follows random paths until it finds a violation or has taken limit steps. It finds
// rare violations in fewer steps than an exhaustive search.
func randomWalk(s *scope, limit int) (x *explorer, steps int) {
	random := rand.New(rand.NewPCG(1, 2))
	for steps < limit {
		x = &explorer{}
		tries := 0
		for w := newWorld(s); x.violation == ""; steps++ {
			tries++
			list := w.transitions()
			if len(list) == 0 || tries > 200 {
				break
			}
			t := list[random.IntN(len(list))]
			next, violation := w.after(t)
			x.violation = violation
			if violation == "" && next.sum() == w.sum() {
				continue // no effect, for example a duplicate message
			}
			w, x.path = next, append(x.path, t.event)
		}
		if x.violation != "" {
			break
		}
	}
	return x, steps
}

// trace formats the events that led to the violation.
func (x *explorer) trace() string {
	var b strings.Builder
	for _, e := range x.path {
		fmt.Fprintln(&b, e)
	}
	return b.String() + x.violation
}
