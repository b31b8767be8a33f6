package check

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/anishathalye/porcupine"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

// TestPruningPreservesVerdict compares the optimized search with an exhaustive one on random
// histories.
func TestPruningPreservesVerdict(t *testing.T) {
	verdicts := map[bool]int{}
	for seed := range uint64(5000) {
		r := newRegister(randomHistory(rand.New(rand.NewPCG(seed, 0))))
		if len(r.violations) > 0 {
			continue
		}
		right := porcupine.CheckOperations(r.model(func(p searchState, o *Step) (next []any) {
			for _, s := range r.step(p.siblings, o) {
				next = append(next, searchState{siblings: s})
			}
			return next
		}), r.operations(nil))
		require.Equal(t, right, r.check(time.Hour) == porcupine.Ok, "seed %d: %v", seed, r.steps)
		verdicts[right]++
	}
	require.Greater(t, min(verdicts[true], verdicts[false]), 1000, verdicts)
}

// randomHistory generates the history of a faulty register that ignores conditions and sometimes
// reverts to an earlier state.
func randomHistory(rng *rand.Rand) (steps []Step) {
	held := [][]distrib.OpID{nil}
	for i := range int64(9) {
		s := Step{Key: "k", Call: 10 + i - rng.Int64N(4), Return: 10 + i + rng.Int64N(4), Found: held[i], Absent: rng.IntN(30) == 0}
		old := held[rng.IntN(len(held))]
		if rng.IntN(8) == 0 {
			s.Found = old
		}
		if rng.IntN(3) > 0 {
			s.Op, s.Delete, s.FoundUnknown = distrib.OpID{byte(i + 1)}, rng.IntN(3) == 0, rng.IntN(3) > 0
			s.If = []Condition{Always, IfAbsent, IfContextDescends, CausalMerge, CausalMerge, CausalMerge}[rng.IntN(6)]
			s.duplicated, s.Mismatch = s.If == CausalMerge && rng.IntN(8) == 0, (s.If == IfAbsent || s.If == IfContextDescends) && rng.IntN(2) == 0
			if rng.IntN(3) == 0 {
				s.Read = old
			}
			if rng.IntN(4) == 0 {
				s.Outcome = Unknown
			}
		}
		if s.writes() && !s.Mismatch {
			replaced := func(op distrib.OpID) bool { return s.If != CausalMerge || slices.Contains(s.Read, op) }
			s.Found = append(slices.DeleteFunc(slices.Clone(s.Found), replaced), s.Op)
		}
		steps, held = append(steps, s), append(held, s.Found)
	}
	return steps
}

// TestManySiblings checks that 40 eventual writes that surface together are ordered quickly, even
// if another step must precede or follow them all.
func TestManySiblings(t *testing.T) {
	for _, other := range []struct{ line, found string }{{"50-60 get ->", ""}, {"50-? put a", "a"}, {"0-99 eventual a", ""}, {"0-99 put a", ""}} {
		steps, found := []Step{parseStep(t, other.line)}, other.found
		for i := range 40 {
			steps = append(steps, parseStep(t, fmt.Sprintf("%d-? eventual b%d", i+1, i)))
			found += fmt.Sprintf(" b%d", i)
		}
		steps = append(steps, parseStep(t, "0-1 get ->"), parseStep(t, "70-80 get -> "+found))
		violations, undecided := Linearizable(steps)
		require.Empty(t, violations, other.line)
		require.Empty(t, undecided, other.line)
	}
}
