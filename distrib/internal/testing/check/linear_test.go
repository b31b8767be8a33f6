package check

import (
	"bytes"
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

// TestLinearizable checks the single-key histories in testdata/linear. Each input line is a step:
//
//	FROM-TO get -> [SIBLING..]
//	FROM-TO KIND NAME [expect=NAME] [read=NAME,..] [-> [mismatch] SIBLING..|none]
//
// TO is ? for an UNKNOWN outcome and ! for a FAILED one. KIND is put, delete, absent, value,
// context or eventual. A write's value is its name without trailing digits, so a1 and a2 write the
// same value. A step without "->" has an unknown result. "-> none" means no live value, with the
// deletes unknown.
func TestLinearizable(t *testing.T) {
	datadriven.RunTest(t, "testdata/linear", func(t *testing.T, d *datadriven.TestData) string {
		var steps []Step
		for line := range strings.Lines(d.Input) {
			steps = append(steps, parseStep(t, line))
		}
		var b strings.Builder
		violations, undecided := Linearizable(steps)
		require.Empty(t, undecided)
		for _, v := range violations {
			fmt.Fprintf(&b, "%s %s\n", strings.TrimRight(string(v.Op[:]), "\x00"), v.Message)
		}
		if b.Len() == 0 {
			return "ok\n"
		}
		return strings.TrimLeft(b.String(), " ")
	})
}

func parseStep(t *testing.T, line string) Step {
	asked, answer, answered := strings.Cut(line, "->")
	words := strings.Fields(asked)
	s := Step{Key: "k", FoundUnknown: !answered}
	from, to, _ := strings.Cut(words[0], "-")
	var err error
	s.Call, err = strconv.ParseInt(from, 10, 64)
	require.NoError(t, err)
	switch to {
	case "?":
		s.Outcome = Unknown
	case "!":
		s.Outcome = Failed
	default:
		s.Return, err = strconv.ParseInt(to, 10, 64)
		require.NoError(t, err)
	}
	for _, name := range strings.Fields(answer) {
		switch name {
		case "mismatch":
			s.Mismatch = true
		case "none":
			s.Absent = true
		default:
			s.Found = append(s.Found, opIDs([]string{name})...)
		}
	}
	if words[1] == "get" {
		return s
	}
	kinds := map[string]Condition{"put": Always, "delete": Always, "absent": IfAbsent, "value": IfValue, "context": IfContextDescends, "eventual": CausalMerge}
	require.Contains(t, kinds, words[1])
	s.If, s.Delete = kinds[words[1]], words[1] == "delete"
	s.Op, s.Value = opIDs(words[2:3])[0], strings.TrimRight(words[2], "0123456789")
	for _, w := range words[3:] {
		name, value, _ := strings.Cut(w, "=")
		switch name {
		case "expect":
			s.Expect = value
		case "read":
			s.Read = opIDs(strings.Split(value, ","))
		default:
			t.Fatal(line)
		}
	}
	return s
}

// TestFoundUnknown checks that Found is ignored if FoundUnknown is set, even if it names a write
// that started after the step had taken effect.
func TestFoundUnknown(t *testing.T) {
	var steps []Step
	for _, line := range []string{"1-20 put a -> b", "3-4 get -> a", "5-6 put b -> b", "7-8 get -> a"} {
		steps = append(steps, parseStep(t, line))
	}
	steps[0].FoundUnknown, steps[3].FoundUnknown = true, true
	violations, undecided := Linearizable(steps)
	require.Empty(t, violations)
	require.Empty(t, undecided)
	steps[3].FoundUnknown = false
	violations, _ = Linearizable(steps)
	require.Len(t, violations, 1)
}

// TestVisualize checks that the page for an invalid history describes its steps.
func TestVisualize(t *testing.T) {
	steps := []Step{parseStep(t, "1-2 put a -> a"), parseStep(t, "3-4 get -> ")}
	violations, _ := Linearizable(steps)
	require.Len(t, violations, 1)
	var page bytes.Buffer
	require.NoError(t, Visualize(&page, steps, "k"))
	require.Contains(t, page.String(), "<html")
	require.Contains(t, page.String(), "read -\\u003e ok {}")
}

// TestLinearizableKeepsKeysApart checks that a write to one key cannot explain a read of another.
func TestLinearizableKeepsKeysApart(t *testing.T) {
	a := parseStep(t, "1-2 put a -> a")
	read := parseStep(t, "3-4 get -> a")
	read.Key = "j"
	violations, _ := Linearizable([]Step{a, read})
	require.Equal(t, []Violation{{"j", a.Op, "phantom: the version was never written to this key"}}, violations)
}

// TestManyUnknown checks that many unobserved UNKNOWN writes do not make the search time out.
func TestManyUnknown(t *testing.T) {
	var steps []Step
	for i := range 2000 {
		s := Step{Key: "k", Client: i, Call: int64(3 * i), Return: int64(3*i + 2), Value: strconv.Itoa(i)}
		s.Op = opIDs([]string{"w" + strconv.Itoa(i)})[0]
		s.Found = []distrib.OpID{s.Op}
		if i%4 == 0 {
			s.Outcome = Unknown
		}
		steps = append(steps, s)
	}
	violations, undecided := Linearizable(steps)
	require.Empty(t, violations)
	require.Empty(t, undecided)
}

// TestMixed checks that only a write stored under two dots may surface twice.
func TestMixed(t *testing.T) {
	var steps []Step
	for _, line := range []string{"1-20 eventual b", "3-4 get -> b", "5-6 put a -> a", "7-8 get -> a b"} {
		steps = append(steps, parseStep(t, line))
	}
	require.Equal(t, MixedResult{Duplicated: []string{"k"}}, Mixed(steps, map[distrib.OpID]bool{steps[0].Op: true}, time.Second))
	require.Equal(t, MixedResult{Violations: []Violation{{Key: "k", Message: "not linearizable"}}}, Mixed(steps, map[distrib.OpID]bool{steps[2].Op: true}, time.Second))

	// A context that covers the write that overwrote the first copy may also cover the second copy.
	for _, last := range []string{"9-10 context c read=a -> c", "9-10 context c read=a -> mismatch b", "9-10 eventual c read=a -> c", "9-10 eventual c read=a -> b c"} {
		steps = nil
		for _, line := range []string{"1-8 eventual b", "2-3 get -> b", "4-5 put a -> a", "6-9 get -> b", last} {
			steps = append(steps, parseStep(t, line))
		}
		require.Equal(t, MixedResult{Duplicated: []string{"k"}}, Mixed(steps, map[distrib.OpID]bool{steps[0].Op: true}, time.Second), last)
		require.Len(t, Mixed(steps, nil, time.Second).Violations, 1, last)
	}
}
