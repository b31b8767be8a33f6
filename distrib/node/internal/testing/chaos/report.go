package chaos

import (
	"cmp"
	"fmt"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/testing/check"
)

// Report holds the results of a run.
type Report struct {
	Nodes           int
	Clients, Linear int           // numbers of eventual and of linearizable clients
	Duration        time.Duration // duration of the load
	Converged       time.Duration // time from the end of the load until the nodes converged
	Gets, Writes    int           // successful gets, and all writes, of the eventual clients
	Failed, Unknown int           // unsuccessful operations of all clients, including gets
	Windows         []Window
	DiskStalls      []span // periods in which the shared disk stalled
	Changes         []ChangeResult
	Rejections      []string       // distinct messages with which nodes rejected changes during outages
	Steps, Keys     int            // operations and keys in the linearizable clients' histories
	Overwrites      int            // acknowledged eventual puts and deletes without a context
	QuorumReads     int            // successful QUORUM gets by the linearizable clients
	Locks           int            // locks granted
	Transfers       int            // transactions that are known to be applied
	Fallbacks       int            // successful operations that counted a fallback
	Counter         *CounterResult // set only by RunCounter
	Violations      []check.Violation
	Divergent       []string       // keys whose replicas differ at the end
	Causes          map[string]int // failed and unknown operations, by normalized error message
}

// Window is a period of a run: either a fault and the recovery from it, or a fault-free period.
// From and To are measured from the start of the load.
type Window struct {
	Kind, Name string
	From, To   time.Duration
	// Suspect and Down are the times from the fault until a node first reported a peer as suspect
	// or down. They are 0 if no node did.
	Suspect, Down time.Duration
	// Detected is how long the fault went undetected. It equals Down, or the fault's duration if no
	// node reported it. It is 0 if the affected nodes already saw each other as down.
	Detected time.Duration
	// Recovered is the time from healing the fault, including any restart, until the cluster had
	// recovered.
	Recovered time.Duration
	Eventual  Impact
	Linear    Impact
}

// Impact describes how a window affected the clients. A client's gap is its longest time without a
// successful operation.
type Impact struct {
	MaxGap, MedianGap time.Duration // gaps of the worst and of the median client
	MaxGapExStalls    time.Duration // the longest gap with disk stalls excluded
	PastDetection     time.Duration // how far MaxGap exceeds Window.Detected
	Failed, Unknown   int
	StartedDuring     int // failed or unknown operations that started inside the window
}

// measure collects the failures of all clients and computes the impact of each window.
func (r *Report) measure(l *load) {
	r.Causes = map[string]int{}
	var eventual, linear []*baseClient
	for _, u := range l.clients {
		if u.number < r.Clients {
			eventual = append(eventual, u)
		} else {
			linear = append(linear, u)
		}
		for _, f := range u.failures {
			r.Causes[f.outcome.String()+" "+r.cause(&f)]++
			if f.outcome == check.Failed {
				r.Failed++
			} else {
				r.Unknown++
			}
		}
	}
	for i := range r.Windows {
		w := &r.Windows[i]
		w.Eventual, w.Linear = w.measure(eventual, r.DiskStalls), w.measure(linear, r.DiskStalls)
	}
}

// cause returns the error message of a failure with its keys, nodes and times masked, so that
// similar failures can be counted together.
func (r *Report) cause(f *failure) string {
	for _, w := range r.Windows {
		if w.Kind == KillAll.String() && w.From <= f.ended && f.started <= w.To {
			return "during " + w.Name
		}
	}
	return variableParts.ReplaceAllString(f.cause, "*")
}

var variableParts = regexp.MustCompile(`"((key|linear)[\d.]+|counter)"|\bn\d+\b|127\.0\.0\.1:\d+|\b[0-9.]+[µm]?s\b|\b[0-9a-f]{32}\b`)

// measure computes the window's impact on the given clients.
func (w *Window) measure(clients []*baseClient, stalls []span) (impact Impact) {
	var gaps []time.Duration
	begun, ended := time.Duration(0), time.Duration(math.MaxInt64)
	if w.Kind == quietKind { // do not charge a quiet window for a gap in an earlier or a later fault
		begun, ended = w.From, w.To
	}
	for _, u := range clients {
		if to := min(w.To, u.ended); to > w.From {
			during, _ := slices.BinarySearch(u.success, min(u.ended, ended)+1)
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
			if f.started > w.From {
				impact.StartedDuring++
			}
		}
	}
	slices.Sort(gaps)
	if len(gaps) > 0 {
		impact.MaxGap, impact.MedianGap = gaps[len(gaps)-1], gaps[len(gaps)/2]
	}
	if w.Kind != quietKind {
		impact.PastDetection = max(0, impact.MaxGap-w.Detected)
	}
	return impact
}

