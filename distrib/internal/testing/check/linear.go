package check

import (
	"encoding/binary"
	"fmt"
	"io"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"github.com/cambiumdb/cambium/distrib"
)

// Condition determines when a write applies and which siblings it replaces.
type Condition uint8

// The conditions. The values match those in package register.
const (
	Always            Condition = iota // applies unconditionally and replaces all siblings
	IfAbsent                           // the key has no siblings other than deletes
	IfValue                            // the key has exactly one live value, which equals Expect
	IfContextDescends                  // the write's context covers all siblings
	// CausalMerge is an eventual write. If the register executes it, it replaces the siblings in
	// its context, or all siblings if the context is empty. If replicas that do not know that the
	// key is linearizable acknowledge it, it becomes a sibling when the register later discovers
	// it.
	CausalMerge
	IfWritten // the key has exactly one sibling, written by the operation ID in Expect
)

// String returns the name of the condition.
func (c Condition) String() string {
	return [...]string{"always", "if absent", "if value", "if context descends", "causal merge", "if written"}[c]
}

// Step is one operation on a linearizable key. It is either a linearizable operation or an eventual
// write.
type Step struct {
	Key          string
	Client       int // only for display
	Call, Return int64
	Outcome      Outcome // the result fields are ignored unless it is OK

	Op     distrib.OpID // identifies a write; zero for a read
	Value  string       // the value written
	Delete bool         // the write is a delete
	If     Condition
	Expect string         // operand of IfValue and IfWritten
	Read   []distrib.OpID // the siblings whose causal context the write carried

	Mismatch     bool           // the condition did not hold
	Found        []distrib.OpID // the key's siblings after the step, including deletes
	Absent       bool           // Found is unknown, except that it has no live value
	FoundUnknown bool           // Found is unknown

	// duplicated marks an eventual write that replicas stored under two dots. The second copy may
	// surface at any time.
	duplicated bool
}

// defaultTimeout limits the search for one key. A history with a violation can take practically
// forever.
const defaultTimeout = 20 * time.Second

// never is the return time of an operation with an unknown outcome. It is later than all other
// times.
const never = math.MaxInt64

// LateReturn is the return time for an eventual write that the register did not order. The write
// must have surfaced by then, so the final read of its key must start after LateReturn.
const LateReturn = int64(1) << 60

// Linearizable reports the keys whose histories are not linearizable. A key's history is
// linearizable if its steps have an order in which each step takes effect between its call and its
// return, and each result matches the state that the preceding steps left.
//
//   - A FAILED step must have no effect. An UNKNOWN step may take effect at any time after its
//     call, or never.
//   - An acknowledged eventual write may take effect at any time after its call. The caller sets
//     Return to the time by which it must have surfaced.
//
// The undecided result lists the keys for which the search timed out after 20 seconds.
func Linearizable(steps []Step) (violations []Violation, undecided []string) {
	return linearizable(steps, defaultTimeout)
}

func linearizable(steps []Step, timeout time.Duration) (violations []Violation, undecided []string) {
	byKey := map[string][]Step{}
	for _, s := range steps {
		byKey[s.Key] = append(byKey[s.Key], s)
	}
	for _, key := range sorted(byKey) {
		r := newRegister(byKey[key])
		violations = append(violations, r.violations...)
		if len(r.violations) > 0 {
			continue
		}
		switch r.check(timeout) {
		case porcupine.Illegal:
			violations = append(violations, Violation{Key: key, Message: "not linearizable"})
		case porcupine.Unknown:
			undecided = append(undecided, key)
		}
	}
	return violations, undecided
}

// Visualize writes an HTML page that shows the history of one key and its longest partial
// linearizations.
func Visualize(w io.Writer, steps []Step, key string) error {
	r := newRegister(slices.DeleteFunc(slices.Clone(steps), func(s Step) bool { return s.Key != key }))
	_, info := porcupine.CheckOperationsVerbose(r.model(r.advance), r.operations(nil), defaultTimeout)
	return porcupine.Visualize(r.model(r.advance), info, w)
}

// register is the history of one key, prepared for the search. Writes are numbered, so that a state
// can be a short string.
type register struct {
	steps       []*Step       // excludes FAILED steps
	index       map[*Step]int // position of each step in steps
	number      map[distrib.OpID]uint16
	writes      []*Step         // indexed by write number
	past        [][]uint16      // for each write, the writes that it had seen, directly or transitively
	found       map[*Step]state // the state that each step returned, if known
	observed    map[*Step]bool  // writes that appear in some step's result
	constraints []constraint    // indexed by write number
	violations  []Violation
}

// state is a set of siblings, encoded as ascending 16-bit write numbers.
type state string

