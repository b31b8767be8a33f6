package vclock

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"

	"github.com/cockroachdb/datadriven"
	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

// keyCopy is one node's copy of a key.
type keyCopy[T any] struct {
	set         Set[T]
	actor       Actor
	lastCounter uint64
}

func (c *keyCopy[T]) put(past CausalContext, op Op, retried bool, value T) error {
	dot, err := NextDot(c.set, c.actor, c.lastCounter, past)
	if err == nil {
		c.lastCounter = dot.Counter
		c.set = Merge(c.set, Set[T]{{Dot: dot, Op: op, Past: past, Retried: retried, Value: value}})
	}
	return err
}

// lose discards the copy and starts a new actor epoch.
func (c *keyCopy[T]) lose() { *c = keyCopy[T]{actor: Actor{c.actor.Node, c.actor.ActorEpoch + 1}} }

// TestScripts runs writes and merges among clients and the replicas n1, n2, ... The script
// testdata/siblings also documents the package.
func TestScripts(t *testing.T) {
	datadriven.RunTest(t, "testdata/siblings", func(t *testing.T, d *datadriven.TestData) string {
		var out strings.Builder
		copies, read := map[string]*keyCopy[string]{}, map[string]CausalContext{}
		for n := range uint64(4) {
			copies[fmt.Sprintf("n%d", n)] = &keyCopy[string]{actor: Actor{Node: n}}
		}
		show := func(node string) {
			fmt.Fprintf(&out, "%s:", node)
			for _, v := range Visible(copies[node].set) {
				fmt.Fprintf(&out, " %s@%s past %s", v.Value, v.Dot, v.Past.Clock)
			}
			out.WriteByte('\n')
		}
		for line := range strings.Lines(d.Input) {
			f := strings.Fields(line)
			switch f[0] {
			case "get": // get CLIENT NODE
				read[f[1]] = Context(copies[f[2]].set)
				fmt.Fprintf(&out, "%s has seen %s\n", f[1], read[f[1]].Clock)
			case "put", "try": // put NODE VALUE [CLIENT]; try also uses VALUE as the operation ID
				var op Op
				if f[0] == "try" {
					copy(op[:], f[2])
				}
				var context CausalContext
				if len(f) > 3 {
					context = read[f[3]]
				}
				require.NoError(t, copies[f[1]].put(context, op, false, f[2]))
				show(f[1])
			case "send": // send FROM TO
				copies[f[2]].set = Merge(copies[f[2]].set, copies[f[1]].set)
				show(f[2])
			case "deliver": // deliver FROM TO VALUE: send only that version
				for i, v := range copies[f[1]].set {
					if v.Value == f[3] {
						copies[f[2]].set = Merge(copies[f[2]].set, copies[f[1]].set[i:i+1])
					}
				}
				show(f[2])
			case "lose": // lose NODE: discard its copy and start a new actor epoch
				copies[f[1]].lose()
			case "forget": // forget NODE: discard its copy but keep the actor epoch
				*copies[f[1]] = keyCopy[string]{actor: copies[f[1]].actor}
			case "compare": // compare NODE NODE
				fmt.Fprintln(&out, Context(copies[f[1]].set).Compare(Context(copies[f[2]].set).Clock))
			default:
				d.Fatalf(t, "unknown command %q", f[0])
			}
		}
		return out.String()
	})
}

// write is the reference model of a version. seen holds the numbers of the writes that its writer
// had seen.
type write struct {
	n       int
	past    CausalContext
	seen    map[int]bool
	retried bool // may be attempted more than once, and every attempt is marked
}

func (w write) op() Op { return Op{0: 1, 14: byte(w.n >> 8), 15: byte(w.n)} }

// world models replicas that receive writes of one key and exchange whole sets or single versions.
type world struct {
	writes  []write
	copies  []keyCopy[int] // the values are write numbers
	retries bool           // writes may be retried
	marked  int            // if not 0, one more than the number of writes marked as retried
	// reuseEpochs enables the bug: a node that loses its copy keeps its actor epoch.
	reuseEpochs bool
}

