package chaos

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// Report is what a run has shown.
type Report struct {
	Nodes           int
	Clients, Linear int           // with eventual operations, and with linearizable ones
	Duration        time.Duration // of the load
	Converged       time.Duration // from its end until nodes owed each other nothing
	Gets, Writes    int           // Gets that have succeeded, and all writes
	Failed, Unknown int           // operations, gets too
	Windows         []Window
	DiskStalls      []span // when the device of all nodes stood still
	Changes         []ChangeResult
	Rejections      []string       // what was said without metadata, each once
	Steps, Keys     int            // linearizable operations that were judged, and eventual ones on their keys
	Duplicated      int            // keys of these on which a write that nodes have stored as two came to light twice
	Undecided       []string       // of these
	Counter         *CounterResult // nil: there was none
	Violations      []check.Violation
	Divergent       []string       // keys of which nodes do not hold the same in the end
	Causes          map[string]int // of what failed or is unknown, without keys and times
}

// Window is the time of a fault, until the cluster had recovered, or one without any: since the load began.
type Window struct {
	Kind, Name    string
	From, To      time.Duration
	Suspect, Down time.Duration // from the fault until a node said so of another; 0: none did
	// Detected is Down, or how long the fault lasted where none did meanwhile, or 0 where all that it parts had called each other down before.
	Detected  time.Duration
	Recovered time.Duration // from when it was mended, the node's start included where it had ended
	Eventual  Impact
	Linear    Impact
}

// Impact is what clients have felt of a fault.
type Impact struct {
	MaxGap, MedianGap time.Duration // a client's longest time without a success: of the worst client, and the median
	MaxGapExStalls    time.Duration // the longest one, of which does not count what the device stood still
	PastDetection     time.Duration // by how much GapMax is longer than the fault went undetected
	Failed, Unknown   int
	StartedDuring     int // of these, the operations that began after the fault did
}

// checkEventual holds what clients were told against the end, and measures it.
func (r *Report) checkEventual(l *load, final check.Final) {
	var h check.History
	r.Causes = map[string]int{}
	for _, w := range l.eventual {
		h.Writes = append(h.Writes, w.history.Writes...)
		h.Reads = append(h.Reads, w.history.Reads...)
	}
	var eventual, linear []*baseClient
	for _, u := range l.clients {
		if u.number < r.Clients {
			eventual = append(eventual, u)
		} else {
			linear = append(linear, u)
		}
		r.Violations = append(r.Violations, u.violations...)
		for _, f := range u.failures {
			r.Causes[f.outcome.String()+" "+r.cause(&f)]++
			if f.outcome == check.Failed {
				r.Failed++
			} else {
				r.Unknown++
			}
		}
	}
	r.Writes, r.Gets = len(h.Writes), len(h.Reads)
	r.Violations = append(r.Violations, check.Eventual(h, final)...)
	for i := range r.Windows {
		w := &r.Windows[i]
		w.Eventual, w.Linear = w.measure(eventual, r.DiskStalls), w.measure(linear, r.DiskStalls)
	}
}

// cause is why an operation has failed, without what tells it from others of the same cause: keys, nodes and times.
func (r *Report) cause(f *failure) string {
	for _, w := range r.Windows {
		if w.Kind == allKilled && w.From <= f.ended && f.begun <= w.To {
			return "while " + w.Name
		}
	}
	return variableParts.ReplaceAllString(f.cause, "*")
}

var variableParts = regexp.MustCompile(`"((key|linear)[\d.]+|counter)"|\bn\d+\b|127\.0\.0\.1:\d+|\b[0-9.]+[µm]?s\b|\b[0-9a-f]{32}\b`)

