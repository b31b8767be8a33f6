package check

import (
	"fmt"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
)

// Outcome is the result of an operation as the client saw it.
type Outcome uint8

// The outcomes.
const (
	OK      Outcome = iota
	Failed          // the operation had no effect
	Unknown         // the operation may or may not have taken effect
)

// String returns the name of the outcome.
func (o Outcome) String() string { return [...]string{"OK", "FAILED", "UNKNOWN"}[o] }

// Condition determines when a write applies and which siblings it replaces.
type Condition uint8

// The conditions. The first five are those of linearizable writes, which replace all siblings.
const (
	Always            Condition = iota
	IfAbsent                    // the key has no live value
	IfValue                     // the key has exactly one live value, which equals Expect
	IfContextDescends           // the write's context covers all siblings
	IfWritten                   // the key has exactly one sibling, written by the operation in Expect
	// CausalMerge is an eventual write with a context, which may be that of an absent key. It
	// replaces the siblings in its context.
	CausalMerge
	// Overwrite is an eventual write without a context.
	Overwrite
)

// String returns the name of the condition.
func (c Condition) String() string {
	return [...]string{"always", "if absent", "if value", "if context descends", "if written", "causal merge", "overwrite"}[c]
}

// Step is one client operation, with all of its attempts.
type Step struct {
	Key          string
	Client       int   // only for display
	Call, Return int64 // the start of the first attempt and the end of the last, on one true clock
	Outcome      Outcome

	// Eventual is false for a linearizable operation, which counts a majority of the owners.
	Eventual bool
	// Owners is the R or W that the client asked for, minus the fallbacks that its response names.
	Owners int
	// Fallback means that the response names a fallback. A write without a context may then have
	// heard from no owner, even if some acknowledged it.
	Fallback bool
	// Final marks a read at the end of the run, after all faults and repairs. It must account for
	// every acknowledged write, whichever nodes acknowledged it.
	Final bool

	// MaxStaleness is the staleness bound of an eventual read, and Age is the age that its response
	// states. The read must be valid for one that started Age before Call.
	MaxStaleness, Age int64

	// The request of a write.
	//
	// Op is unique within the key, and is zero for a read. The cluster knows it only for a
	// linearizable write. The caller recognizes an eventual write by its value or by its dot.
	Op      distrib.OpID
	Value   string // needed only for keys that have IfValue writes
	Delete  bool
	If      Condition
	Expect  string         // operand of IfValue and IfWritten
	Read    []distrib.OpID // Found and Covered of the response that supplied the write's context
	TTL     int64          // 0 if the value never expires
	Retried bool           // the client made more than one attempt; only for display
	// Reserved, if not 0, is when the client received the ticket of an eventual write. The write's
	// past, timestamp and expiry time were fixed by then.
	Reserved int64
	// Unnamed marks a delete whose dot the caller could not learn. A context may then cover it
	// although Read and Covered omit it, and nothing may show that it was applied.
	Unnamed bool

	// The response. Except for TooManySiblings, it is ignored unless the outcome is OK.
	Mismatch        bool           // the condition did not hold
	TooManySiblings bool           // an attempt was refused for that reason
	Found           []distrib.OpID // the key's live values after the step; deletes are ignored
	Covered         []distrib.OpID // other applied writes that its context includes; may omit any
	FoundUnknown    bool           // the response has no values, like that of any eventual write
	Version         uint64         // ignored if the step is eventual

	// The remaining fields hold facts that the caller has verified inside the cluster.

	// Lost holds a time for each owner that acknowledged this write and then lost its copy, with
	// its disk or in the crash window of per-second sync.
	Lost []int64
	// AllLost means that such a loss left no node with a copy, and that none has stored one since.
	AllLost bool
	// ExpiresFrom and ExpiresBy, if not 0, are the first and the last time at which a good clock
	// reaches the expiry that any attempt of this write would get from a good clock.
	ExpiresFrom, ExpiresBy int64
	// WrongClock means that the coordinator used its wrong clock because no peer had answered it.
	WrongClock bool
	// TiedClocks means that the answers left a node in doubt about the time, because they were too
	// slow or because no clocks formed a majority. A value may then expire late, but not early.
	TiedClocks bool
	// UncheckedClock means that the node that refused this write for siblings had no recent answer
	// from any peer. Such a node counts expired siblings.
	UncheckedClock bool
	// Covers, if not nil, reports whether the context in the response includes a write, or whether
	// that write was reaped.
	Covers func(distrib.OpID) bool
	// Reaped marks an eventual step that is no client operation. A node reaped the writes in
	// Covered.
	Reaped bool
}

func (s *Step) writes() bool { return s.Op != distrib.OpID{} }

// hasResult reports whether Found holds the key's live values.
func (s *Step) hasResult() bool {
	return s.Outcome == OK && !s.FoundUnknown && (!s.writes() || !s.Eventual)
}

// isRead reports whether a step with a result only observed the key.
func (s *Step) isRead() bool { return !s.writes() || s.Mismatch }

// String formats the step, for example: put 1#7 if value "y" -> mismatch {2#3}.
func (s *Step) String() string {
	var b strings.Builder
	switch {
	case s.Reaped:
		return "reaping of " + shortOps(s.Covered)
	case !s.writes():
		b.WriteString("read")
	case s.Delete:
		fmt.Fprintf(&b, "delete %s %s", ShortOp(s.Op), s.If)
	default:
		fmt.Fprintf(&b, "put %s %s", ShortOp(s.Op), s.If)
	}
	if s.If == IfValue {
		fmt.Fprintf(&b, " %.16q", s.Expect)
	}
	if s.Retried {
		b.WriteString(" retried")
	}
	if s.Eventual {
		fmt.Fprintf(&b, " on %d owners", s.Owners)
	}
	if s.Age != 0 {
		fmt.Fprintf(&b, " of age %d", s.Age)
	}
	if s.Mismatch && s.Outcome == OK {
		b.WriteString(" -> mismatch")
	} else {
		b.WriteString(" -> " + s.Outcome.String())
	}
	if s.hasResult() {
		b.WriteString(" " + shortOps(s.Found))
	}
	return b.String()
}

// timed formats the step with its client and its times.
func (s *Step) timed() string {
	return fmt.Sprintf("[client %d, %d to %d: %s]", s.Client, s.Call, s.Return, s)
}

// ShortOp formats an operation ID without the leading zeros of its two halves. IDs in tests are
// mostly zeros.
func ShortOp(op distrib.OpID) string {
	return strings.TrimLeft(fmt.Sprintf("%x", op[:8]), "0") + "#" + strings.TrimLeft(fmt.Sprintf("%x", op[8:]), "0")
}

func shortOps(ops []distrib.OpID) string {
	var list []string
	for _, op := range ops {
		list = append(list, ShortOp(op))
	}
	return "{" + strings.Join(list, " ") + "}"
}
