package engine_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

// This file generates the reads of a history; see history_test.go.

// snapshot replaces or closes the snapshot in one slot.
func (g *generator) snapshot() {
	slot, reopen := g.rng.IntN(numSlots), g.oneIn(2)
	if g.snapshots[slot] = nil; reopen {
		g.snapshots[slot] = maps.Clone(g.state)
	}
	k := g.key()
	g.add(engine.ErrClosed.Error(), func(s *subject) string {
		old := s.snapshots[slot]
		if old == nil {
			old = s.db.NewSnapshot()
		}
		if s.snapshots[slot] = nil; reopen {
			s.snapshots[slot] = s.db.NewSnapshot()
		}
		if err := old.Close(); err != nil {
			return "Close: " + err.Error()
		}
		v, err := old.Get(k)
		return outcome(describe(v), err)
	}, "close snapshot %d and read from it; replace it: %v", slot, reopen)
}

// view chooses the state that a read sees. The slot is -1 for the current state.
func (g *generator) view() (slot int, state modelState) {
	if slot = g.rng.IntN(numSlots); g.snapshots[slot] != nil && !g.oneIn(3) {
		return slot, g.snapshots[slot]
	}
	return -1, g.state
}

// get reads one key through one of the point lookups.
func (g *generator) get() {
	slot, state := g.view()
	k := g.key()
	v, present := state.get(string(k), g.now)
	add := func(method, want string, read func(s *subject) (string, error)) {
		if !present && want != "false" {
			want = engine.ErrNotFound.Error()
		}
		g.add(want, func(s *subject) string { return outcome(read(s)) }, "%s(%.20q) at snapshot %d", method, k, slot)
	}
	switch n := g.rng.IntN(8); {
	case n == 0:
		add("Has", fmt.Sprint(present), func(s *subject) (string, error) {
			ok, err := s.reader(slot).Has(k)
			return fmt.Sprint(ok), err
		})
	case n == 1:
		add("ValueSize", fmt.Sprint(len(v.value)), func(s *subject) (string, error) {
			size, err := s.reader(slot).ValueSize(k)
			return fmt.Sprint(size), err
		})
	case n == 2:
		add("Expiry", describeExpiry(v.expiry), func(s *subject) (string, error) {
			t, err := s.reader(slot).Expiry(k)
			return describeExpiry(t), err
		})
	case n == 3:
		add("View", describe(v.value), func(s *subject) (text string, err error) {
			err = s.reader(slot).View(k, func(v []byte) error { text = describe(v); return nil })
			return text, err
		})
	case n == 4 && slot < 0:
		add("Explain", fmt.Sprint(len(v.value)), func(s *subject) (string, error) {
			x, err := s.db.Explain(k)
			if err != nil {
				return "", err
			}
			if !x.Found {
				return "", engine.ErrNotFound
			}
			return fmt.Sprint(x.Size), nil
		})
	default:
		add("Get", describe(v.value), func(s *subject) (string, error) {
			v, err := s.reader(slot).Get(k)
			return describe(v), err
		})
	}
}

func (g *generator) multiGet() {
	slot, state := g.view()
	keys := make([][]byte, g.rng.IntN(20))
	want := ""
	for i := range keys {
		keys[i] = g.key()
		v, _ := state.get(string(keys[i]), g.now)
		want += describe(v.value) + "\n"
	}
	g.add(want, func(s *subject) string {
		values, err := s.reader(slot).MultiGet(keys)
		got := ""
		for _, v := range values {
			got += describe(v) + "\n"
		}
		return outcome(got, err)
	}, "MultiGet(%.20q) at snapshot %d", keys, slot)
}

// describeEntry summarizes the position of an iterator. The checksum stands for the rest of a long
// key.
func describeEntry(key, value []byte, size int, expiry time.Time) string {
	return fmt.Sprintf("%.20q (%s): %s, size %d, %s\n", key, describe(key), describe(value), size, describeExpiry(expiry))
}