// measure is what users have felt, while the device stood still at times.
func (w *Window) measure(clients []*baseClient, stalls []span) (impact Impact) {
	var gaps []time.Duration
	begun := time.Duration(0)
	if w.Kind == quietKind { // what a fault brought about is not its
		begun = w.From
	}
	for _, u := range clients {
		if to := min(w.To, u.ended); to > w.From {
			during, _ := slices.BinarySearch(u.success, u.ended+1)
			gaps = append(gaps, longestGap(u.success[:during], begun, w.From, to, nil))
			impact.MaxGapExStalls = max(impact.MaxGapExStalls, longestGap(u.success[:during], begun, w.From, to, stalls))
		}
		for _, f := range u.failures {
			if f.ended < w.From || f.ended >= w.To {
				continue
			}
			if f.outcome == check.Failed {
				impact.Failed++
			} else {
				impact.Unknown++
			}
			if f.begun > w.From {
				impact.StartedDuring++
			}
		}
	}
	if slices.Sort(gaps); len(gaps) > 0 {
		impact.MaxGap, impact.MedianGap = gaps[len(gaps)-1], gaps[len(gaps)/2]
	}
	if w.Kind != quietKind {
		impact.PastDetection = max(0, impact.MaxGap-w.Detected)
	}
	return impact
}

// longestGap is the longest time between two successes, of those that lies at least in part between from and to. None
// counts from before begun; what is behind the last success counts up to to. What lies in still does not count.
func longestGap(success []time.Duration, begun, from, to time.Duration, stalls []span) (longest time.Duration) {
	next, _ := slices.BinarySearch(success, from+1)
	before := begun
	if next > 0 {
		before = max(begun, success[next-1])
	}
	for _, s := range success[next:] {
		if before >= to {
			return longest
		}
		longest, before = max(longest, span{before, s}.excluding(stalls)), s
	}
	return max(longest, span{before, to}.excluding(stalls))
}

// String is all: each fault, the kinds of faults, and what was wrong.
func (r *Report) String() string {
	var b strings.Builder
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "at s\tfault\tsuspect ms\tdown ms\trecovered ms\t"+r.impactHeader("gap max ms", "gap median ms"))
	for _, w := range r.Windows {
		if w.Kind != quietKind {
			fmt.Fprintf(t, "%.1f\t%s\t%s\t%s\t%s\t%s\n", w.From.Seconds(), w.Name, orNone(w.Suspect), orNone(w.Down), orNone(w.Recovered),
				r.impactColumns(&w, func(f Impact) string {
					return fmt.Sprintf("%d\t%d", f.MaxGap.Milliseconds(), f.MedianGap.Milliseconds())
				}))
		}
	}
	_ = t.Flush() // a strings.Builder takes all
	return b.String() + "\n" + r.Summary()
}

// impactHeader are the heads of columns for what clients felt.
func (r *Report) impactHeader(gaps ...string) (head string) {
	of := func(whose string) {
		for _, name := range append(gaps, "failed", "unknown", "begun in it") {
			head += whose + name + "\t"
		}
	}
	if r.Clients > 0 {
		of("")
	}
	if r.Linear > 0 {
		of("linear ")
	}
	return head
}

// impactColumns are the columns themselves. gaps makes those of gaps.
func (r *Report) impactColumns(w *Window, gaps func(Impact) string) (columns string) {
	of := func(f Impact) {
		columns += fmt.Sprintf("%s\t%d\t%d\t%d\t", gaps(f), f.Failed, f.Unknown, f.StartedDuring)
	}
	if r.Clients > 0 {
		of(w.Eventual)
	}
	if r.Linear > 0 {
		of(w.Linear)
	}
	return columns
}

