package iterator

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"sort"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// drawKey draws from a small key space, so that seeks hit, miss and tie.
func drawKey(t *rapid.T) ikey.Key {
	user := rapid.SliceOfN(rapid.SampledFrom([]byte("\x00ab\xff")), 0, 10).Draw(t, "user")
	if rapid.Bool().Draw(t, "long") {
		user = append([]byte("abababab"), user...)
	}
	return ikey.Key{User: user, Trailer: ikey.Trailer(rapid.Uint64Range(0, 5).Draw(t, "trailer"))}
}

// drawEntries draws sorted entries with distinct keys. Each value identifies its key and origin.
func drawEntries(t *rapid.T, order *ikey.Order, origin int) []Entry {
	keys := rapid.SliceOfN(rapid.Custom(drawKey), 0, 12).Draw(t, "keys")
	slices.SortFunc(keys, order.CompareKeys)
	keys = slices.CompactFunc(keys, func(a, b ikey.Key) bool { return order.CompareKeys(a, b) == 0 })
	entries := make([]Entry, len(keys))
	for i, k := range keys {
		entries[i] = Entry{Key: k, Value: fmt.Appendf(nil, "%d:%s", origin, k)}
	}
	return entries
}

// op is one call on an Iterator.
type op struct {
	name string
	key  ikey.Key
}

func (o op) do(it Iterator) bool {
	switch o.name {
	case "First":
		return it.First()
	case "Last":
		return it.Last()
	case "SeekGE":
		return it.SeekGE(o.key)
	case "SeekLT":
		return it.SeekLT(o.key)
	case "Next":
		return it.Next()
	}
	return it.Prev()
}

func drawOp(t *rapid.T) op {
	return op{
		name: rapid.SampledFrom([]string{"First", "Last", "SeekGE", "SeekLT", "Next", "Next", "Next", "Prev", "Prev", "Prev"}).Draw(t, "op"),
		key:  drawKey(t),
	}
}

// requireSame makes the same random calls on it and on a Slice over want, and compares the results.
func requireSame(t *rapid.T, order *ikey.Order, it Iterator, want []Entry) {
	model := &Slice{order: order, entries: want}
	n := rapid.IntRange(1, 60).Draw(t, "steps")
	for range n {
		o := drawOp(t)
		expect := o.do(model)
		require.Equal(t, expect, o.do(it), "%v", o)
		require.Equal(t, expect, it.Valid())
		require.NoError(t, it.Err())
		if expect {
			require.Equal(t, model.Key().String(), it.Key().String(), "%v", o)
			require.Equal(t, string(model.Value()), string(it.Value()), "%v", o)
		}
	}
}

func TestMergingModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		order := rapid.SampledFrom(testenv.Orders).Draw(t, "order")
		var inputs []Iterator
		var all []Entry
		for i := range rapid.IntRange(0, 6).Draw(t, "inputs") {
			entries := drawEntries(t, order, i)
			inputs = append(inputs, &Slice{order: order, entries: entries})
			all = append(all, entries...)
		}
		slices.SortStableFunc(all, func(a, b Entry) int { return order.CompareKeys(a.Key, b.Key) })
		it := NewMerging(order, inputs...)
		requireSame(t, order, it, all)
		require.NoError(t, it.Close())
	})
}

// TestMergingSkip checks that Skip discards exactly the entries on the way to its target, and only
// those of the selected inputs.
func TestMergingSkip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		order := rapid.SampledFrom(testenv.Orders).Draw(t, "order")
		from, target, backward := rapid.IntRange(0, 4).Draw(t, "from"), drawKey(t), rapid.Bool().Draw(t, "backward")
		var inputs []Iterator
		var want, got []Entry
		for i := range rapid.IntRange(0, 5).Draw(t, "inputs") {
			entries := drawEntries(t, order, i)
			inputs = append(inputs, &Slice{order: order, entries: entries})
			for _, e := range entries {
				if i < from || (order.CompareKeys(e.Key, target) < 0) == backward {
					want = append(want, e)
				}
			}
		}
		slices.SortStableFunc(want, func(a, b Entry) int { return order.CompareKeys(a.Key, b.Key) })
		it := NewMerging(order, inputs...)
		start, step := it.First, it.Next
		if backward {
			start, step = it.Last, it.Prev
			slices.Reverse(want)
		}
		start()
		for ok := it.Skip(from, target); ok; ok = step() {
			got = append(got, Entry{it.Key(), it.Value()})
		}
		require.Equal(t, want, got)
	})
}

