package check

import (
	"cmp"
	"fmt"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// CounterStep is one operation on a counter. If Op is set, it is a compare-and-swap from Found to
// Found+1. Otherwise it is a read, or a mismatched compare-and-swap, that returned Found.
type CounterStep struct {
	Op           distrib.OpID
	Found        int64
	Call, Return int64
	Outcome      Outcome
}

// rank returns the step's position in the only possible linearization.
func (c *CounterStep) rank() int64 {
	if c.Op == (distrib.OpID{}) {
		return 2 * c.Found
	}
	return 2*c.Found + 1
}

// Counter checks the history of a counter that started at 0 and finished at end. It is a special
// case of Linearizable in which the values determine the order, so it can handle millions of steps.
// An increment with an unknown outcome counts as applied if no other increment explains the next
// value.
func Counter(key string, steps []CounterStep, end int64) (violations []Violation) {
	report := func(op distrib.OpID, format string, args ...any) {
		violations = append(violations, Violation{key, op, fmt.Sprintf(format, args...)})
	}
	done, maybe := map[int64]*CounterStep{}, map[int64]*CounterStep{}
	for i := range steps {
		c := &steps[i]
		switch {
		case c.Op == (distrib.OpID{}) || c.Outcome == Failed:
		case c.Outcome == Unknown:
			maybe[c.Found] = c
		case done[c.Found] != nil:
			report(c.Op, "lost update: the value %d was also incremented by %x", c.Found, done[c.Found].Op)
		default:
			done[c.Found] = c
		}
	}
	for n := range end {
		if done[n] == nil && maybe[n] == nil {
			report(distrib.OpID{}, "the final value is %d, but no operation incremented the value %d", end, n)
		}
	}
	for n, c := range done {
		if n >= end {
			report(c.Op, "lost: the write incremented the value %d, but the final value is %d", n, end)
		}
	}
	slices.SortFunc(violations, func(a, b Violation) int {
		return cmp.Or(slices.Compare(a.Op[:], b.Op[:]), cmp.Compare(a.Message, b.Message))
	})
	return append(violations, checkRealTimeOrder(key, steps)...)
}

// checkRealTimeOrder reports each step that started after a step of higher rank had returned.
func checkRealTimeOrder(key string, steps []CounterStep) (violations []Violation) {
	list := make([]*CounterStep, 0, len(steps))
	for i := range steps {
		if c := &steps[i]; c.Outcome == OK {
			list = append(list, c)
		}
	}
	slices.SortStableFunc(list, func(a, b *CounterStep) int { return cmp.Compare(b.rank(), a.rank()) })
	// Earliest return among the steps visited so far, and among those of higher rank.
	first, before := int64(math.MaxInt64), int64(math.MaxInt64)
	for i, c := range list {
		if i > 0 && list[i-1].rank() != c.rank() {
			before = first
		}
		if before < c.Call {
			violations = append(violations, Violation{key, c.Op,
				fmt.Sprintf("stale: the operation found %d and started at time %d, but a later value had been returned at time %d", c.Found, c.Call, before)})
		}
		first = min(first, c.Return)
	}
	return violations
}