func (w *world) step(t *rapid.T) {
	at := rapid.IntRange(0, len(w.copies)-1).Draw(t, "at")
	last := 9
	if w.retries {
		last = 12
	}
	switch rapid.IntRange(0, last).Draw(t, "action") {
	case 10, 11, 12: // a write is retried on this replica
		if n := len(w.writes); n > 0 {
			if n = rapid.IntRange(0, n-1).Draw(t, "write"); w.writes[n].retried || w.marked == 0 {
				w.tryAgain(at, n)
			}
		}
	case 0, 1, 2: // a client reads any replica and writes to this one
		from := rapid.IntRange(0, len(w.copies)-1).Draw(t, "from")
		w.put(at, w.copies[from].set, w.mark(t))
	case 3, 4: // a client writes to this replica without a context
		w.put(at, nil, w.mark(t))
	case 5, 6: // another replica's whole set arrives
		w.merge(at, w.copies[rapid.IntRange(0, len(w.copies)-1).Draw(t, "from")].set)
	case 7, 8: // a single version arrives, possibly late
		if from := w.copies[rapid.IntRange(0, len(w.copies)-1).Draw(t, "from")].set; len(from) > 0 {
			i := rapid.IntRange(0, len(from)-1).Draw(t, "version")
			w.merge(at, from[i:i+1])
		}
	case 9: // the replica hands its copy to the next one and loses it
		next := (at + 1) % len(w.copies)
		w.merge(next, w.copies[at].set)
		w.lose(at)
	}
}

// mark draws whether a write is marked as retried.
func (w *world) mark(t *rapid.T) bool {
	if w.marked == 0 || w.marked > maxRetriedOps || !rapid.Bool().Draw(t, "mark") {
		return false
	}
	w.marked++
	return true
}

func (w *world) merge(at int, set Set[int]) { w.copies[at].set = Merge(w.copies[at].set, set) }

func (w *world) lose(at int) {
	if w.reuseEpochs {
		w.copies[at] = keyCopy[int]{actor: w.copies[at].actor}
	} else {
		w.copies[at].lose()
	}
}

// tryAgain retries write n on a replica, with its original context.
func (w *world) tryAgain(at, n int) {
	if _, state := FindOp(w.copies[at].set, w.writes[n].op(), 0, false); state == OpNew {
		w.store(at, w.writes[n])
	}
}

func (w *world) store(at int, wr write) {
	if err := w.copies[at].put(wr.past, wr.op(), wr.retried, wr.n); err != nil {
		panic(err)
	}
}

func (w *world) put(at int, read Set[int], retried bool) {
	n := len(w.writes)
	seen := map[int]bool{}
	for _, v := range read {
		seen[v.Value] = true
		for m := range w.writes[v.Value].seen {
			seen[m] = true
		}
	}
	wr := write{n, Context(read), seen, retried}
	w.store(at, wr)
	w.writes = append(w.writes, wr)
}

// check merges all sets into all replicas. Each must then hold exactly the writes that no other
// write has seen.
func (w *world) check() error {
	for range 2 {
		for i := range w.copies {
			for j := range w.copies {
				w.merge(i, w.copies[j].set)
			}
		}
	}
	overwritten := map[int]bool{}
	for _, wr := range w.writes {
		for m := range wr.seen {
			overwritten[m] = true
		}
	}
	for i := range w.copies {
		held := map[int]bool{}
		for _, v := range Visible(w.copies[i].set) {
			held[v.Value] = true
		}
		for n := range w.writes {
			if held[n] == overwritten[n] {
				return fmt.Errorf("replica %d: write %d held: %v, overwritten: %v", i, n, held[n], overwritten[n])
			}
		}
	}
	return nil
}

func newWorld(reuseEpochs bool) *world {
	w := &world{copies: make([]keyCopy[int], 3), reuseEpochs: reuseEpochs}
	for i := range w.copies {
		w.copies[i].actor.Node = uint64(i)
	}
	return w
}

// After any series of writes, merges and lost copies, a full exchange leaves every replica with
// exactly the writes that no other write has seen.
func TestReplicasConverge(t *testing.T) {
	for _, again := range []bool{false, true} {
		rapid.Check(t, func(t *rapid.T) {
			w := newWorld(false)
			w.retries = again
			// With retries, stop before any operation ID is evicted.
			for steps := rapid.IntRange(1, 40).Draw(t, "steps"); steps > 0 && (!again || len(w.writes) < MaxRecentOps); steps-- {
				w.step(t)
			}
			require.NoError(t, w.check())
		})
	}
}