func newRegister(steps []Step) *register {
	r := &register{index: map[*Step]int{}, number: map[distrib.OpID]uint16{}, found: map[*Step]state{}, observed: map[*Step]bool{}}
	failed := map[distrib.OpID]bool{}
	for _, s := range steps {
		switch {
		case s.Outcome == Failed:
			failed[s.Op] = true
			continue
		case s.Outcome == Unknown:
			s.Return, s.FoundUnknown, s.Mismatch = never, true, false
		}
		if s.FoundUnknown || s.Absent {
			s.Found = nil
		}
		r.index[&s] = len(r.steps)
		r.steps = append(r.steps, &s)
		if s.writes() {
			r.number[s.Op] = uint16(len(r.writes))
			r.writes = append(r.writes, &s)
		}
	}
	for _, s := range r.steps {
		r.checkWritesExist(s, failed)
		r.found[s] = r.stateOf(s.Found)
	}
	for _, w := range r.writes {
		r.past = append(r.past, r.closure(w.Read))
	}
	r.tightenReturns()
	r.constraints = r.computeConstraints()
	return r
}

func (s *Step) writes() bool { return s.Op != distrib.OpID{} }

// checkWritesExist reports each version in a step's result or context that was never written or
// whose write FAILED.
func (r *register) checkWritesExist(s *Step, failed map[distrib.OpID]bool) {
	for _, op := range slices.Concat(s.Found, s.Read) {
		if failed[op] {
			r.report(s.Key, op, msgFailedButVisible)
		} else if _, ok := r.number[op]; !ok {
			r.report(s.Key, op, msgPhantom)
		}
	}
}

// tightenReturns moves each write's return time back to the first time that a client observed it,
// because the write had taken effect by then.
func (r *register) tightenReturns() {
	shown := func(op distrib.OpID, at int64, viaContext bool) {
		n, ok := r.number[op]
		if !ok {
			return
		}
		w := r.writes[n]
		r.observed[w] = r.observed[w] || w.writes() && !viaContext
		if viaContext && w.If == CausalMerge {
			return // an eventual read may have returned it before the register discovered it
		}
		if w.Return = min(w.Return, at); w.Return < w.Call {
			r.report(w.Key, op, "the write was read before it started")
		}
	}
	for _, s := range r.steps {
		for _, op := range s.Found {
			shown(op, s.Return, false)
		}
		for _, op := range s.Read { // the read that supplied the context returned before s was called
			shown(op, s.Call, true)
		}
	}
}

func (r *register) report(key string, op distrib.OpID, message string) {
	if v := (Violation{key, op, message}); !slices.Contains(r.violations, v) {
		r.violations = append(r.violations, v)
	}
}

// closure returns the sorted numbers of ops and of all writes that they had seen.
func (r *register) closure(ops []distrib.OpID) (list []uint16) {
	seen := map[uint16]bool{}
	rest := slices.Clone(ops)
	for len(rest) > 0 {
		n, ok := r.number[rest[len(rest)-1]]
		rest = rest[:len(rest)-1]
		if ok && !seen[n] {
			seen[n] = true
			list = append(list, n)
			rest = append(rest, r.writes[n].Read...)
		}
	}
	slices.Sort(list)
	return list
}

// step returns the possible states after applying o to s. It returns none if o's result is
// impossible in s.
func (r *register) step(s state, o *Step) (next []state) {
	if !o.writes() {
		if !r.matches(o, s) {
			return nil
		}
		return []state{s}
	}
	n := r.number[o.Op]
	holds, fails := r.evalCondition(s, o, n)
	if o.Outcome == OK {
		holds, fails = holds && !o.Mismatch, fails && o.Mismatch
	}
	if fails && (o.Outcome != OK || r.matches(o, s)) {
		next = append(next, s)
	}
	if !holds {
		return next
	}
	for _, to := range r.statesAfter(s, o, n) {
		if r.matches(o, to) {
			next = append(next, to)
		}
	}
	return next
}

// matches reports whether the result of step o is consistent with the key being in state s
// afterwards.
func (r *register) matches(o *Step, s state) bool {
	if !o.Absent || o.FoundUnknown {
		return o.FoundUnknown || s == r.found[o]
	}
	for v := range s.numbers() {
		if !r.writes[v].Delete {
			return false
		}
	}
	return true
}

