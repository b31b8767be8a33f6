package check

import (
	"hash/maphash"
	"maps"
	"slices"
	"time"

	"github.com/anishathalye/porcupine"
)

// check judges the history, first without what need not have happened. What can be ordered so can be with it at the end.
func (r *register) check(patience time.Duration) porcupine.CheckResult {
	needless := r.needless()
	// Each UNKNOWN write that nobody was shown doubles the search, and even a delete is seldom needed.
	unlikely := maps.Clone(needless)
	for _, s := range r.writes {
		if s.Outcome == Unknown && s.Return == never {
			unlikely[s] = true
		}
	}
	if len(unlikely) > len(needless) && r.search(r.operations(unlikely), patience) == porcupine.Ok {
		return porcupine.Ok
	}
	result := r.search(r.operations(needless), patience)
	if result == porcupine.Ok || len(needless) == 0 {
		return result
	}
	return r.search(r.operations(nil), patience)
}

// search has porcupine look for an order. Time in which the process is stopped does not use patience up.
func (r *register) search(list []porcupine.Operation, patience time.Duration) porcupine.CheckResult {
	last, steps := time.Now(), 0
	found := porcupine.CheckOperations(r.model(func(p point, o *Step) []any {
		if steps++; steps%64 == 0 {
			now := time.Now()
			patience -= min(now.Sub(last), 20*time.Millisecond)
			last = now
		}
		if patience < 0 {
			return nil // so the search ends
		}
		return r.advance(p, o)
	}), list)
	switch {
	case found:
		return porcupine.Ok
	case patience < 0:
		return porcupine.Unknown
	}
	return porcupine.Illegal
}

// needless are writes that may never have happened, and that nobody's answer shows: neither by itself, nor by
// what can only be where it was. Likewise eventual writes that nobody was shown, where one that replaces all was begun later: they
// can stand right before that one.
func (r *register) needless() map[*Step]bool {
	expected := map[string]bool{}              // values, and names of writes
	replaced, lastReturn := int64(0), int64(0) // the last call, and return, of writes that replace all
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
		behind := s.If == CausalMerge && s.Outcome == OK && s.FoundUnknown && !r.shown[s] && s.Call < replaced && s.Return >= lastReturn
		if maybe || behind {
			list[s] = true
		}
	}
	return list
}

// operations is the history for porcupine, without some writes.
func (r *register) operations(without map[*Step]bool) (list []porcupine.Operation) {
	for _, s := range r.steps {
		if !without[s] && (s.writes() || !s.FoundUnknown) { // a blind read says nothing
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

// model is what a key does. It has more than one next state where an eventual write may have gone more than one way.
func (r *register) model(step func(point, *Step) []any) porcupine.Model {
	seed := maphash.MakeSeed()
	m := porcupine.NondeterministicModel{
		Init:              func() []any { return []any{point{ordered: stepSet(make([]byte, len(r.steps)/8+1))}} },
		Step:              func(s, input, _ any) []any { return step(s.(point), input.(*Step)) },
		Hash:              func(s any) uint64 { return maphash.String(seed, string(s.(point).siblings)) },
		DescribeOperation: func(input, _ any) string { return input.(*Step).String() },
		DescribeState:     func(s any) string { return r.describe(s.(point).siblings) },
	}
	return m.ToModel()
}

// outlook is what answers tell of where a write stands in any order, since what is gone does not come back. A search that did not look ahead would
// try all n! orders of n siblings before it met the read that rules them out.
type outlook struct {
	finders []int // steps that found it: it stays until these are ordered
	earlier []int // steps that stand before it, though their times may not say so
	leaves  bool  // it may be replaced while a sibling stays
}

// lookAhead returns the outlooks of writes, by number. Nothing binds one that may come twice.
func (r *register) lookAhead() []outlook {
	list := make([]outlook, len(r.writes))
	for i, s := range r.steps {
		for n := range r.found[s].numbers() {
			if !r.writes[n].duplicated {
				list[n].finders = append(list[n].finders, i)
			}
		}
	}
	for n, w := range r.writes {
		list[n].leaves = list[n].leaves || w.duplicated
		for _, seen := range r.past[n] {
			list[seen].leaves = list[seen].leaves || w.If == CausalMerge
		}
		if o := &list[n]; w.FoundUnknown && len(o.finders) > 0 {
			o.earlier = r.earlier(w, o.finders)
		}
	}
	return list
}

// earlier are steps that did not find w where a later one did, and writes that replace all and were found beside it.
func (r *register) earlier(w *Step, finders []int) (list []int) {
	var last int64
	for _, i := range finders {
		last = max(last, r.steps[i].Call)
		for n := range r.found[r.steps[i]].numbers() {
			if other := r.writes[n]; other != w && other.If != CausalMerge {
				list = append(list, r.place[other])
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

// point is how far a search has come.
type point struct {
	siblings state
	ordered  stepSet
}

// advance returns the points behind a step, without those from which no order goes on to the end.
func (r *register) advance(from point, o *Step) (next []any) {
	there := from.siblings
	if o.writes() && !o.Mismatch {
		n := r.number[o.Op]
		if !from.ordered.hasAll(r.ahead[n].earlier) {
			return nil
		}
		there = there.with(n)
	}
	states, ordered := r.step(from.siblings, o), from.ordered
	if i, ok := r.place[o]; ok && len(states) > 0 {
		ordered = ordered.with(i)
	}
	for _, s := range states {
		if to := (point{s, ordered}); !r.lacks(to, there) && !r.exceeds(to) {
			next = append(next, to)
		}
	}
	return next
}

// lacks reports whether one of some writes is gone at p that is yet to be found.
func (r *register) lacks(p point, writes state) bool {
	for n := range writes.numbers() {
		if !p.siblings.has(n) && !p.ordered.hasAll(r.ahead[n].finders) {
			return true
		}
	}
	return false
}

// exceeds reports whether a step is yet to find one sibling of p without another that cannot go before it.
func (r *register) exceeds(p point) bool {
	for stays := range p.siblings.numbers() {
		for n := range p.siblings.numbers() {
			misses := func(i int) bool { return !p.ordered.has(i) && !r.found[r.steps[i]].has(n) }
			if n != stays && !r.ahead[n].leaves && slices.ContainsFunc(r.ahead[stays].finders, misses) {
				return true
			}
		}
	}
	return false
}

// stepSet has a bit for each step, by its place. It is a string so that points can be compared.
type stepSet string

func (s stepSet) with(i int) stepSet { return s[:i/8] + stepSet([]byte{s[i/8] | 1<<(i%8)}) + s[i/8+1:] }

func (s stepSet) has(i int) bool { return s[i/8]&(1<<(i%8)) != 0 }

func (s stepSet) hasAll(list []int) bool {
	return !slices.ContainsFunc(list, func(i int) bool { return !s.has(i) })
}
