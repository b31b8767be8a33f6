package demo

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// absent reports whether a key has no siblings other than tombstones.
func absent(siblings []*api.Sibling) bool {
	return !slices.ContainsFunc(siblings, func(v *api.Sibling) bool { return !v.GetDeleted() })
}

// format returns a key and its values, one per line. It sorts the siblings, so the output does not
// depend on which replica responded.
func (s *shell) format(key string, siblings []*api.Sibling) string {
	if len(siblings) == 1 {
		return fmt.Sprintf("%s = %s\n", quote(key), s.formatValue(key, siblings[0], s.formatDot))
	}
	siblings = slices.Clone(siblings)
	slices.SortFunc(siblings, func(a, b *api.Sibling) int {
		return cmp.Or(strings.Compare(string(a.GetValue()), string(b.GetValue())), compareDots(a.GetDot(), b.GetDot()))
	})
	var b strings.Builder
	fmt.Fprintf(&b, "%s has %d conflicting values (siblings):\n", quote(key), len(siblings))
	for _, v := range siblings {
		fmt.Fprintf(&b, "  %s\n", s.formatValue(key, v, s.formatClock))
	}
	return b.String()
}

func compareDots(a, b *api.Dot) int {
	return cmp.Or(cmp.Compare(a.GetNode(), b.GetNode()), cmp.Compare(a.GetActorEpoch(), b.GetActorEpoch()), cmp.Compare(a.GetCounter(), b.GetCounter()))
}

// formatValue returns a value followed by its version, as formatted by version. Nodes send a
// value's full clock only if the value has siblings.
func (s *shell) formatValue(key string, v *api.Sibling, version func(key string, v *api.Sibling) string) string {
	text := quote(string(v.GetValue()))
	if v.GetDeleted() {
		text = "(deleted)"
	} else if v.GetType() != api.ValueType_STRING {
		text = fmt.Sprintf("(%s)", distrib.Type(v.GetType()))
	}
	text += "  [" + version(key, v) + "]"
	if v.GetExpiresMs() > 0 {
		text += "  expires"
	}
	return text
}

// formatDot returns the dot that identifies the write of v. n1:2 is the second write of the key
// that n1 coordinated. n1.2:1 is the first write in the second actor epoch of n1 that the shell has
// displayed. register:3 is the third linearizable write.
func (s *shell) formatDot(key string, v *api.Sibling) string {
	d := v.GetDot()
	return fmt.Sprintf("%s%s:%d", s.names[d.GetNode()], s.epochSuffix(key, d.GetNode(), d.GetActorEpoch()), d.GetCounter())
}

// formatClock returns the causal history of v, including v itself. "n1:2 n3:1" means writes 1 and 2
// of n1 and write 1 of n3. "n1:2+4" means writes 1, 2 and 4, and "n1:+4-6" means writes 4 to 6.
func (s *shell) formatClock(key string, v *api.Sibling) string {
	type actor struct{ node, epoch uint64 }
	d := v.GetDot()
	counters := map[actor][]counterRange{{d.GetNode(), d.GetActorEpoch()}: {{d.GetCounter(), d.GetCounter()}}}
	for _, e := range v.GetPast() {
		a := actor{e.GetNode(), e.GetActorEpoch()}
		if e.GetLast() > 0 {
			counters[a] = append(counters[a], counterRange{1, e.GetLast()})
		}
		for _, r := range e.GetBeyond() {
			counters[a] = append(counters[a], counterRange{r.GetFirst(), r.GetLast()})
		}
	}
	var parts []string
	compare := func(a, b actor) int { return cmp.Or(cmp.Compare(a.node, b.node), cmp.Compare(a.epoch, b.epoch)) }
	for _, a := range slices.SortedFunc(maps.Keys(counters), compare) {
		parts = append(parts, s.names[a.node]+s.epochSuffix(key, a.node, a.epoch)+":"+formatCounters(counters[a]))
	}
	return strings.Join(parts, " ")
}

// counterRange is the counters from first to last, inclusive.
type counterRange struct{ first, last uint64 }

// formatCounters returns disjoint ranges in the notation of formatClock. It sorts ranges.
func formatCounters(ranges []counterRange) (text string) {
	slices.SortFunc(ranges, func(a, b counterRange) int { return cmp.Compare(a.first, b.first) })
	for len(ranges) > 0 {
		r := ranges[0]
		for ranges = ranges[1:]; len(ranges) > 0 && ranges[0].first == r.last+1; ranges = ranges[1:] {
			r.last = ranges[0].last
		}
		switch r.first {
		case 1:
			text += strconv.FormatUint(r.last, 10)
		case r.last:
			text += fmt.Sprintf("+%d", r.last)
		default:
			text += fmt.Sprintf("+%d-%d", r.first, r.last)
		}
	}
	return text
}