// drawParts splits a sorted list into the parts of a concatenation. Some parts are empty, and some
// have bounds wider than their entries.
func drawParts(t *rapid.T, order *ikey.Order) (entries []Entry, parts [][]Entry, smallest, largest []ikey.Key) {
	entries = drawEntries(t, order, 0)
	rest := entries
	for len(rest) > 0 {
		n := rapid.IntRange(1, len(rest)).Draw(t, "part")
		part := rest[:n]
		rest = rest[n:]
		lo, hi := part[0].Key, part[n-1].Key
		if rapid.Bool().Draw(t, "dropEnds") {
			drop := map[string]bool{lo.String(): true, hi.String(): true}
			part = slices.DeleteFunc(slices.Clone(part), func(e Entry) bool { return drop[e.Key.String()] })
			entries = slices.DeleteFunc(slices.Clone(entries), func(e Entry) bool { return drop[e.Key.String()] })
		}
		parts = append(parts, part)
		smallest, largest = append(smallest, lo), append(largest, hi)
	}
	return entries, parts, smallest, largest
}

// countingIter decrements a count of open iterators when it is closed.
type countingIter struct {
	Iterator
	open *int
}

func (c countingIter) Close() error {
	*c.open--
	return c.Iterator.Close()
}

func TestConcatModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		order := rapid.SampledFrom(testenv.Orders).Draw(t, "order")
		entries, parts, smallest, largest := drawParts(t, order)
		open := 0
		it := NewConcat(order, len(parts),
			func(i int) (ikey.Key, ikey.Key) { return smallest[i], largest[i] },
			func(i int) (Iterator, error) {
				open++
				require.Equal(t, 1, open, "only one part may be open at a time")
				return countingIter{&Slice{order: order, entries: parts[i]}, &open}, nil
			})
		requireSame(t, order, it, entries)
		require.NoError(t, it.Close())
		require.Zero(t, open)
	})
}

// growingIter iterates over a sorted list that gains entries during the iteration, like a memtable.
// Each step overwrites the memory of the previous key.
type growingIter struct {
	order   *ikey.Order
	index   int
	entries []Entry
	at      ikey.Key
	state   direction // direction of the last move
	valid   bool
}

func (g *growingIter) setPosition(i int, dir direction) bool {
	g.state, g.valid = dir, i >= 0 && i < len(g.entries)
	if g.valid {
		k := g.entries[i].Key
		g.at = ikey.Key{User: append(g.at.User[:0], k.User...), Trailer: k.Trailer}
	}
	return g.valid
}

func (g *growingIter) search(k ikey.Key) int {
	return sort.Search(len(g.entries), func(i int) bool { return g.order.CompareKeys(g.entries[i].Key, k) >= 0 })
}

func (g *growingIter) First() bool            { return g.setPosition(0, forward) }
func (g *growingIter) Last() bool             { return g.setPosition(len(g.entries)-1, backward) }
func (g *growingIter) SeekGE(k ikey.Key) bool { return g.setPosition(g.search(k), forward) }
func (g *growingIter) SeekLT(k ikey.Key) bool { return g.setPosition(g.search(k)-1, backward) }
func (g *growingIter) Valid() bool            { return g.valid }
func (g *growingIter) Key() ikey.Key          { return g.at }
func (g *growingIter) Value() []byte          { return []byte{byte(g.index)} }
func (g *growingIter) Err() error             { return nil }
func (g *growingIter) Close() error           { return nil }

func (g *growingIter) insert(k ikey.Key) {
	i := g.search(k)
	if i < len(g.entries) && g.order.CompareKeys(g.entries[i].Key, k) == 0 {
		return
	}
	g.entries = slices.Insert(g.entries, i, Entry{Key: k})
}

func (g *growingIter) Next() bool {
	if !g.valid {
		return g.state == backward && g.First()
	}
	return g.setPosition(g.search(g.at)+1, forward) // entries are never removed
}

func (g *growingIter) Prev() bool {
	if !g.valid {
		return g.state == forward && g.Last()
	}
	return g.setPosition(g.search(g.at)-1, backward)
}

