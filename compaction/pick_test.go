package compaction

import (
	"fmt"
	"math"
	"strconv"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// policies maps a policy name to its constructor.
var policies = map[string]func(Options) Policy{"leveled": NewLeveled, "tiered": NewTiered}

// TestPickScript checks the plans that are picked for the trees in the scripts. The commands are:
//
//	define                    set the tree and clear all reservations
//	pick [hold]               Policy.Pick; hold also reserves the plan
//	defer-l0                  deferL0 for the result of Policy.Pick
//	delete-only now=          PickDeleteOnly
//	manual lo= hi= level=     Manual.Next, from the given level on
//	ingest                    PlaceIngested for the tables in the input
//	scores, debt              Policy.Scores and Policy.Debt
//	release                   release all reservations
//
// The options are base= and target= (both in MiB), trigger=, ratio=, runs=, space= and policy=. The
// default policy is leveled. Options apply until the next define.
func TestPickScript(t *testing.T) {
	for _, path := range []string{"testdata/pick", "testdata/tiered", "testdata/ingest"} {
		t.Run(path, func(t *testing.T) { testPickScript(t, path) })
	}
}

func testPickScript(t *testing.T, path string) {
	newPolicy := NewLeveled
	var v *manifest.Version
	var o Options
	var busy *Reservations
	var held []*Plan
	datadriven.RunTest(t, path, func(t *testing.T, d *datadriven.TestData) string {
		var now uint64
		var lo, hi []byte
		level, hold := 0, false
		if d.Cmd == "define" {
			o, newPolicy = Options{}, NewLeveled
		}
		for _, arg := range d.CmdArgs {
			switch arg.Key {
			case "base":
				o.BaseBytes = int64(mustUint(t, arg.Vals[0])) << 20
			case "target":
				o.TargetFileBytes = int64(mustUint(t, arg.Vals[0])) << 20
			case "trigger":
				o.l0Trigger = int(mustUint(t, arg.Vals[0]))
			case "ratio":
				o.Ratio = int(mustUint(t, arg.Vals[0]))
			case "runs":
				o.MaxRuns = int(mustUint(t, arg.Vals[0]))
			case "space":
				f, err := strconv.ParseFloat(arg.Vals[0], 64)
				require.NoError(t, err)
				o.MaxSpace = f
			case "policy":
				newPolicy = policies[arg.Vals[0]]
				require.NotNil(t, newPolicy)
			case "now":
				now = mustUint(t, arg.Vals[0])
			case "lo":
				lo = []byte(arg.Vals[0])
			case "hi":
				hi = []byte(arg.Vals[0])
			case "level":
				level = int(mustUint(t, arg.Vals[0]))
			case "hold":
				hold = true
			default:
				d.Fatalf(t, "unknown argument %s", arg.Key)
			}
		}
		policy := newPolicy(o)
		show := func(plan *Plan) string {
			if plan == nil || !hold {
				return formatPlan(plan)
			}
			require.True(t, busy.Reserve(plan))
			require.NoError(t, busy.Verify(plan, v))
			held = append(held, plan)
			return formatPlan(plan)
		}
		switch d.Cmd {
		case "define":
			v, busy, held = parseVersion(t, d.Input), &Reservations{}, nil
			return ""
		case "pick":
			return show(policy.Pick(v, busy))
		case "defer-l0":
			return show(policy.(*leveled).deferL0(&State{Version: v, FlushedSeq: math.MaxUint64}, policy.Pick(v, busy)))
		case "delete-only":
			return show(PickDeleteOnly(v, busy, now))
		case "manual":
			m := NewManual(v, lo, hi, o)
			m.at = sweep{level: level, rest: m.keys}
			return show(m.Next(v, nil, math.MaxInt64))
		case "ingest":
			var tables []*manifest.Table
			for i, word := range strings.Fields(d.Input) {
				tables = append(tables, parseTable(t, 100+uint64(i), word))
			}
			var out strings.Builder
			for _, plan := range PlaceIngested(v, busy.Clone(), tables) {
				out.WriteString(formatPlan(plan))
			}
			return out.String()
		case "debt":
			return fmt.Sprintf("%d MiB\n", policy.Debt(v)>>20)
		case "release":
			for _, p := range held {
				busy.Release(p)
			}
			held = nil
			return ""
		case "scores":
			var out strings.Builder
			for _, s := range policy.Scores(v) {
				target := fmt.Sprintf("of %d MiB", s.Target>>20)
				if s.Target == math.MaxInt64 {
					target = "no limit"
				} else if s.Level == 0 {
					target = ""
				}
				if s.Files > 0 || s.Target > 0 {
					fmt.Fprintf(&out, "%s\n", strings.TrimSpace(fmt.Sprintf("L%d %.2f: %d files %d MiB %s", s.Level, s.Score, s.Files, s.Bytes>>20, target)))
				}
			}
			return out.String()
		}
		d.Fatalf(t, "unknown command %s", d.Cmd)
		return ""
	})
}

// TestOutputSplitterScript checks where output tables end. The input lists the grandparents after
// "over", and then the keys of the merge with the size that each adds to the output.
func TestOutputSplitterScript(t *testing.T) {
	datadriven.RunTest(t, "testdata/splitter", func(t *testing.T, d *datadriven.TestData) string {
		var target uint64
		d.ScanArgs(t, "target", &target)
		over, keys, _ := strings.Cut(d.Input, "\n")
		var tables []*manifest.Table
		for i, word := range strings.Fields(strings.TrimPrefix(over, "over")) {
			tables = append(tables, parseTable(t, uint64(i), word))
		}
		c := newOutputSplitter(nil, &Plan{grandparents: tables, align: d.HasArg("align")}, Options{TargetFileBytes: int64(target) << 20})
		var out strings.Builder
		size := int64(0)
		cutAll := func(user string, end bool) {
			for {
				cut, ok := c.next([]byte(user), end, size)
				if !ok {
					return
				}
				if string(cut) == user && !end {
					cut = nil
				}
				fmt.Fprintf(&out, "|%s ", cut)
				size = 0
			}
		}
		for word := range strings.FieldsSeq(keys) {
			user, n, _ := strings.Cut(word, "=")
			cutAll(user, false)
			size += int64(mustUint(t, n)) << 20
			fmt.Fprintf(&out, "%s ", user)
		}
		cutAll("", true)
		return strings.TrimSpace(out.String()) + "\n"
	})
}

func TestReservationsVerify(t *testing.T) {
	v := parseVersion(t, `
L0 a#20..c#19
L5 b#9..d#8 e#7..g#6
L6 a#3..z#2`)
	var busy Reservations
	plan := newPlan(v, Input{0, v.Levels[0]}, 5, reasonL0)
	require.ErrorContains(t, busy.Verify(plan, v), "no reservation")
	require.True(t, busy.Reserve(plan))
	require.False(t, busy.Reserve(plan), "a plan must conflict with its own reservation")
	require.NoError(t, busy.Verify(plan, v))
	require.Equal(t, 1, busy.Len())

	below := newPlan(v, Input{5, v.Levels[5][1:]}, 6, reasonSize)
	require.True(t, busy.Reserve(below), "the plans are disjoint in L5, and the first does not reserve L6")
	above := newPlan(v, Input{5, v.Levels[5][:1]}, 6, reasonSize)
	require.False(t, busy.canReserve(above))

	gone := parseVersion(t, "L5 b#9..d#8\nL6 a#3..z#2")
	require.ErrorContains(t, busy.Verify(plan, gone), "no longer in L0")
	intruder := manifest.NewVersion([manifest.NumLevels][]*manifest.Table{
		0: v.Levels[0], 2: {parseTable(t, 99, "b#15..c#14")}, 5: v.Levels[5], 6: v.Levels[6]}, nil)
	require.ErrorContains(t, busy.Verify(plan, intruder), "000099 [b..c] in L2")

	busy.Release(plan)
	busy.Release(plan)
	busy.Release(below)
	require.Zero(t, busy.Len())
	require.True(t, busy.Reserve(above))
}

func TestKeyRange(t *testing.T) {
	r := func(lo, hi string, exclusive bool) keyRange {
		return keyRange{lo: []byte(lo), hi: []byte(hi), hiExclusive: exclusive}
	}
	require.True(t, r("a", "c", false).overlaps(r("c", "d", false)))
	require.False(t, r("a", "c", true).overlaps(r("c", "d", false)))
	require.True(t, userRange(nil, nil, nil).overlaps(r("", "", false)))
	require.False(t, userRange(nil, []byte("d"), nil).overlaps(r("a", "c", false)))
	require.Equal(t, "[a..d)", r("b", "c", false).union(r("a", "d", true)).String())
	require.Equal(t, "[a..d]", r("a", "d", true).union(r("b", "d", false)).String())
	require.Equal(t, "[a..)", r("a", "d", true).union(userRange(nil, []byte("b"), nil)).String())

	fromEmptyKey := rangeOf(&manifest.Table{Order: ikey.Reverse}) // this order puts the empty key last
	require.False(t, fromEmptyKey.overlaps(userRange(ikey.Reverse, []byte("b"), []byte("a"))))
}

// TestCleanCut uses a level in which user keys span several tables, as RocksDB can produce.
func TestCleanCut(t *testing.T) {
	level := parseVersion(t, "L3 a#9..c#8 c#7..e#6 e#5..f#4 f#3..h)#2 h#9..k#9").Levels[3]
	for name, want := range map[string][2]int{
		"a#1..b#1": {0, 4}, "d#1..d#1": {0, 4}, "g#1..g#1": {0, 4}, "h#1..h#1": {4, 5}, "i#1..z#1": {4, 5}, "l#1..z#1": {5, 5},
	} {
		i, j := overlapping(level, rangeOf(parseTable(t, 99, name)))
		require.Equal(t, want, [2]int{i, j}, name)
	}
}

// TestTombstoneElision checks which keys may have older versions outside the inputs of a plan.
func TestTombstoneElision(t *testing.T) {
	v := parseVersion(t, `
L0 a#90..b#89 c#80..d#79 x#70..x#69
L1 a#60..c#59 c#58..e#57
L2 f#50..f#49 h#48..h#47 j#46..m)#45 q#44..q#43`)
	keys := func(plan *Plan) (held string) {
		b := newTombstoneElision(v, plan)
		for c := byte('a'); c <= 'z'; c++ {
			if b.mayHaveOlderKey([]byte{c}) {
				require.True(t, b.mayHaveOlderRange([]byte{c}, []byte{c, 0}), "%c", c)
				held += string(c)
			} else {
				require.False(t, b.mayHaveOlderRange([]byte{c}, []byte{c, 0}), "%c", c)
			}
		}
		return held
	}
	plan := func(output int, inputs ...Input) *Plan { return &Plan{Inputs: inputs, Output: output} }
	l := v.Levels
	require.Equal(t, "abcdefhjklqx", keys(plan(1, Input{0, l[0][:2]})), "L0 tables count only if they are older than an input")
	require.Equal(t, "abcdefhjklq", keys(plan(1, Input{0, l[0]})))
	require.Equal(t, "fhjklq", keys(plan(1, Input{0, l[0]}, Input{1, l[1]})))
	require.Equal(t, "fhjklq", keys(plan(6, Input{0, l[0]}, Input{1, l[1]})), "levels that the plan skips must count")
	require.Equal(t, "", keys(plan(2, Input{1, l[1]}, Input{2, l[2]})))
	require.Equal(t, "cdefhjklq", keys(plan(1, Input{1, l[1][:1]})), "a neighbor that shares a user key with an input must count")
	require.Equal(t, "", keys(plan(2, Input{2, l[2][1:2]})), "neighbors that share no user key with an input must not count")
}

// The tree has an expired table and a due L0 compaction, and each case changes the other facts.
func TestPickOrder(t *testing.T) {
	v := parseVersion(t, `
		L0 a#9..c#9 a#8..c#8 a#7..c#7 a#6..c#6 a#5..c#5
		L6 a#1..c#1 x#2..z#2{dels=0/1,expiry=5..10/1}`)
	const none, expired, l0 = "none", "expired", "L0"
	for name, c := range map[string]struct {
		state     State
		want      string
		postponed bool
	}{
		"a drop is cheapest":              {state: State{NowMillis: 10}, want: expired},
		"a repair delays everything":      {state: State{NowMillis: 10, AwaitsRepair: true}, want: none, postponed: true},
		"a backfill needs expired keys":   {state: State{NowMillis: 10, KeepDeadTables: true}, want: l0},
		"a drop precedes a manual run":    {state: State{NowMillis: 10, LeaveToManual: true}, want: expired},
		"the policy yields to manual run": {state: State{LeaveToManual: true}, want: none},
		"the policy is next":              {want: l0},
		"bulk writes collect L0 tables":   {state: State{BulkWrites: true}, want: none, postponed: true},
	} {
		s := c.state
		s.Version = v
		s.Policy = NewLeveled(s.Options)
		plan, postponed := Pick(s)
		got := none
		if plan != nil && plan.Inputs[0].Level == 0 {
			got = l0
		} else if plan != nil {
			got = plan.Reason
		}
		require.Equal(t, c.want, got, name)
		require.Equal(t, c.postponed, postponed, name)
	}
}

func TestPickForReads(t *testing.T) {
	v := parseVersion(t, `
		L0 a#9..c#9 a#8..c#8
		L6 a#1..c#1 x#2..z#2`)
	cost := totalBytes(v.Levels[0]) + totalBytes(v.Levels[6][:1])
	pick := func(p Policy, overhead int64, busy *Reservations) *Plan {
		plan, _ := Pick(State{Version: v, Policy: p, ReadOverhead: overhead, Busy: busy})
		return plan
	}
	leveled := NewLeveled(Options{})
	require.Nil(t, pick(leveled, cost-1, nil))
	require.Nil(t, pick(NewTiered(Options{}), cost, nil))
	plan := pick(leveled, cost, nil)
	require.Equal(t, ReasonReads, plan.Reason)
	require.Equal(t, cost, plan.Bytes())
	busy := new(Reservations)
	require.True(t, busy.Reserve(plan))
	require.Nil(t, pick(leveled, cost, busy))
}