func (s modelState) describeEntry(key string, keysOnly bool) string {
	v := s[key]
	size := len(v.value)
	if keysOnly {
		v.value = nil
	}
	return describeEntry([]byte(key), v.value, size, v.expiry)
}

// describeAll returns the result that describeScan must have for a database with these contents.
func (s modelState) describeAll() string {
	var b strings.Builder
	for _, k := range slices.Sorted(maps.Keys(s)) {
		b.WriteString(s.describeEntry(k, false))
	}
	return b.String()
}

// scan reads a whole range in one direction.
func (g *generator) scan() {
	slot, state := g.view()
	lo, hi := g.openBounds(4)
	backward := g.oneIn(2)
	g.add(state.live(lo, hi, g.now).describeAll(), func(s *subject) string {
		return outcome(describeScan(s.db, &engine.IterOptions{Lower: lo, Upper: hi, Snapshot: s.snapshot(slot)}, backward))
	}, "scan [%s) at snapshot %d, backward %v", describeRange(lo, hi), slot, backward)
}

// newIterator replaces the iterator in one slot. The iterator stays open across later writes,
// compactions and the closing of its snapshot.
func (g *generator) newIterator() {
	slot := g.rng.IntN(numSlots)
	snapshot, state := g.view()
	lo, hi := g.openBounds(2)
	m := &modelIterator{state: state.live(lo, hi, g.now), keysOnly: g.oneIn(4)}
	m.keys = slices.Sorted(maps.Keys(m.state))
	g.iterators[slot] = m
	g.add("ok", func(s *subject) string {
		err := s.closeIterator(slot)
		s.iterators[slot] = s.reader(snapshot).NewIterator(&engine.IterOptions{Lower: lo, Upper: hi, KeysOnly: m.keysOnly})
		return outcome("ok", err)
	}, "iterator %d = NewIterator(%s) at snapshot %d", slot, describeRange(lo, hi), snapshot)
}

// move repositions an open iterator.
func (g *generator) move() {
	slot := g.rng.IntN(numSlots)
	m := g.iterators[slot]
	if m == nil {
		return
	}
	k := g.key()
	if g.oneIn(4) {
		k = append(slices.Clip(k), 0) // a target between two keys
	}
	first, _ := slices.BinarySearch(m.keys, string(k))
	var name string
	var move func(*engine.Iterator) bool
	switch n := g.rng.IntN(12); {
	case n == 0:
		name, move, m.at = "First", (*engine.Iterator).First, 0
	case n == 1:
		name, move, m.at = "Last", (*engine.Iterator).Last, len(m.keys)-1
	case n < 4:
		name, move, m.at = fmt.Sprintf("SeekGE(%.20q)", k), func(it *engine.Iterator) bool { return it.SeekGE(k) }, first
	case n < 6:
		name, move, m.at = fmt.Sprintf("SeekLT(%.20q)", k), func(it *engine.Iterator) bool { return it.SeekLT(k) }, first-1
	case n < 9:
		if !m.positioned {
			m.at = -1
		}
		name, move, m.at = "Next", (*engine.Iterator).Next, min(m.at+1, len(m.keys))
	default:
		if !m.positioned {
			m.at = len(m.keys)
		}
		name, move, m.at = "Prev", (*engine.Iterator).Prev, max(m.at-1, -1)
	}
	m.positioned = true
	want := "no key"
	if m.at >= 0 && m.at < len(m.keys) {
		want = m.state.describeEntry(m.keys[m.at], m.keysOnly)
	}
	g.add(want, func(s *subject) string {
		it := s.iterators[slot]
		switch ok := move(it); {
		case ok != it.Valid():
			return "Valid disagrees with the result of the move"
		case !ok:
			return outcome("no key", it.Err())
		}
		return outcome(describeEntry(it.Key(), it.Value(), it.ValueSize(), it.Expiry()), it.Err())
	}, "iterator %d %s", slot, name)
}
