package sim

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
)

// Situation is a rare event that a campaign must reach, such as a crash at one call site.
type Situation struct{ Group, Name string }

// Coverage counts how often each situation has occurred. An entry with a count of zero is a
// situation that is expected but has not occurred.
type Coverage map[Situation]int

// count records an occurrence of a situation.
func (w *world) count(group, name string) { w.coverage[Situation{group, name}]++ }

// expect makes a large campaign fail unless one of its seeds counts the situation.
func (w *world) expect(group, name string) { w.coverage[Situation{group, name}] += 0 }

// Add adds the counts of another run.
func (c Coverage) Add(other Coverage) {
	for s, n := range other {
		c[s] += n
	}
}

// Missed returns the expected situations that have not occurred.
func (c Coverage) Missed() []Situation {
	return slices.DeleteFunc(c.sorted(), func(s Situation) bool { return c[s] > 0 })
}

// String returns a table of the counts.
func (c Coverage) String() string {
	var b strings.Builder
	for _, s := range c.sorted() {
		fmt.Fprintf(&b, "%9d  %s: %s\n", c[s], s.Group, s.Name)
	}
	return b.String()
}

func (c Coverage) sorted() []Situation {
	return slices.SortedFunc(maps.Keys(c), func(a, b Situation) int {
		return cmp.Or(cmp.Compare(a.Group, b.Group), cmp.Compare(a.Name, b.Name))
	})
}