// epochSuffix returns a short label for an actor epoch, whose real number is long. It numbers a
// node's epochs for a key in the order in which they are first displayed. The first has no label.
func (s *shell) epochSuffix(key string, node, epoch uint64) string {
	k := actorKey{key, node}
	i := slices.Index(s.actorEpochs[k], epoch)
	if i < 0 {
		i = len(s.actorEpochs[k])
		s.actorEpochs[k] = append(s.actorEpochs[k], epoch)
	}
	if i == 0 {
		return ""
	}
	return fmt.Sprintf(".%d", i+1)
}

// quote returns text unchanged if it is a single printable word, and quoted otherwise.
func quote(text string) string {
	plain := func(r rune) bool {
		return unicode.IsGraphic(r) && !unicode.IsSpace(r) && r != '"' && r != unicode.ReplacementChar
	}
	if text != "" && strings.IndexFunc(text, func(r rune) bool { return !plain(r) }) < 0 {
		return text
	}
	return strconv.Quote(text)
}

func plural(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}

// joinNames formats a list as "n1, n2, n3".
func joinNames(names []string) string { return strings.Join(names, ", ") }

// explain converts the error of a request into a statementError that shows the outcome and the
// state of each replica. If the replica states are known, it omits the coordinator's own message,
// which contains timings and so differs between runs.
func (s *shell) explain(st *statement, err error) error {
	answer, _ := status.FromError(err)
	f := api.FailureOf(err)
	if f == nil {
		f = inferFailure(st, answer)
	}
	var p statementError
	switch {
	case f.GetReason() == api.ReasonMismatch:
		return s.mismatch(st, f)
	case answer.Code() == codes.InvalidArgument:
		p = statementError{exitUsage, []string{"rejected: " + answer.Message()}}
	case f.GetOutcome() == api.Failure_UNKNOWN:
		p = statementError{exitUnknown, []string{"unknown: too few nodes confirmed the write" + formatReason(f) + "; it may or may not take effect"}}
	case len(f.GetReplicas()) == 0:
		p = statementError{exitUnavailable, []string{"failed: " + answer.Message()}}
	default:
		p = statementError{exitUnavailable, []string{"failed: not enough nodes answered" + formatReason(f)}}
	}
	if states := formatReplicas(f.GetReplicas()); states != "" {
		p.lines = append(p.lines, states)
	}
	switch {
	case p.code != exitUnknown:
	case st.linearizable():
		p.lines = append(p.lines, "try: resolve "+quote(st.args[0]))
	default:
		p.lines = append(p.lines, "try: get "+quote(st.args[0]))
	}
	return &p
}

// mismatch returns the error for a linearizable write whose key has changed since the client read
// it.
func (s *shell) mismatch(st *statement, f *api.Failure) *statementError {
	if f.GetCurrent() == nil { // the value was too large for a gRPC status
		return &statementError{exitNotFound, []string{"conflict: " + quote(st.args[0]) + " has changed since this client read it"}}
	}
	return s.conflict(st, f.GetCurrent())
}

// inferFailure derives the outcome of a request whose error has no Failure detail, as after a
// broken connection or a timeout.
func inferFailure(st *statement, answer *status.Status) *api.Failure {
	f := &api.Failure{Outcome: api.Failure_FAILED, Reason: strings.ToUpper(answer.Code().String())}
	if answer.Code() == codes.DeadlineExceeded {
		f.Reason = api.ReasonTimeout
	}
	writes := slices.Contains([]string{"put", "del", "cas"}, st.verb.name)
	if writes && slices.Contains([]codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown, codes.Internal}, answer.Code()) {
		f.Outcome = api.Failure_UNKNOWN
	}
	return f
}

// formatReason returns the failure's reason in parentheses. It returns "" if the reason is only
// that nodes did not respond.
func formatReason(f *api.Failure) string {
	switch r := f.GetReason(); r {
	case "", api.ReasonUnavailable, api.ReasonTimeout:
		return ""
	default:
		return " (" + r + ")"
	}
}

// formatReplicas groups replicas by state, as in "n1 acknowledged; n2, n3 did not answer". It does
// not distinguish a replica that timed out from one that was skipped as down, because that depends
// on timing.
func formatReplicas(list []*api.ReplicaState) string {
	by := map[string][]string{}
	var states []string
	for _, r := range list {
		state := r.GetState()
		if state == "down" || state == "no answer" {
			state = "did not answer"
		}
		if len(by[state]) == 0 {
			states = append(states, state)
		}
		by[state] = append(by[state], r.GetNode())
	}
	slices.Sort(states)
	for i, state := range states {
		slices.Sort(by[state])
		states[i] = joinNames(by[state]) + " " + state
	}
	return strings.Join(states, "; ")
}
