package check

import (
	"errors"
	"io"
	"slices"

	"github.com/anishathalye/porcupine"

	"github.com/cambiumdb/cambium/distrib"
)

// NotLinearizable is the message of a violation that Visualize can illustrate.
const NotLinearizable = "not linearizable"

// budget returns the number of steps that a search may try. Most valid histories need only a few
// for each of their own steps, because versions and unique values leave little choice of order.
// Many concurrent writes with unknown outcomes can take millions.
func (k *keyHistory) budget() int { return 50_000_000 + 1000*len(k.steps) }

// checkLinearizable checks that the linearizable steps have an order in which each takes effect
// between its call and its return, and each result matches the state that the preceding steps left
// (register). That order must agree with the steps' versions. A FAILED step has no effect. An
// UNKNOWN write takes effect once at any time after its call, or never.
//
// The search first leaves out the UNKNOWN writes that no client saw. They are rarely needed, and an
// order that is valid without them stays valid if they never take effect.
func (k *keyHistory) checkLinearizable() {
	r := newRegister(k)
	certain, optional := r.operations()
	problem := r.search(certain, k.budget())
	if problem != "" && len(optional) > 0 {
		problem = r.search(slices.Concat(certain, optional), k.budget())
	}
	if problem != "" {
		k.report(distrib.OpID{}, "%s", problem)
	}
}

// search runs porcupine within a budget. It returns "" if the operations are linearizable.
func (r *register) search(list []porcupine.Operation, budget int) (problem string) {
	switch {
	case len(list) == 0 || porcupine.CheckOperations(r.model(&budget), list):
		return ""
	case budget > 0:
		return NotLinearizable
	}
	return "undecided: the search for a linearization gave up"
}

// operations converts the history for porcupine. The optional operations are the UNKNOWN writes
// that no client saw but that may matter. They are followed by an end marker, a nil step, after
// which they have no effect.
func (r *register) operations() (certain, optional []porcupine.Operation) {
	expected := map[string]bool{} // values and operation IDs that conditions expect
	for _, s := range r.steps {
		expected[s.Expect] = expected[s.Expect] || s.If == IfValue || s.If == IfWritten
	}
	for _, s := range r.steps {
		o := porcupine.Operation{ClientId: s.Client, Input: s, Call: s.Call, Return: s.Return}
		w := r.byOp[s.Op]
		if w != nil {
			o.Return = w.fixedAt()
		}
		switch {
		case s.Eventual || (w == nil && !s.hasResult()):
		case w == nil || w.applied():
			certain = append(certain, o)
		case w.Delete || w.TTL > 0 || expected[w.Value] || expected[string(w.Op[:])]:
			optional = append(optional, o)
		}
	}
	if len(optional) > 0 {
		optional = append(optional, porcupine.Operation{Input: (*Step)(nil), Call: never - 1, Return: never - 1})
	}
	return certain, optional
}

// searchState is a node of the search.
type searchState struct {
	siblings siblings
	unused   bool // the last step was an optional write
	versions int  // the number of register.versions that have been ordered
	ended    bool // the end marker has been ordered
}

// model returns the porcupine model of the key. It rejects all steps once it has used up budget,
// which ends the search.
func (r *register) model(budget *int) porcupine.Model {
	return porcupine.Model{
		Init: func() any { return searchState{} },
		Step: func(state, input, _ any) (bool, any) {
			*budget--
			if *budget <= 0 {
				return false, nil
			}
			next, ok := r.advance(state.(searchState), input.(*Step))
			return ok, next
		},
		Equal: func(a, b any) bool {
			s, t := a.(searchState), b.(searchState)
			return s.versions == t.versions && s.unused == t.unused && s.ended == t.ended && slices.Equal(s.siblings, t.siblings)
		},
		DescribeOperation: func(input, _ any) string {
			if s := input.(*Step); s != nil {
				return s.String()
			}
			return "end"
		},
		DescribeState: func(state any) string {
			var ops []distrib.OpID
			for _, v := range state.(searchState).siblings {
				ops = append(ops, v.Op)
			}
			return shortOps(ops)
		},
	}
}

// advance returns the search state after o. It rejects an optional write that an unconditional
// write replaces at once, because the same order without the optional write is valid too. It also
// rejects a step that is out of the order of the versions.
func (r *register) advance(from searchState, o *Step) (next searchState, ok bool) {
	if o == nil || from.ended {
		return searchState{ended: true}, true
	}
	w := r.byOp[o.Op]
	if from.unused && w != nil && o.If == Always {
		return next, false
	}
	next.versions = from.versions
	if o.Version != 0 && o.Outcome == OK {
		if w != nil {
			next.versions++
		}
		if upTo, _ := slices.BinarySearch(r.versions, o.Version+1); next.versions != upTo {
			return next, false
		}
	}
	next.unused = w != nil && !w.applied()
	next.siblings, ok = r.step(from.siblings, o)
	return next, ok
}

// Visualize writes an HTML page that shows the linearizable steps of one key and their longest
// partial linearizations.
func Visualize(w io.Writer, h History, key string) error {
	k := newKeyHistory(&h, key, h.stepsByKey()[key])
	if len(k.violations) > 0 {
		return errors.New(k.violations[0].String())
	}
	r := newRegister(k)
	model := r.model(new(k.budget()))
	_, info := porcupine.CheckOperationsVerbose(model, slices.Concat(r.operations()), 0)
	return porcupine.Visualize(r.model(new(k.budget())), info, w)
}
