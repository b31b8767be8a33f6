package check

import (
	"hash/maphash"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// check searches for a linearization. It first omits the writes that need not have taken effect. An
// order that is valid without them stays valid with them, because they can be placed where no step
// observes them.
func (r *register) check(timeout time.Duration) porcupine.CheckResult {
	needless := r.omittable()
	// Each unobserved UNKNOWN write doubles the search space, and is rarely needed even if it is a
	// delete. Try without all of them first.
	unlikely := maps.Clone(needless)
	for _, s := range r.writes {
		if s.Outcome == Unknown && s.Return == never {
			unlikely[s] = true
		}
	}
	if len(unlikely) > len(needless) && r.search(r.operations(unlikely), timeout) == porcupine.Ok {
		return porcupine.Ok
	}
	result := r.search(r.operations(needless), timeout)
	if result == porcupine.Ok || len(needless) == 0 {
		return result
	}
	return r.search(r.operations(nil), timeout)
}

// search runs porcupine on a list of operations. Time during which the process is suspended does
// not count toward the timeout.
func (r *register) search(list []porcupine.Operation, timeout time.Duration) porcupine.CheckResult {
	last, steps := time.Now(), 0
	found := porcupine.CheckOperations(r.model(func(p searchState, o *Step) []any {
		if steps++; steps%64 == 0 {
			now := time.Now()
			timeout -= min(now.Sub(last), 20*time.Millisecond)
			last = now
		}
		if timeout < 0 {
			return nil // rejecting every step ends the search
		}
		return r.advance(p, o)
	}), list)
	switch {
	case found:
		return porcupine.Ok
	case timeout < 0:
		return porcupine.Unknown
	}
	return porcupine.Illegal
}

// omittable returns the writes that the first search can leave out. There are two kinds:
//
//   - UNKNOWN puts that no result shows, and that no condition expects. They can go last.
//   - Unobserved eventual writes that started before an unconditional write. They can go
//     immediately before that write.
func (r *register) omittable() map[*Step]bool {
	expected := map[string]bool{}              // values and operation IDs that conditions expect
	replaced, lastReturn := int64(0), int64(0) // latest call and latest return of an unconditional write
	for _, s := range r.steps {
		if s.If == IfValue || s.If == IfWritten {
			expected[s.Expect] = true
		}
		if s.writes() && s.If == Always && s.Outcome == OK {
			replaced, lastReturn = max(replaced, s.Call), max(lastReturn, s.Return)
		}
	}
	list := map[*Step]bool{}
	for _, s := range r.steps {
		maybe := s.Return == never && !s.Delete && !expected[s.Value] && !expected[string(s.Op[:])]
		overwritten := s.If == CausalMerge && s.Outcome == OK && s.FoundUnknown && !r.observed[s] && s.Call < replaced && s.Return >= lastReturn
		if maybe || overwritten {
			list[s] = true
		}
	}
	return list
}

// operations converts the history for porcupine, leaving out the writes in without.
func (r *register) operations(without map[*Step]bool) (list []porcupine.Operation) {
	for _, s := range r.steps {
		// A read with an unknown result constrains nothing.
		if !without[s] && (s.writes() || !s.FoundUnknown) {
			list = append(list, porcupine.Operation{ClientId: s.Client, Input: s, Call: s.Call, Return: max(s.Call, s.Return)})
		}
		if s.duplicated {
			again := *s
			again.Outcome, again.FoundUnknown, again.Mismatch = Unknown, true, false
			list = append(list, porcupine.Operation{ClientId: s.Client, Input: &again, Call: s.Call, Return: never})
		}
	}
	return list
}

// model returns the porcupine model of one key. It is nondeterministic because an eventual write
// can have several effects.
func (r *register) model(step func(searchState, *Step) []any) porcupine.Model {
	seed := maphash.MakeSeed()
	m := porcupine.NondeterministicModel{
		Init:              func() []any { return []any{searchState{ordered: stepSet(make([]byte, len(r.steps)/8+1))}} },
		Step:              func(s, input, _ any) []any { return step(s.(searchState), input.(*Step)) },
		Hash:              func(s any) uint64 { return maphash.String(seed, string(s.(searchState).siblings)) },
		DescribeOperation: func(input, _ any) string { return input.(*Step).String() },
		DescribeState:     func(s any) string { return r.describe(s.(searchState).siblings) },
	}
	return m.ToModel()
}

// constraint limits where a write can appear in a linearization. It follows from the results,
// because an overwritten sibling never comes back. Without this pruning, the search would try all
// n! orders of n siblings before it reached the read that rules them out.
type constraint struct {
	finders        []int // steps that returned the write; it must stay until they are ordered
	earlier        []int // steps that must precede the write, even if their times allow otherwise
	removableAlone bool  // the write can be overwritten while another sibling stays
}

// computeConstraints returns the constraint for each write, indexed by write number. Duplicated
// writes are unconstrained.
func (r *register) computeConstraints() []constraint {
	list := make([]constraint, len(r.writes))
	for i, s := range r.steps {
		for n := range r.found[s].numbers() {
			if !r.writes[n].duplicated {
				list[n].finders = append(list[n].finders, i)
			}
		}
	}
	for n, w := range r.writes {
		list[n].removableAlone = list[n].removableAlone || w.duplicated
		for _, seen := range r.past[n] {
			list[seen].removableAlone = list[seen].removableAlone || w.If == CausalMerge
		}
		if o := &list[n]; w.FoundUnknown && len(o.finders) > 0 {
			o.earlier = r.earlier(w, o.finders)
		}
	}
	return list
}

// earlier returns the steps that must precede w. These are the steps that did not return w although
// a later step did, and the writes that replace all siblings but were returned together with w.
func (r *register) earlier(w *Step, finders []int) (list []int) {
	var last int64
	for _, i := range finders {
		last = max(last, r.steps[i].Call)
		for n := range r.found[r.steps[i]].numbers() {
			if other := r.writes[n]; other != w && other.If != CausalMerge {
				list = append(list, r.index[other])
			}
		}
	}
	for i, s := range slices.Backward(r.steps) {
		if !s.FoundUnknown && !s.Absent && w.Call <= s.Return && s.Return < last && !slices.Contains(s.Found, w.Op) {
			list = append(list, i)
		}
	}
	return list
}

// searchState is a node of the search: the key's siblings, and the steps ordered so far.
type searchState struct {
	siblings state
	ordered  stepSet
}

// advance returns the search states after step o, omitting those that cannot lead to a complete
// order.
func (r *register) advance(from searchState, o *Step) (next []any) {
	there := from.siblings
	if o.writes() && !o.Mismatch {
		n := r.number[o.Op]
		if !from.ordered.hasAll(r.constraints[n].earlier) {
			return nil
		}
		there = there.with(n)
	}
	states, ordered := r.step(from.siblings, o), from.ordered
	if i, ok := r.index[o]; ok && len(states) > 0 {
		ordered = ordered.with(i)
	}
	for _, s := range states {
		if to := (searchState{s, ordered}); !r.missesRequired(to, there) && !r.hasStuckSibling(to) {
			next = append(next, to)
		}
	}
	return next
}

// missesRequired reports whether one of writes is gone in p although a step that is not ordered yet
// returned it.
func (r *register) missesRequired(p searchState, writes state) bool {
	for n := range writes.numbers() {
		if !p.siblings.has(n) && !p.ordered.hasAll(r.constraints[n].finders) {
			return true
		}
	}
	return false
}

// hasStuckSibling reports whether a step that is not ordered yet returned one sibling of p without
// another, although the other cannot be removed alone.
func (r *register) hasStuckSibling(p searchState) bool {
	for stays := range p.siblings.numbers() {
		for n := range p.siblings.numbers() {
			misses := func(i int) bool { return !p.ordered.has(i) && !r.found[r.steps[i]].has(n) }
			if n != stays && !r.constraints[n].removableAlone && slices.ContainsFunc(r.constraints[stays].finders, misses) {
				return true
			}
		}
	}
	return false
}

// stepSet is a bit set of step indexes. It is a string so that search states are comparable.
type stepSet string

func (s stepSet) with(i int) stepSet { return s[:i/8] + stepSet([]byte{s[i/8] | 1<<(i%8)}) + s[i/8+1:] }

func (s stepSet) has(i int) bool { return s[i/8]&(1<<(i%8)) != 0 }

func (s stepSet) hasAll(list []int) bool {
	return !slices.ContainsFunc(list, func(i int) bool { return !s.has(i) })
}