// longestGap returns the longest interval between consecutive successes that overlaps [from, to].
// No interval starts before begun, and the interval after the last success ends at to. Time spent
// in stalls is excluded.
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

// String returns a table with one row per fault, followed by Summary.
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
	_ = t.Flush() // writing to a strings.Builder cannot fail
	return b.String() + "\n" + r.Summary()
}

// impactHeader returns the column headings for impactColumns.
func (r *Report) impactHeader(gaps ...string) (head string) {
	of := func(prefix string) {
		for _, name := range append(gaps, "failed", "unknown", "started during") {
			head += prefix + name + "\t"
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

// impactColumns formats a window's impact on each kind of client. gaps formats the gap columns.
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

// Summary returns the totals, a table with one row per kind of fault, and all errors and
// violations.
func (r *Report) Summary() string {
	var b strings.Builder
	fmt.Fprintf(&b,
		"%d nodes, %d clients, %.0f s: %d gets, %d writes, %d failed, %d unknown; %d violations, %d divergent keys; converged %.1f s after the load ended\n",
		r.Nodes, r.Clients+r.Linear, r.Duration.Seconds(), r.Gets, r.Writes, r.Failed, r.Unknown, len(r.Violations), len(r.Divergent), r.Converged.Seconds())
	fmt.Fprintf(&b, "%d writes had no context; %d operations counted a fallback\n", r.Overwrites, r.Fallbacks)
	if r.Steps > 0 {
		fmt.Fprintf(&b, "%d linearizable clients: checked %d operations on %d keys, including %d QUORUM gets and %d granted locks\n",
			r.Linear, r.Steps, r.Keys, r.QuorumReads, r.Locks)
	}
	if r.Transfers > 0 {
		fmt.Fprintf(&b, "checked the balances after %d transfers\n", r.Transfers)
	}
	if c := r.Counter; c != nil {
		fmt.Fprintf(&b, "%d clients incremented one key %d times each in %.0f s: final value %d; "+
			"%d acknowledged (%d through OpStatus), %d unknown, %d conflicts; the slowest increment took %.1f s\n",
			c.Clients, c.PerClient, c.Duration.Seconds(), c.Final, c.Acknowledged, c.Resolved, c.Unknown, c.Conflicts, c.Longest.Seconds())
	}
	if len(r.Windows) > 0 {
		r.writeKinds(&b)
	}
	r.writeDetails(&b)
	return b.String()
}

// writeKinds writes a table with one row per kind of fault.
func (r *Report) writeKinds(b *strings.Builder) {
	fmt.Fprintln(b)
	kinds := map[string][]Window{}
	for _, w := range r.Windows {
		kinds[w.Kind] = append(kinds[w.Kind], w)
	}
	t := tabwriter.NewWriter(b, 0, 0, 2, ' ', tabwriter.AlignRight)
	fmt.Fprintln(t, "fault\ttimes\tsuspect ms\tdown ms\trecovered ms\t"+r.impactHeader("gap ms", "longest gap ms", "excluding stalls ms", "past detection ms"))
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
}

// aggregate combines the impact of several windows. It takes the maximum of the longest gaps, the
// median of the median gaps and the sum of the counts.
func aggregate(windows []Window, of func(Window) Impact) (sum Impact) {
	var gaps []time.Duration
	for _, w := range windows {
		f := of(w)
		gaps = append(gaps, f.MedianGap)
		sum.MaxGap = max(sum.MaxGap, f.MaxGap)
		sum.MaxGapExStalls = max(sum.MaxGapExStalls, f.MaxGapExStalls)
		sum.PastDetection = max(sum.PastDetection, f.PastDetection)
		sum.Failed, sum.Unknown, sum.StartedDuring = sum.Failed+f.Failed, sum.Unknown+f.Unknown, sum.StartedDuring+f.StartedDuring
	}
	sum.MedianGap = median(gaps)
	return sum
}

// writeDetails writes the parts of the report that do not fit the tables.
func (r *Report) writeDetails(b *strings.Builder) {
	for _, c := range r.Changes {
		fmt.Fprintf(b, "%s\n", c)
	}
	for _, message := range r.Rejections {
		fmt.Fprintf(b, "rejected: %s\n", message)
	}
	for _, cause := range slices.Sorted(maps.Keys(r.Causes)) {
		fmt.Fprintf(b, "%d times %s\n", r.Causes[cause], cause)
	}
	for _, v := range r.Violations {
		fmt.Fprintf(b, "VIOLATION %s\n", v)
	}
	for _, d := range r.Divergent {
		fmt.Fprintf(b, "DIVERGENT %s\n", d)
	}
}

// median returns the median of the nonzero durations, or 0 if there are none.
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
