// Package health names the problems that a cluster can have. One list of problems feeds /readyz,
// kvctl cluster status, kvctl doctor and the metric cambium_problems.
//
//	p := health.New(health.DiskFull, "%d bytes are free", free)
//	fmt.Println(p.Severity, p.Detail, p.Kind.Remedy())
//
// Each node detects its own problems and gossips them, so that any node can report on all of them.
// The package holds no state and performs no I/O.
package health

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Severity says how urgent a problem is. Its values are gossiped and must not change.
type Severity uint8

// The severities.
const (
	Notice   Severity = iota // worth knowing; the cluster still counts as healthy
	Warning                  // requests succeed, but redundancy or headroom is reduced
	Critical                 // requests fail, or data is damaged
)

// String returns "notice", "warning" or "critical".
func (s Severity) String() string {
	return [...]string{"notice", "warning", "critical"}[min(s, Critical)]
}

// Problem is one thing that is wrong.
type Problem struct {
	Kind     Kind
	Severity Severity
	Node     string // the affected node; empty if the problem concerns the whole cluster
	Detail   string // one line that states the facts
}

// New returns a problem of the given kind, with a formatted detail.
func New(kind Kind, format string, args ...any) Problem {
	detail := strings.ReplaceAll(fmt.Sprintf(format, args...), "\n", "; ")
	return Problem{Kind: kind, Severity: kinds[kind].severity, Detail: detail}
}

// On returns p as a problem of the named node.
func (p Problem) On(node string) Problem {
	p.Node = node
	return p
}

// String returns the problem as one line, without its node and remedy.
func (p Problem) String() string { return fmt.Sprintf("%s %s: %s", p.Severity, p.Kind, p.Detail) }

// Sort puts causes before symptoms, and notices last. It orders each of these groups by decreasing
// severity, and then by node.
func Sort(list []Problem) {
	slices.SortStableFunc(list, func(a, b Problem) int {
		return cmp.Or(cmp.Compare(a.group(), b.group()), cmp.Compare(b.Severity, a.Severity), cmp.Compare(a.Node, b.Node))
	})
}

func (p Problem) group() int {
	switch {
	case p.Severity == Notice:
		return 2
	case p.Kind.IsSymptom():
		return 1
	}
	return 0
}

// Readiness selects the problems in list that affect the requests that a node serves. If nodeOnly
// is set, it omits those that all nodes share. The node is ready unless one of them is critical.
func Readiness(list []Problem, nodeOnly bool) (ready bool, relevant []Problem) {
	ready = true
	for _, p := range list {
		if s := kinds[p.Kind].scope; s == scopeNode || (s == scopeCluster && !nodeOnly) {
			ready, relevant = ready && p.Severity < Critical, append(relevant, p)
		}
	}
	Sort(relevant)
	return ready, relevant
}

// Encode returns a node's own problems in at most limit bytes, for gossip. Each is a line with the
// severity's number, the kind and the detail. Encode shortens the details to fit. If that is not
// enough, it drops the problems that Sort puts last.
func Encode(list []Problem, limit int) string {
	list = slices.Clone(list)
	Sort(list)
	head := func(p Problem) string { return fmt.Sprintf("%d %s ", p.Severity, p.Kind) }
	for i, p := range list {
		size := len(head(p)) + 1
		if size > limit {
			list = list[:i]
			break
		}
		limit -= size
	}
	var b strings.Builder
	for i, p := range list {
		detail := shorten(p.Detail, limit/(len(list)-i))
		limit -= len(detail)
		b.WriteString(head(p) + detail + "\n")
	}
	return b.String()
}

// shorten cuts s to at most n bytes.
func shorten(s string, n int) string {
	const mark = "..."
	switch {
	case len(s) <= n:
		return s
	case n < len(mark):
		return ""
	}
	return strings.ToValidUTF8(s[:n-len(mark)], "") + mark
}

// Decode parses the output of Encode from the named node. It keeps kinds that only a later release
// knows, and skips malformed lines.
func Decode(node, encoded string) (list []Problem) {
	for line := range strings.SplitSeq(strings.ToValidUTF8(encoded, "?"), "\n") {
		fields := strings.SplitN(line, " ", 3)
		if severity, err := strconv.ParseUint(fields[0], 10, 8); err == nil && len(fields) == 3 {
			list = append(list, Problem{Kind(fields[1]), min(Severity(severity), Critical), node, fields[2]})
		}
	}
	return list
}
