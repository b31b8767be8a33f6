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

func (c *keyCopy[T]) reserve(past Clock, value T) Version[T] {
	dot, err := NextDot(c.set, c.actor, c.lastCounter, past)
	if err != nil {
		panic(err)
	}
	c.lastCounter = dot.Counter
	return Version[T]{Dot: dot, Past: past, Value: value}
}

func (c *keyCopy[T]) store(v Version[T]) { c.set = Merge(c.set, Set[T]{v}) }

// lose discards the copy and starts a new actor epoch.
func (c *keyCopy[T]) lose() { *c = keyCopy[T]{actor: Actor{c.actor.Node, c.actor.ActorEpoch + 1}} }

// TestScripts runs writes and merges among clients and the replicas n1, n2, ... The script
// testdata/siblings also documents the package.
func TestScripts(t *testing.T) {
	datadriven.RunTest(t, "testdata/siblings", func(t *testing.T, d *datadriven.TestData) string {
		var out strings.Builder
		copies, read := map[string]*keyCopy[string]{}, map[string]Clock{}
		reserved := map[string]Version[string]{} // by value
		for n := range uint64(4) {
			copies[fmt.Sprintf("n%d", n)] = &keyCopy[string]{actor: Actor{Node: n}}
		}
		show := func(node string) {
			fmt.Fprintf(&out, "%s:", node)
			for _, v := range copies[node].set {
				fmt.Fprintf(&out, " %s@%s past %s", v.Value, v.Dot, v.Past)
			}
			out.WriteByte('\n')
		}
		for line := range strings.Lines(d.Input) {
			f := strings.Fields(line)
			switch f[0] {
			case "get": // get CLIENT NODE
				read[f[1]] = Context(copies[f[2]].set)
				fmt.Fprintf(&out, "%s has seen %s\n", f[1], read[f[1]])
			case "put", "reserve": // put NODE VALUE [CLIENT]; reserve does not store the version
				var context Clock
				if len(f) > 3 {
					context = read[f[3]]
				}
				reserved[f[2]] = copies[f[1]].reserve(context, f[2])
				if f[0] == "put" {
					copies[f[1]].store(reserved[f[2]])
					show(f[1])
				}
			case "store": // store NODE VALUE: store a version that was reserved earlier
				copies[f[1]].store(reserved[f[2]])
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
				fmt.Fprintln(&out, Context(copies[f[1]].set).Compare(Context(copies[f[2]].set)))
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
	version Version[int]
	seen    map[int]bool
	stored  bool
}

// world models replicas that receive writes of one key and exchange whole sets or single versions.
type world struct {
	writes []write
	copies []keyCopy[int] // the values are write numbers
	// reuseEpochs enables the bug: a node that loses its copy keeps its actor epoch.
	reuseEpochs bool
}

func (w *world) step(t *rapid.T) {
	at := rapid.IntRange(0, len(w.copies)-1).Draw(t, "at")
	switch rapid.IntRange(0, 13).Draw(t, "action") {
	case 10, 11, 12: // a write of any age is stored on this replica, perhaps not for the first time
		if n := len(w.writes); n > 0 {
			w.store(at, rapid.IntRange(0, n-1).Draw(t, "write"))
		}
	case 13: // a client reserves a version, and may never store it
		w.reserve(at, w.copies[at].set)
	case 0, 1, 2: // a client reads any replica and writes to this one
		from := rapid.IntRange(0, len(w.copies)-1).Draw(t, "from")
		w.put(at, w.copies[from].set)
	case 3, 4: // a client writes to this replica without a context
		w.put(at, nil)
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

func (w *world) merge(at int, set Set[int]) { w.copies[at].set = Merge(w.copies[at].set, set) }

func (w *world) lose(at int) {
	if w.reuseEpochs {
		w.copies[at] = keyCopy[int]{actor: w.copies[at].actor}
	} else {
		w.copies[at].lose()
	}
}

func (w *world) store(at, n int) {
	w.copies[at].store(w.writes[n].version)
	w.writes[n].stored = true
}

func (w *world) put(at int, read Set[int]) { w.store(at, w.reserve(at, read)) }

func (w *world) reserve(at int, read Set[int]) (n int) {
	n = len(w.writes)
	seen := map[int]bool{}
	for _, v := range read {
		seen[v.Value] = true
		for m := range w.writes[v.Value].seen {
			seen[m] = true
		}
	}
	w.writes = append(w.writes, write{version: w.copies[at].reserve(Context(read), n), seen: seen})
	return n
}

// check merges all sets into all replicas. Each must then hold exactly the stored writes that no
// other stored write has seen.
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
			overwritten[m] = overwritten[m] || wr.stored
		}
	}
	for i := range w.copies {
		held := map[int]bool{}
		for _, v := range w.copies[i].set {
			held[v.Value] = true
		}
		for n, wr := range w.writes {
			if held[n] != (wr.stored && !overwritten[n]) {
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

// After any series of writes, repeated stores, merges and lost copies, a full exchange leaves every
// replica with exactly the writes that no other write has seen.
func TestReplicasConverge(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		w := newWorld(false)
		for range rapid.IntRange(1, 120).Draw(t, "steps") {
			w.step(t)
		}
		require.NoError(t, w.check())
	})
}

// This is the smallest case in which a node that keeps its actor epoch after losing its copy loses
// a write. With a new actor epoch, both writes survive.
func TestReusedActorEpochLosesWrites(t *testing.T) {
	for _, reuseEpochs := range []bool{true, false} {
		w := newWorld(reuseEpochs)
		w.put(0, nil)
		w.merge(1, w.copies[0].set) // node 1 has write 0
		w.lose(0)
		w.put(0, nil) // write 1, without a context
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
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			w.step(t)
		}
		a, b, c := w.copies[0].set, w.copies[1].set, w.copies[2].set
		require.Equal(t, fmt.Sprint(Merge(a, b)), fmt.Sprint(Merge(b, a)))
		require.Equal(t, fmt.Sprint(Merge(Merge(a, b), c)), fmt.Sprint(Merge(a, Merge(b, c))))
		require.Equal(t, fmt.Sprint(Merge(a, a)), fmt.Sprint(a))
		for _, v := range append(append(slices.Clone(a), b...), c...) {
			require.Equal(t, Context(a).Contains(v.Dot), Covers(a, v.Dot))
		}
		for i, v := range a {
			require.False(t, v.Past.Contains(v.Dot))
			for _, u := range a[i+1:] {
				require.Equal(t, Concurrent, v.Compare(u))
			}
		}
	})
}

func TestNextDotRejectsForgedContext(t *testing.T) {
	a := Actor{Node: 1}
	_, err := NextDot(Set[string]{{Dot: Dot{a, 1}}}, a, 1, Clock{}.With(Dot{a, math.MaxUint64}))
	require.ErrorContains(t, err, "cannot be incremented")
}
