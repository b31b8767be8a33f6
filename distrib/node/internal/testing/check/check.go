// Package check finds consistency violations in a history of client operations. The simulator and
// the chaos tests share it, so simulated and real clusters are held to the same rules.
//
//	result := check.Verify(check.History{Replicas: 3, Steps: steps})
//	violations := check.Counter(key, counterSteps, finalValue)
//
// The checks use only the requests and responses that clients see. The exceptions to the rules
// depend on facts that a client cannot see, such as a lost disk. The caller verifies those facts
// and records them in the step concerned. No verdict depends on real time.
//
// The functions do not modify their arguments and are safe for concurrent use.
package check

import (
	"fmt"
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// History is the set of all client operations of a run.
type History struct {
	Steps    []Step // in any order
	Replicas int    // N, the number of owners of each key
	// ClockError is how much earlier or later than by the good clocks a value may expire, in the
	// unit of the steps' times. 0 means that the clocks were arbitrary, so that a value with a TTL
	// may expire at any time.
	ClockError int64
	// GoodSkew is the largest difference between the readings of two good clocks.
	GoodSkew int64
	// LastWriteWins reports whether a key is in a last-write-wins namespace. It may be nil.
	LastWriteWins func(key string) bool
}

func (h *History) stepsByKey() map[string][]*Step {
	byKey := map[string][]*Step{}
	for i := range h.Steps {
		s := &h.Steps[i]
		byKey[s.Key] = append(byKey[s.Key], s)
	}
	return byKey
}

// Violation describes a broken consistency guarantee.
type Violation struct {
	Key     string
	Op      distrib.OpID // the write concerned, if there is one
	Message string
}

// String formats the violation for a test failure.
func (v Violation) String() string {
	if v.Op == (distrib.OpID{}) {
		return v.Key + ": " + v.Message
	}
	return fmt.Sprintf("%s: write %s: %s", v.Key, ShortOp(v.Op), v.Message)
}

// Result is the result of Verify.
type Result struct {
	// Violations is sorted by key. It has at most one entry for each write.
	Violations []Violation
}

// Verify checks each key of a history against these rules. The comment of each method of keyHistory
// named below states the exact predicate.
//
//   - Only writes that may have been applied are ever seen (see).
//   - A read returns every write whose quorum it intersects, unless that write may have been
//     overwritten or has expired (checkNothingMissing, checkContexts).
//   - A read returns no overwritten value (checkNothingOverwritten, checkNoComeback), and no
//     expired value (checkNothingExpired).
//   - A compare-and-swap decides on the eventual writes whose quorum it intersects (checkSwaps).
//   - A read with a staleness bound is no older than that bound (checkAges).
//   - Siblings never make a key unwritable (checkSiblings).
//   - Versions never decrease, and are unique among linearizable writes (checkVersions).
//   - The linearizable operations have a valid order (checkLinearizable). A key for which the
//     search gives up is a violation too.
//
// No rule has an exception for retries. A write must behave like one delivery, however often and
// however late its attempts arrive.
func Verify(h History) (r Result) {
	byKey := h.stepsByKey()
	for _, key := range slices.Sorted(maps.Keys(byKey)) {
		k := newKeyHistory(&h, key, byKey[key])
		if len(k.violations) == 0 {
			k.checkNothingMissing()
			k.checkNothingOverwritten()
			k.checkContexts()
			k.checkNoComeback()
			k.checkSwaps()
			k.checkNothingExpired()
			k.checkAges()
			k.checkSiblings()
			k.checkVersions()
		}
		if len(k.violations) == 0 { // the search is slowest if it fails
			k.checkLinearizable()
		}
		r.Violations = append(r.Violations, k.violations...)
	}
	return r
}
