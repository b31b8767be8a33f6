package check

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

// TestVerify checks the single-key histories in testdata, with N=3. The command takes the arguments
// lww and clock-error=N. Each input line is a step:
//
//	FROM-TO get|reap [OPTION..] -> [VALUE..]
//	FROM-TO KIND NAME [OPTION..] [-> [mismatch] VALUE..]
//
// TO is ? for an UNKNOWN outcome and ! for a FAILED one. KIND is put, delete, absent, value,
// context, written, merge or overwrite. A write's value is its name without trailing digits, so a1
// and a2 write the same value. A step without "->" has an unknown result. The option owners=N makes
// a step eventual. See parseOption for the others.
func TestVerify(t *testing.T) {
	datadriven.Walk(t, "testdata", func(t *testing.T, path string) {
		datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
			h := parseHistory(t, d.Input)
			d.MaybeScanArgs(t, "clock-error", &h.ClockError)
			h.LastWriteWins = func(string) bool { return d.HasArg("lww") }
			return describe(Verify(h))
		})
	})
}

// describe returns the write and the kind of each violation.
func describe(r Result) string {
	var b strings.Builder
	for _, v := range r.Violations {
		kind, _, _ := strings.Cut(v.Message, ":")
		fmt.Fprintln(&b, strings.TrimSpace(strings.TrimRight(string(v.Op[:]), "\x00")+" "+kind))
	}
	if len(r.Violations) == 0 {
		b.WriteString("ok\n")
	}
	return b.String()
}

func parseHistory(t *testing.T, text string) History {
	h := History{Replicas: 3}
	for line := range strings.Lines(text) {
		h.Steps = append(h.Steps, parseStep(t, line))
	}
	return h
}

func parseStep(t *testing.T, line string) Step {
	asked, answer, answered := strings.Cut(line, "->")
	words := strings.Fields(asked)
	from, to, _ := strings.Cut(words[0], "-")
	s := Step{Key: "k", FoundUnknown: !answered, Call: parseInt(t, from)}
	switch to {
	case "?":
		s.Outcome, s.Return = Unknown, s.Call+1
	case "!":
		s.Outcome, s.Return = Failed, s.Call+1
	default:
		s.Return = parseInt(t, to)
	}
	answer, s.Mismatch = strings.CutPrefix(answer, " mismatch")
	s.Found = opIDs(strings.Fields(answer))
	options := words[2:]
	switch kind := words[1]; kind {
	case "get":
	case "reap":
		s.Reaped, s.Eventual = true, true
	default:
		kinds := map[string]Condition{
			"put": Always, "delete": Always, "absent": IfAbsent, "value": IfValue,
			"context": IfContextDescends, "written": IfWritten, "merge": CausalMerge, "overwrite": Overwrite,
		}
		require.Contains(t, kinds, kind)
		s.If, s.Delete = kinds[kind], kind == "delete"
		s.Eventual = s.If == CausalMerge || s.If == Overwrite
		s.Op, s.Value, options = opIDs(words[2:3])[0], strings.TrimRight(words[2], "0123456789"), words[3:]
	}
	for _, o := range options {
		parseOption(t, &s, o)
	}
	return s
}

func parseOption(t *testing.T, s *Step, option string) {
	name, value, _ := strings.Cut(option, "=")
	flags := map[string]*bool{
		"delete": &s.Delete, "final": &s.Final, "retried": &s.Retried, "refused": &s.TooManySiblings,
		"fallback": &s.Fallback, "all-lost": &s.AllLost, "wrong-clock": &s.WrongClock, "tied-clocks": &s.TiedClocks,
		"unnamed": &s.Unnamed, "unchecked": &s.UncheckedClock,
	}
	lists := map[string]*[]distrib.OpID{"read": &s.Read, "covered": &s.Covered}
	switch {
	case flags[name] != nil:
		*flags[name] = true
	case lists[name] != nil:
		*lists[name] = opIDs(strings.Split(value, ","))
	case name == "expect" && s.If == IfWritten:
		s.Expect = string(opIDs([]string{value})[0][:])
	case name == "expect":
		s.Expect = value
	case name == "owners":
		s.Eventual, s.Owners = true, int(parseInt(t, value))
	case name == "covers":
		s.Covers = func(op distrib.OpID) bool { return slices.Contains(opIDs(strings.Split(value, ",")), op) }
	case name == "bound":
		s.MaxStaleness = parseInt(t, value)
	case name == "age":
		s.Age = parseInt(t, value)
	case name == "reserved":
		s.Reserved = parseInt(t, value)
	case name == "ttl":
		s.TTL = parseInt(t, value)
	case name == "expires":
		from, by, _ := strings.Cut(value, "-")
		s.ExpiresFrom, s.ExpiresBy = parseInt(t, from), parseInt(t, by)
	case name == "lost":
		s.Lost = append(s.Lost, parseInt(t, value))
	case name == "version":
		s.Version = uint64(parseInt(t, value))
	default:
		t.Fatalf("unknown option %q", option)
	}
}

func parseInt(t *testing.T, s string) int64 {
	n, err := strconv.ParseInt(s, 10, 64)
	require.NoError(t, err)
	return n
}

func opIDs(names []string) (ops []distrib.OpID) {
	for _, n := range names {
		var op distrib.OpID
		copy(op[:], n)
		ops = append(ops, op)
	}
	return ops
}

// TestKeysAreSeparate checks that a write to one key cannot explain a read of another.
func TestKeysAreSeparate(t *testing.T) {
	h := parseHistory(t, "1-2 put a -> a\n3-4 get -> a")
	h.Steps[1].Key = "j"
	require.Equal(t, "a phantom\n", describe(Verify(h)))
}

// TestSiblingLimit checks that only a write whose context lacks 100 siblings may be refused.
func TestSiblingLimit(t *testing.T) {
	var pile string
	for i := range distrib.MaxSiblings - 1 {
		pile += fmt.Sprintf("1-2 merge a%d owners=2\n", i)
	}
	for lines, want := range map[string]string{
		"3-4 merge b owners=2\n20-! merge c refused":                         "ok\n",
		"3-4 merge b owners=2\n20-! merge c refused read=b":                  "c unwritable\n",
		"3-4 merge b owners=2\n20-! overwrite c refused":                     "c unwritable\n",
		"3-4 merge b owners=2 ttl=50\n20-! merge c refused":                  "ok\n",
		"3-4 merge b owners=2 ttl=5\n20-! merge c refused":                   "c unwritable\n",
		"3-4 merge b owners=2 ttl=5\n20-! merge c refused unchecked":         "ok\n",
		"20-! merge c refused unchecked":                                     "c unwritable\n",
		"3-4 overwrite b owners=2\n5-? merge d\n20-! merge c refused read=b": "c unwritable\n",
	} {
		h := parseHistory(t, pile+lines)
		h.ClockError = 1
		require.Equal(t, want, describe(Verify(h)), lines)
	}
}