// Replicas also converge with any number of writes between the attempts, provided that retried
// writes are marked.
func TestReplicasConvergeAfterRetries(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(false)
		w.retries, w.marked = true, 1
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			w.step(t)
		}
		require.NoError(t, w.check())
	})
}

// puts overwrites the set of node 0 n times.
func (w *world) puts(n int) {
	for range n {
		w.put(0, w.copies[0].set, false)
	}
}

// A context keeps the most recent overwritten operations and, separately, the most recent retried
// ones. Siblings share these limits.
func TestOpLimits(t *testing.T) {
	w := newWorld(false)
	for n := range 3 * (maxRetriedOps + 5) {
		w.put(0, w.copies[0].set, n%3 == 0)
	}
	past := w.copies[0].set[0].Past
	require.True(t, past.MayHaveEvicted(0, true))
	has := func(n int) bool { return past.HasOp(w.writes[n].op()) }
	var usual, retried []int
	for n := range w.writes {
		switch {
		case has(n) && n%3 == 0:
			retried = append(retried, n)
		case has(n):
			usual = append(usual, n)
		}
	}
	last := len(w.writes) - 1 // the version itself
	require.Equal(t, []int{last - 12, last - 10, last - 9, last - 7, last - 6, last - 4, last - 3, last - 1}, usual)
	require.Len(t, retried, maxRetriedOps)
	require.Equal(t, last-2, retried[maxRetriedOps-1])
	require.Equal(t, last-2-3*(maxRetriedOps-1), retried[0])

	w = newWorld(false)
	w.puts(MaxRecentOps)
	w.copies[1].set = nil
	w.put(1, nil, false)
	for range MaxRecentOps {
		w.put(1, w.copies[1].set, false)
	}
	both := Context(Merge(w.copies[0].set, w.copies[1].set))
	require.True(t, both.HasOp(w.writes[MaxRecentOps-2].op()), "the predecessor of the first sibling")
	require.True(t, both.HasOp(w.writes[len(w.writes)-2].op()), "the predecessor of the second sibling")
}

// This is the smallest case in which a node that keeps its actor epoch after losing its copy loses
// a write. With a new actor epoch, both writes survive.
func TestReusedActorEpochLosesWrites(t *testing.T) {
	for _, reuseEpochs := range []bool{true, false} {
		w := newWorld(reuseEpochs)
		w.put(0, nil, false)
		w.merge(1, w.copies[0].set) // node 1 has write 0
		w.lose(0)
		w.put(0, nil, false) // write 1, without a context
		err := w.check()
		if reuseEpochs {
			require.ErrorContains(t, err, "held: false, overwritten: false")
		} else {
			require.NoError(t, err)
		}
	}
}

func TestMergeLaws(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(false)
		w.retries = true
		for range rapid.IntRange(1, 7).Draw(t, "steps") {
			w.step(t)
		}
		a, b, c := w.copies[0].set, w.copies[1].set, w.copies[2].set
		require.Equal(t, fmt.Sprint(Merge(a, b)), fmt.Sprint(Merge(b, a)))
		require.Equal(t, fmt.Sprint(Merge(Merge(a, b), c)), fmt.Sprint(Merge(a, Merge(b, c))))
		require.Equal(t, fmt.Sprint(Merge(a, a)), fmt.Sprint(a))
		for _, v := range append(append(slices.Clone(a), b...), c...) {
			require.Equal(t, Context(a).Contains(v.Dot), Covers(a, v.Dot))
		}
		a = Visible(a)
		for i, v := range a {
			require.False(t, v.Past.Contains(v.Dot) || v.Past.HasOp(v.Op))
			for _, u := range a[i+1:] {
				require.Equal(t, Concurrent, v.Compare(u))
			}
		}
	})
}

func TestNextDotRejectsForgedContext(t *testing.T) {
	a := Actor{Node: 1}
	_, err := NextDot(Set[string]{{Dot: Dot{a, 1}}}, a, 1, ContextFromClock(Clock{}.With(Dot{a, math.MaxUint64})))
	require.ErrorContains(t, err, "cannot be incremented")
}