// TestMergingGrowingInputs inserts entries into the inputs between steps. Every step must move in
// the requested direction, in the order of key and input index, and must not skip an entry that
// existed from the start.
func TestMergingGrowingInputs(t *testing.T) {
	type position struct {
		key   ikey.Key
		index int
	}
	rapid.Check(t, func(t *rapid.T) {
		order := rapid.SampledFrom(testenv.Orders).Draw(t, "order")
		var inputs []Iterator
		var lists []*growingIter
		compare := func(a, b position) int { return cmp.Or(order.CompareKeys(a.key, b.key), a.index-b.index) }
		var old []position
		for i := range rapid.IntRange(2, 4).Draw(t, "inputs") {
			g := &growingIter{order: order, index: i, entries: drawEntries(t, order, i)}
			for _, e := range g.entries {
				old = append(old, position{e.Key, i})
			}
			lists, inputs = append(lists, g), append(inputs, g)
		}
		slices.SortFunc(old, compare)
		it := NewMerging(order, inputs...)
		here := func() position { return position{it.Key().Clone(), int(it.Value()[0])} }
		for range rapid.IntRange(1, 40).Draw(t, "steps") {
			o := drawOp(t)
			if !it.Valid() {
				o.do(it)
				continue
			}
			prev := here()
			ok := o.do(it)
			i, found := slices.BinarySearchFunc(old, prev, compare)
			switch o.name {
			case "Next":
				if found {
					i++
				}
				if i < len(old) {
					require.True(t, ok)
					require.LessOrEqual(t, compare(here(), old[i]), 0)
				}
				if ok {
					require.Positive(t, compare(here(), prev))
				}
			case "Prev":
				if i > 0 {
					require.True(t, ok)
					require.GreaterOrEqual(t, compare(here(), old[i-1]), 0)
				}
				if ok {
					require.Negative(t, compare(here(), prev))
				}
			}
			for range rapid.IntRange(0, 3).Draw(t, "new") {
				k := drawKey(t)
				if it.Valid() && rapid.Bool().Draw(t, "near") {
					k = it.Key().Clone()
					k.Trailer += ikey.Trailer(rapid.IntRange(-1, 1).Draw(t, "by"))
				}
				lists[rapid.IntRange(0, len(lists)-1).Draw(t, "list")].insert(k)
			}
		}
	})
}

var errInjected = errors.New("injected")

// faultInjector fails one call, after a countdown.
type faultInjector struct{ left int }

func (f *faultInjector) shouldFail() bool {
	f.left--
	return f.left == 0
}

// faultyIter fails the positioning call that its faultInjector selects. The error is sticky, as the
// Iterator interface requires.
type faultyIter struct {
	*Slice
	faults *faultInjector
	err    error
	open   *int
}

func (f *faultyIter) call(absolute bool, move func() bool) bool {
	if absolute {
		f.err = nil
	}
	if f.err != nil {
		return false
	}
	if f.faults.shouldFail() {
		f.err = errInjected
		return false
	}
	return move()
}

func (f *faultyIter) First() bool { return f.call(true, f.Slice.First) }
func (f *faultyIter) Last() bool  { return f.call(true, f.Slice.Last) }
func (f *faultyIter) Next() bool  { return f.call(false, f.Slice.Next) }
func (f *faultyIter) Prev() bool  { return f.call(false, f.Slice.Prev) }
func (f *faultyIter) SeekGE(k ikey.Key) bool {
	return f.call(true, func() bool { return f.Slice.SeekGE(k) })
}
func (f *faultyIter) SeekLT(k ikey.Key) bool {
	return f.call(true, func() bool { return f.Slice.SeekLT(k) })
}
func (f *faultyIter) Err() error { return f.err }
func (f *faultyIter) Close() error {
	*f.open--
	if f.faults.shouldFail() {
		return errInjected
	}
	return nil
}