// evalCondition reports whether the condition of write o can hold in s, and whether it can fail.
// Both are possible if o has not seen a duplicated write, because a write that o did see may have
// overwritten the first copy.
func (r *register) evalCondition(s state, o *Step, n uint16) (holds, fails bool) {
	live, all, same, written, unseen, unseenDuplicate := 0, 0, false, false, false, false
	for v := range s.numbers() {
		w := r.writes[v]
		all++
		written = written || string(w.Op[:]) == o.Expect
		if !w.Delete {
			live++
			same = same || w.Value == o.Expect
		}
		if _, seen := slices.BinarySearch(r.past[n], v); !seen {
			unseen, unseenDuplicate = unseen || !w.duplicated, unseenDuplicate || w.duplicated
		}
	}
	switch o.If {
	case IfAbsent:
		holds = live == 0
	case IfValue:
		holds = live == 1 && same
	case IfWritten:
		holds = all == 1 && written
	case IfContextDescends:
		return !unseen, unseen || unseenDuplicate
	default:
		holds = true
	}
	return holds, !holds
}

// statesAfter returns the possible states after write o applies to s. An eventual write may or may
// not have seen the duplicated siblings.
func (r *register) statesAfter(s state, o *Step, n uint16) []state {
	alone := state("").with(n)
	if o.If != CausalMerge {
		return []state{alone}
	}
	kept, fewer := state(""), state("")
	for v := range s.numbers() {
		if _, seen := slices.BinarySearch(r.past[v], n); seen {
			return []state{s} // sibling v has already overwritten this write
		}
		if _, seen := slices.BinarySearch(r.past[n], v); !seen {
			kept = kept.with(v)
			if !r.writes[v].duplicated {
				fewer = fewer.with(v)
			}
		}
	}
	next := []state{kept.with(n), fewer.with(n)}
	if len(o.Read) == 0 {
		next = append(next, alone)
	}
	return slices.Compact(next)
}

func (r *register) stateOf(ops []distrib.OpID) (s state) {
	for _, op := range ops {
		if n, ok := r.number[op]; ok { // checkWritesExist reports unknown IDs
			s = s.with(n)
		}
	}
	return s
}

// with returns s with sibling n added.
func (s state) with(n uint16) state {
	i := 0
	for i < len(s) && uint16(s[i])<<8|uint16(s[i+1]) < n {
		i += 2
	}
	return s[:i] + state(binary.BigEndian.AppendUint16(nil, n)) + s[i:]
}

func (s state) has(n uint16) bool {
	for v := range s.numbers() {
		if v == n {
			return true
		}
	}
	return false
}

func (s state) numbers() func(yield func(uint16) bool) {
	return func(yield func(uint16) bool) {
		for i := 0; i < len(s) && yield(uint16(s[i])<<8|uint16(s[i+1])); i += 2 {
		}
	}
}

func (r *register) describe(s state) string {
	var list []string
	for n := range s.numbers() {
		list = append(list, r.writes[n].describeWrite())
	}
	return "{" + strings.Join(list, " ") + "}"
}

func (s *Step) describeWrite() string {
	if s.Delete {
		return fmt.Sprintf("%s:deleted", shortOp(s.Op))
	}
	return fmt.Sprintf("%s:%.12q", shortOp(s.Op), s.Value)
}

// String formats the step, for example: write 1#7:"x" if value "y" -> mismatch {2#3}.
func (s *Step) String() string {
	var b strings.Builder
	if !s.writes() {
		b.WriteString("read")
	} else {
		fmt.Fprintf(&b, "write %s %s", s.describeWrite(), s.If)
	}
	if s.If == IfValue {
		fmt.Fprintf(&b, " %.12q", s.Expect)
	}
	if len(s.Read) > 0 {
		fmt.Fprintf(&b, " having read %s", shortOps(s.Read))
	}
	switch {
	case s.Outcome == Unknown:
		return b.String() + " -> UNKNOWN"
	case s.Mismatch:
		b.WriteString(" -> mismatch")
	default:
		b.WriteString(" -> ok")
	}
	switch {
	case s.FoundUnknown:
	case s.Absent:
		b.WriteString(" absent")
	default:
		b.WriteString(" " + shortOps(s.Found))
	}
	return b.String()
}

// shortOp formats an operation ID without the leading zeros of its two halves. IDs in tests are
// mostly zeros.
func shortOp(op distrib.OpID) string {
	return strings.TrimLeft(fmt.Sprintf("%x", op[:8]), "0") + "#" + strings.TrimLeft(fmt.Sprintf("%x", op[8:]), "0")
}

func shortOps(ops []distrib.OpID) string {
	var list []string
	for _, op := range ops {
		list = append(list, shortOp(op))
	}
	return "{" + strings.Join(list, " ") + "}"
}

func sorted[V any](m map[string]V) (keys []string) {
	for key := range m {
		keys = append(keys, key)
	}
	slices.Sort(keys)
	return keys
}
