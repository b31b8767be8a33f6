package check

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestAgainstBruteForce compares the search with one that tries all orders on a plain register.
func TestAgainstBruteForce(t *testing.T) {
	verdicts := map[bool]int{}
	for seed := range testenv.Seeds(t, uint64(1000)) {
		steps := randomHistory(rand.New(rand.NewPCG(seed, 0)))
		valid := hasOrder(steps, &Step{Delete: true})
		h := History{Steps: steps}
		k := newKeyHistory(&h, "k", h.stepsByKey()["k"])
		if len(k.violations) == 0 {
			k.checkLinearizable()
		}
		if valid != (len(k.violations) == 0) {
			for _, s := range steps {
				t.Log(s.timed())
			}
			t.Fatalf("seed %d: a valid order exists: %t, but the violations are %v", seed, valid, k.violations)
		}
		verdicts[valid]++
	}
	require.Greater(t, min(verdicts[true], verdicts[false]), 200, verdicts)
}

// hasOrder reports whether steps are linearizable, starting from the value that last wrote.
func hasOrder(steps []Step, last *Step) bool {
	if !slices.ContainsFunc(steps, func(s Step) bool { return s.Outcome == OK }) {
		return true
	}
	for i, s := range steps {
		holds := s.If == Always || (s.If == IfAbsent && last.Delete) || (s.If == IfValue && !last.Delete && last.Value == s.Expect)
		next, found := last, []distrib.OpID(nil)
		if s.writes() && holds {
			next = &s
		}
		if !next.Delete {
			found = append(found, next.Op)
		}
		switch {
		case slices.ContainsFunc(steps, func(o Step) bool { return o.Outcome == OK && o.Return < s.Call }):
		case s.Outcome == OK && (s.Mismatch == holds || (!s.FoundUnknown && !slices.Equal(found, s.Found))):
		case hasOrder(slices.Delete(slices.Clone(steps), i, i+1), next):
			return true
		}
	}
	return false
}

// randomHistory generates the history of a faulty register that sometimes reverts to an earlier
// state or ignores a condition.
func randomHistory(rng *rand.Rand) (steps []Step) {
	held := []Step{{Delete: true}}
	for i := range int64(8) {
		s, last := Step{Key: "k", Call: 10 + i - rng.Int64N(3), Return: 10 + i + rng.Int64N(3)}, held[i]
		if rng.IntN(8) == 0 {
			last = held[rng.IntN(len(held))]
		}
		if rng.IntN(3) > 0 {
			s.Op, s.Delete, s.Value, s.Expect = distrib.OpID{byte(i + 1)}, rng.IntN(3) == 0, fmt.Sprint(rng.IntN(2)), fmt.Sprint(rng.IntN(2))
			s.If = []Condition{Always, IfAbsent, IfValue}[rng.IntN(3)]
			s.Mismatch = s.If != Always &&
				((s.If == IfAbsent && last.Delete) || (s.If == IfValue && !last.Delete && last.Value == s.Expect)) == (rng.IntN(8) == 0)
			s.FoundUnknown = !s.Mismatch && rng.IntN(2) == 0
			if rng.IntN(3) == 0 {
				s.Outcome = Unknown
			}
			if !s.Mismatch {
				last = s
			}
		}
		if !last.Delete {
			s.Found = []distrib.OpID{last.Op}
		}
		steps, held = append(steps, s), append(held, last)
	}
	return steps
}

// TestSearchIsCheap checks that UNKNOWN writes and eventual writes, which could take effect in any
// order, do not exhaust the budget, and that the search still finds a violation among them.
func TestSearchIsCheap(t *testing.T) {
	var history, all strings.Builder
	for i := range 300 {
		fmt.Fprintf(&history, "%d-%d put a%d -> a%d\n", 3*i+1, 3*i+2, i, i)
		fmt.Fprintf(&history, "%d-? put b%d\n%d-? merge c%d owners=0\n", 3*i+1, i, 3*i+1, i)
		fmt.Fprintf(&all, " c%d", i)
	}
	history.WriteString("1000-1001 get -> a299" + all.String())
	require.Equal(t, "ok\n", describe(Verify(parseHistory(t, history.String()))))
	history.WriteString("\n1002-1003 absent d -> d")
	require.Equal(t, "not linearizable\n", describe(Verify(parseHistory(t, history.String()))))
}

// TestUndecided checks that a key is a violation if the search gives up.
func TestUndecided(t *testing.T) {
	var history strings.Builder
	for i := range 13 {
		fmt.Fprintf(&history, "1-2 put a%d\n", i)
	}
	h := parseHistory(t, history.String()+"3-4 absent b -> b")
	r := newRegister(newKeyHistory(&h, "k", h.stepsByKey()["k"]))
	certain, _ := r.operations()
	require.Equal(t, "undecided: the search for a linearization gave up", r.search(certain, 1000))
}

// TestVisualize checks that the page for an invalid history describes its steps.
func TestVisualize(t *testing.T) {
	var page bytes.Buffer
	require.NoError(t, Visualize(&page, parseHistory(t, "1-2 put a -> a\n3-4 get -> "), "k"))
	require.Contains(t, page.String(), "<html")
	require.Contains(t, page.String(), "read -\\u003e OK {}")
}
