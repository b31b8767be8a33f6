package core

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
	"github.com/cambiumdb/cambium/internal/mutants"
)

// PastOfWrite returns the past of a new version of r whose writer has seen the context seen. The
// version also replaces the duplicates of the operations in seen, and the siblings that have
// expired at now, in Unix milliseconds. Neither kind is of use to a reader, and a client that does
// not read would never replace them.
func PastOfWrite(r Record, seen vclock.CausalContext, now int64) vclock.CausalContext {
	return vclock.Extend(seen, r, func(s *distrib.Sibling) bool { return s.Value.Expired(now) })
}

// CheckSiblings returns the number of siblings that r has after a write with the given past. It
// returns an error that wraps ErrTooManySiblings if the write replaces no sibling and the result
// exceeds distrib.MaxSiblings.
func CheckSiblings(r Record, past vclock.CausalContext) (siblings int, err error) {
	visible := vclock.Visible(r)
	siblings = 1
	for i := range visible {
		if !past.Contains(visible[i].Dot) {
			siblings++
		}
	}
	if (siblings > distrib.MaxSiblings && siblings > len(visible)) || (mutants.Enabled(mutants.RefuseIfSiblings) && len(visible) > 1) {
		return 0, fmt.Errorf("the write's context is stale and the key has %d siblings, the limit is %d; "+
			"read the key and write with the new context, or write without a context to overwrite all siblings: %w",
			len(visible), distrib.MaxSiblings, ErrTooManySiblings)
	}
	return siblings, nil
}

// Latest returns the sibling of r that distrib.LastWriteWins picks, as a record of one version. It
// may be a tombstone or have expired. The result is empty if r is.
func Latest(r Record) Record {
	if len(r) < 2 {
		return r
	}
	return Record{slices.MaxFunc(vclock.Visible(r), func(a, b distrib.Sibling) int {
		return cmp.Or(cmp.Compare(a.Value.Time, b.Value.Time), a.Dot.Compare(b.Dot))
	})}
}

// HasConcurrent reports whether r, which has seen the write op, has a sibling that has not.
//
// If op is an overwrite, its retry then has an unknown outcome. The applied attempt may have heard
// from too few owners and missed an older version, or that sibling may be newer. Neither replacing
// the sibling nor reporting success is safe.
func HasConcurrent(r Record, op distrib.OpID) bool {
	visible := vclock.Visible(r)
	return len(visible) > 1 && slices.ContainsFunc(visible, func(v distrib.Sibling) bool { return v.Op != op && !v.Past.HasOp(op) })
}