// script changes direction, runs off both ends and seeks across every boundary of three parts.
var script = []op{
	{name: "First"}, {name: "Next"}, {name: "Next"}, {name: "Prev"}, {name: "Next"}, {name: "Next"}, {name: "Next"}, {name: "Next"}, {name: "Next"},
	{name: "Next"}, {name: "Prev"}, {name: "Prev"}, {name: "Next"}, {name: "SeekGE", key: ikey.Seek([]byte("c"), 9)}, {name: "Next"}, {name: "Next"},
	{name: "SeekLT", key: ikey.Seek([]byte("e"), 9)}, {name: "Prev"}, {name: "Prev"}, {name: "Next"}, {name: "Last"}, {name: "Prev"}, {name: "Prev"},
	{name: "Prev"}, {name: "Prev"}, {name: "Prev"}, {name: "Prev"}, {name: "Next"}, {name: "SeekGE", key: ikey.Seek([]byte("z"), 9)}, {name: "Prev"},
	{name: "SeekLT", key: ikey.Seek([]byte("a"), 9)}, {name: "Next"}, {name: "First"}, {name: "Last"},
}

// TestErrorAtEveryCall fails, in turn, each call that the script causes on the inputs. The iterator
// must report the error until the next absolute positioning call, and must then recover.
func TestErrorAtEveryCall(t *testing.T) {
	entries := make([]Entry, 6)
	for i := range entries {
		entries[i] = Entry{Key: ikey.Make([]byte{'a' + byte(i)}, 5, ikey.KindSet)}
	}
	merging := func(f *faultInjector, open *int) (Iterator, error) {
		var its []Iterator
		for i := range 3 {
			*open++
			its = append(its, &faultyIter{Slice: NewSlice([]Entry{entries[i], entries[i+3]}), faults: f, open: open})
		}
		return NewMerging(ikey.Bytewise, its...), nil
	}
	concat := func(f *faultInjector, open *int) (Iterator, error) {
		return NewConcat(ikey.Bytewise, 3,
			func(i int) (ikey.Key, ikey.Key) { return entries[2*i].Key, entries[2*i+1].Key },
			func(i int) (Iterator, error) {
				if f.shouldFail() {
					return nil, errInjected
				}
				*open++
				return &faultyIter{Slice: NewSlice(entries[2*i : 2*i+2]), faults: f, open: open}, nil
			}), nil
	}
	for name, build := range map[string]func(*faultInjector, *int) (Iterator, error){"merging": merging, "concat": concat} {
		t.Run(name, func(t *testing.T) {
			failures := 0
			for nth := 1; ; nth++ {
				f, open := &faultInjector{left: nth}, 0
				it, err := build(f, &open)
				require.NoError(t, err)
				model, failed, reported := NewSlice(entries), false, false
				for _, o := range script {
					absolute := o.name != "Next" && o.name != "Prev"
					want := o.do(model)
					armed := f.left > 0
					got := o.do(it)
					if absolute {
						failed = false
					}
					if armed && f.left <= 0 && it.Err() != nil {
						failed, reported = true, true
					}
					if failed {
						require.False(t, got)
						require.False(t, it.Valid())
						require.ErrorIs(t, it.Err(), errInjected)
						continue
					}
					require.NoError(t, it.Err())
					require.Equal(t, want, got, "call %d: %v", nth, o)
					if want {
						require.Equal(t, model.Key(), it.Key())
					}
				}
				armed := f.left > 0
				if err := it.Close(); err != nil {
					require.ErrorIs(t, err, errInjected)
					reported = true
				}
				require.Zero(t, open, "every input must be closed exactly once")
				if armed && f.left > 0 {
					break // the script finished before the fault was due
				}
				require.True(t, reported, "call %d: the error was swallowed", nth)
				failures++
			}
			require.Greater(t, failures, 50)
		})
	}
}

func BenchmarkMergingNext(b *testing.B) {
	for _, n := range []int{2, 5, 10} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			var its []Iterator
			for i := range n {
				var entries []Entry
				for j := range 10000 {
					entries = append(entries, Entry{Key: ikey.Make(fmt.Appendf(nil, "user%012d", (j*7919+i*104729)%1000003), uint64(j), ikey.KindSet)})
				}
				slices.SortFunc(entries, func(a, b Entry) int { return ikey.Bytewise.CompareKeys(a.Key, b.Key) })
				its = append(its, NewSlice(entries))
			}
			it := NewMerging(ikey.Bytewise, its...)
			it.First()
			for b.Loop() {
				if !it.Next() {
					it.First()
				}
			}
		})
	}
}
