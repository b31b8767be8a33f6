package check

import (
	"time"

	"github.com/cambiumdb/cambium/distrib"
)

// MixedResult is the result of Mixed.
type MixedResult struct {
	Violations []Violation
	// Duplicated lists the keys whose history is valid only if a write that was stored under two
	// dots surfaced twice. This is a documented limitation of retried eventual writes.
	Duplicated []string
	Undecided  []string
}

// Mixed is like Linearizable, but tolerates that the eventual writes in duplicated surface twice.
// Those are the writes that replicas stored under two dots. Mixed searches each key for at most
// timeout. Before it reports a violation, it searches 60 times as long for an explanation that
// involves duplicates.
func Mixed(steps []Step, duplicated map[distrib.OpID]bool, timeout time.Duration) (m MixedResult) {
	violations, undecided := linearizable(steps, timeout)
	for _, key := range undecided {
		if valid, _ := validWithDuplicates(steps, key, duplicated, timeout); valid {
			m.Duplicated = append(m.Duplicated, key)
		} else {
			m.Undecided = append(m.Undecided, key)
		}
	}
	for _, v := range violations {
		switch valid, decided := validWithDuplicates(steps, v.Key, duplicated, 60*timeout); {
		case valid:
			m.Duplicated = append(m.Duplicated, v.Key)
		case !decided:
			m.Undecided = append(m.Undecided, v.Key)
		default:
			m.Violations = append(m.Violations, v)
		}
	}
	return m
}

// validWithDuplicates reports whether a key's history is linearizable if duplicated writes may
// surface twice, and whether the search finished in time.
func validWithDuplicates(steps []Step, key string, duplicated map[distrib.OpID]bool, timeout time.Duration) (valid, decided bool) {
	var keySteps []Step
	anyDuplicated := false
	for _, s := range steps {
		if s.Key == key {
			s.duplicated = s.If == CausalMerge && duplicated[s.Op]
			anyDuplicated = anyDuplicated || s.duplicated
			keySteps = append(keySteps, s)
		}
	}
	if !anyDuplicated {
		return false, true
	}
	violations, undecided := linearizable(keySteps, timeout)
	return len(violations)+len(undecided) == 0, len(undecided) == 0
}