// Summary is a line for each kind of fault, and what was wrong.
func (r *Report) Summary() string {
	var b strings.Builder
	fmt.Fprintf(&b, "%d nodes, %d clients, %.0f s: %d gets, %d writes, %d failed, %d unknown; %d violations, %d keys differ; all agreed %.1f s after the end\n",
		r.Nodes, r.Clients+r.Linear, r.Duration.Seconds(), r.Gets, r.Writes, r.Failed, r.Unknown, len(r.Violations), len(r.Divergent), r.Converged.Seconds())
	if r.Steps > 0 {
		fmt.Fprintf(&b, "%d clients of them linearizable: %d operations on %d keys were judged, %d keys undecided, %d right but for a write that came twice; clocks up to %s off\n",
			r.Linear, r.Steps, r.Keys, len(r.Undecided), r.Duplicated, maxClockOffset)
	}
	if c := r.Counter; c != nil {
		fmt.Fprintf(&b, "%d clients have incremented one key %d times each in %.0f s: it is %d; %d were acknowledged, %d of them by Resolve, %d are unknown; %d tries found another number; the slowest increment took %.1f s\n",
			c.Clients, c.PerClient, c.Duration.Seconds(), c.Final, c.Acknowledged, c.Resolved, c.Unknown, c.Conflicts, c.Longest.Seconds())
	}
	fmt.Fprintln(&b)
	kinds := map[string][]Window{}
	for _, w := range r.Windows {
		kinds[w.Kind] = append(kinds[w.Kind], w)
	}
	t := tabwriter.NewWriter(&b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "fault\ttimes\tsuspect ms\tdown ms\trecovered ms\t"+r.impactHeader("gap ms", "longest gap ms", "less standstill ms", "past detection ms"))
	for _, kind := range slices.SortedFunc(maps.Keys(kinds), func(a, b string) int {
		return cmp.Or(cmp.Compare(kinds[a][0].From, kinds[b][0].From), cmp.Compare(a, b))
	}) {
		var suspect, down, recovered []time.Duration
		for _, w := range kinds[kind] {
			suspect, down, recovered = append(suspect, w.Suspect), append(down, w.Down), append(recovered, w.Recovered)
		}
		sum := Window{
			Eventual: aggregate(kinds[kind], func(w Window) Impact { return w.Eventual }),
			Linear:   aggregate(kinds[kind], func(w Window) Impact { return w.Linear }),
		}
		fmt.Fprintf(t, "%s\t%d\t%s\t%s\t%s\t%s\n", kind, len(kinds[kind]), orNone(median(suspect)), orNone(median(down)), orNone(median(recovered)),
			r.impactColumns(&sum, func(f Impact) string {
				return fmt.Sprintf("%s\t%d\t%d\t%s", orNone(f.MedianGap), f.MaxGap.Milliseconds(), f.MaxGapExStalls.Milliseconds(), orNone(f.PastDetection))
			}))
	}
	_ = t.Flush()
	r.writeDetails(&b)
	return b.String()
}

// aggregate is what clients have felt of faults of one kind: the longest gap, and the median of the median clients'.
func aggregate(windows []Window, of func(Window) Impact) (sum Impact) {
	var gaps []time.Duration
	for _, w := range windows {
		f := of(w)
		gaps = append(gaps, f.MedianGap)
		sum.MaxGap, sum.MaxGapExStalls, sum.PastDetection = max(sum.MaxGap, f.MaxGap), max(sum.MaxGapExStalls, f.MaxGapExStalls), max(sum.PastDetection, f.PastDetection)
		sum.Failed, sum.Unknown, sum.StartedDuring = sum.Failed+f.Failed, sum.Unknown+f.Unknown, sum.StartedDuring+f.StartedDuring
	}
	sum.MedianGap = median(gaps)
	return sum
}

// writeDetails is what a table has no place for.
func (r *Report) writeDetails(b *strings.Builder) {
	for _, c := range r.Changes {
		fmt.Fprintf(b, "%s\n", c)
	}
	for _, message := range r.Rejections {
		fmt.Fprintf(b, "refused: %s\n", message)
	}
	for _, cause := range slices.Sorted(maps.Keys(r.Causes)) {
		fmt.Fprintf(b, "%d times %s\n", r.Causes[cause], cause)
	}
	for _, v := range r.Violations {
		fmt.Fprintf(b, "VIOLATION %s\n", v)
	}
	for _, key := range r.Undecided {
		fmt.Fprintf(b, "undecided: %s\n", key)
	}
	for _, d := range r.Divergent {
		fmt.Fprintf(b, "DIFFERENT %s\n", d)
	}
}

// median is that of those that are not 0; 0: all are.
func median(list []time.Duration) time.Duration {
	list = slices.DeleteFunc(slices.Sorted(slices.Values(list)), func(d time.Duration) bool { return d == 0 })
	if len(list) == 0 {
		return 0
	}
	return list[len(list)/2]
}

func orNone(d time.Duration) string {
	if d == 0 {
		return "-"
	}
	return fmt.Sprint(d.Milliseconds())
}
