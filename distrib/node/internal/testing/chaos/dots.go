package chaos

import (
	"cmp"
	"fmt"
	"slices"
	"sort"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// maxNamedWrites limits the writes that the history lists for one context. The checker derives the
// earlier ones from their successors.
const maxNamedWrites = 16

// dotIndex lists the writes of each key whose dots some client has learned, sorted by call.
type dotIndex map[string][]namedWrite

type namedWrite struct {
	op   distrib.OpID
	dot  vclock.Dot
	call int64
}

// newDotIndex combines the dots that the clients have learned. It reports a dot that has two writes
// and a write that has two dots.
func newDotIndex(clients []*baseClient) (index dotIndex, violations []check.Violation) {
	report := func(key string, op distrib.OpID, format string, args ...any) {
		violations = append(violations, check.Violation{Key: key, Op: op, Message: fmt.Sprintf(format, args...)})
	}
	opByDot, dotByOp := map[keyDot]distrib.OpID{}, map[distrib.OpID]vclock.Dot{}
	for _, u := range clients {
		for d, op := range u.opByDot {
			if other, ok := opByDot[d]; ok && other != op {
				report(d.key, op, "this write has the same dot as write %x", other)
			}
			if other, ok := dotByOp[op]; ok && other != d.dot {
				report(d.key, op, "this write was applied twice, as %s and as %s", other, d.dot)
			}
			opByDot[d], dotByOp[op] = op, d.dot
		}
	}
	index = dotIndex{}
	for _, u := range clients {
		for i := range u.steps {
			s := &u.steps[i]
			if dot, ok := dotByOp[s.Op]; ok {
				index[s.Key] = append(index[s.Key], namedWrite{s.Op, dot, s.Call})
			}
		}
	}
	for _, writes := range index {
		slices.SortFunc(writes, func(a, b namedWrite) int { return cmp.Compare(a.call, b.call) })
	}
	return index, violations
}

// resolve returns the writes that a response for key has returned, and the latest ones that its
// context covers. It returns nil if read is nil.
func (x dotIndex) resolve(key string, read *readResult) []distrib.OpID {
	if read == nil {
		return nil
	}
	if read.resolved {
		return read.ops
	}
	writes := x[key]
	begun := sort.Search(len(writes), func(i int) bool { return writes[i].call > read.at })
	limit := len(read.ops) + maxNamedWrites
	for i := begun - 1; i >= 0 && len(read.ops) < limit; i-- {
		if w := writes[i]; read.clock.Contains(w.dot) && !slices.Contains(read.ops, w.op) {
			read.ops = append(read.ops, w.op)
		}
	}
	read.resolved = true
	return read.ops
}
