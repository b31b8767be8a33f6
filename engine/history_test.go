package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

// This file generates the random histories of TestMetamorphic. The generator tracks the contents of
// the database in a map, so each operation carries the result that every configuration must return.

// operation is one step of a history.
type operation struct {
	name string
	want string
	run  func(*subject) string
}

// modelValue is the value of one key in the model.
type modelValue struct {
	value  []byte
	expiry time.Time // zero if the value does not expire
}

// modelState is the contents of a database. It includes expired values.
type modelState map[string]modelValue

// live returns the keys and values in [lo, hi) that have not expired. A nil hi is open.
func (s modelState) live(lo, hi []byte, now time.Time) modelState {
	out := modelState{}
	for k := range s {
		if v, ok := s.get(k, now); ok && inRange(k, lo, hi) {
			out[k] = v
		}
	}
	return out
}

func (s modelState) get(key string, now time.Time) (modelValue, bool) {
	v, ok := s[key]
	if !ok || !v.expiry.IsZero() && !now.Before(v.expiry) {
		return modelValue{}, false
	}
	return v, true
}

func (s modelState) deleteRange(lo, hi []byte) {
	maps.DeleteFunc(s, func(k string, _ modelValue) bool { return inRange(k, lo, hi) })
}

func inRange(k string, lo, hi []byte) bool { return k >= string(lo) && (hi == nil || k < string(hi)) }

// describe summarizes a value. It distinguishes nil from an empty value.
func describe(v []byte) string {
	if v == nil {
		return "nil"
	}
	return fmt.Sprintf("%d bytes %08x", len(v), crc32.ChecksumIEEE(v))
}

func describeExpiry(t time.Time) string {
	if t.IsZero() {
		return "no expiry"
	}
	return fmt.Sprint("expires ", t.UnixMilli())
}

// outcome returns text if err is nil, and otherwise the name of the error.
func outcome(text string, err error) string {
	if err == nil {
		return text
	}
	for _, known := range []error{engine.ErrNotFound, engine.ErrInvalidArgument, engine.ErrClosed} {
		if errors.Is(err, known) {
			return known.Error()
		}
	}
	return "error: " + err.Error()
}

// modelIterator is the expected state of an open iterator.
type modelIterator struct {
	state      modelState
	keys       []string // the sorted keys of state
	keysOnly   bool
	positioned bool
	at         int // index in keys; -1 is before the first key and len(keys) is after the last
}

// numSlots is the number of snapshots, and of iterators, that a history keeps open at most.
const numSlots = 4

// historyStart is the time on the database's clock at the start of a history.
var historyStart = time.UnixMilli(1_700_000_000_000)

// generator builds a history.
type generator struct {
	rng       *rand.Rand
	keys      [][]byte // the keys that the history uses, sorted
	now       time.Time
	state     modelState
	snapshots [numSlots]modelState // nil if the slot is unused
	iterators [numSlots]*modelIterator
	history   []operation
}

// generateHistory returns a history of n operations, followed by a check of the whole database.
func generateHistory(seed uint64, n int) []operation {
	g := &generator{rng: rand.New(rand.NewPCG(seed, 0)), now: historyStart, state: modelState{}}
	g.chooseKeys()
	// Each history has its own mix of operations, and leaves some out entirely. That reaches states
	// which a uniform mix rarely does, such as a deep tree without a full compaction.
	var mix []func()
	for _, kind := range []struct {
		weight int
		add    func()
	}{
		{20, g.put}, {6, g.delete}, {4, g.deleteRange}, {8, g.batch}, {4, g.fill}, {2, g.overwrite},
		{6, g.compareAndSwap}, {2, g.ingest}, {2, g.advanceClock},
		{20, g.get}, {3, g.multiGet}, {3, g.scan}, {3, g.snapshot}, {4, g.newIterator}, {25, g.move},
		{6, g.maintain}, {1, g.restart},
	} {
		mix = append(mix, slices.Repeat([]func(){kind.add}, kind.weight*pick(g.rng, 0, 1, 1, 2, 2, 4))...)
	}
	mix = append(mix, g.put, g.get, g.maintain)
	for len(g.history) < n {
		pick(g.rng, mix...)()
	}
	g.restart()
	return g.history
}

func pick[T any](rng *rand.Rand, choices ...T) T { return choices[rng.IntN(len(choices))] }

func (g *generator) oneIn(n int) bool { return g.rng.IntN(n) == 0 }

func (g *generator) add(want string, run func(*subject) string, format string, args ...any) {
	g.history = append(g.history, operation{fmt.Sprintf(format, args...), want, run})
}

// chooseKeys selects the key space. It always has the smallest key, keys that are prefixes of one
// another, and keys that have no shorter separator or successor.
func (g *generator) chooseKeys() {
	keys := []string{"", "\x00", "\x00\x00", "a", "a\x00", "a\xff", "b", "\xff", "\xff\xff", strings.Repeat("\xff", engine.DefaultMaxKeyBytes)}
	prefixes := []string{"a", "b/", "b/" + strings.Repeat("long", 30), "\xff"}
	for i := range pick(g.rng, 5, 60, 600) {
		keys = append(keys, fmt.Sprint(pick(g.rng, prefixes...), i))
	}
	slices.Sort(keys)
	for _, k := range keys {
		g.keys = append(g.keys, []byte(k))
	}
}

func (g *generator) key() []byte {
	if g.oneIn(20) {
		return pick(g.rng, g.keys[0], g.keys[len(g.keys)-1])
	}
	return pick(g.rng, g.keys...)
}

// adjacentKeys returns between 1 and n consecutive keys.
func (g *generator) adjacentKeys(n int) [][]byte {
	i := g.rng.IntN(len(g.keys))
	return g.keys[i:min(len(g.keys), i+1+g.rng.IntN(n))]
}

// bounds returns a range, which may be empty. Most ranges are narrow.
func (g *generator) bounds() (lo, hi []byte) {
	keys := g.adjacentKeys(pick(g.rng, 3, 10, 10, len(g.keys)))
	return keys[0], keys[len(keys)-1]
}

// openBounds is like bounds, but sometimes leaves an end open.
func (g *generator) openBounds(oneIn int) (lo, hi []byte) {
	lo, hi = g.bounds()
	if g.oneIn(oneIn) {
		lo = nil
	}
	if g.oneIn(oneIn) {
		hi = nil
	}
	return lo, hi
}

// value returns a value whose size is one of sizes. Half of the values are compressible.
func (g *generator) value(sizes ...int) []byte {
	if sizes == nil {
		sizes = []int{0, 1, 20, 20, 200, 200, 5000, 5000, 20_000, 70_000}
	}
	v := make([]byte, pick(g.rng, sizes...))
	random := v[:min(len(v), pick(g.rng, 8, len(v)))]
	var bits uint64
	for i := range random {
		if i%8 == 0 {
			bits = g.rng.Uint64()
		}
		random[i] = byte(bits >> (i % 8 * 8))
	}
	return v
}

// ttl returns a TTL and its expiry time for a quarter of the calls, and otherwise zeros.
func (g *generator) ttl() (time.Duration, time.Time) {
	if !g.oneIn(4) {
		return 0, time.Time{}
	}
	d := time.Duration(1+g.rng.IntN(8)) * 500 * time.Millisecond
	return d, g.now.Add(d)
}

func (g *generator) advanceClock() {
	d := time.Duration(pick(g.rng, 1, 499, 500, 500, 2000)) * time.Millisecond
	g.now = g.now.Add(d)
	g.add("ok", func(s *subject) string { s.clock.advance(d); return "ok" }, "advance the clock by %v", d)
}

func (g *generator) put() {
	k, v := g.key(), g.value()
	ttl, expiry := g.ttl()
	g.state[string(k)] = modelValue{v, expiry}
	g.add("ok", func(s *subject) string { return outcome("ok", s.db.Put(k, v, s.writeOptions(ttl))) },
		"Put(%.20q, %s, TTL %v)", k, describe(v), ttl)
}

// overwrite gives one key many versions.
func (g *generator) overwrite() {
	k, values := g.key(), make([][]byte, 10+g.rng.IntN(60))
	for i := range values {
		values[i] = g.value(8, 150)
	}
	g.state[string(k)] = modelValue{value: values[len(values)-1]}
	g.add("ok", func(s *subject) string {
		b := s.db.NewBatch()
		for _, v := range values {
			b.Put(k, v)
		}
		return outcome("ok", s.db.Apply(b, s.writeOptions(0)))
	}, "overwrite %.20q %d times", k, len(values))
}

func (g *generator) delete() {
	k := g.key()
	delete(g.state, string(k))
	g.add("ok", func(s *subject) string { return outcome("ok", s.db.Delete(k, s.writeOptions(0))) }, "Delete(%.20q)", k)
}

func (g *generator) deleteRange() {
	lo, hi := g.openBounds(20)
	want := "ok"
	if len(lo) > 0 && len(hi) > 0 && !bytes.Equal(lo, hi) && g.oneIn(20) {
		lo, hi, want = hi, lo, engine.ErrInvalidArgument.Error()
	}
	g.state.deleteRange(lo, hi)
	g.add(want, func(s *subject) string { return outcome("ok", s.db.DeleteRange(lo, hi, s.writeOptions(0))) },
		"DeleteRange(%s)", describeRange(lo, hi))
}

func describeRange(lo, hi []byte) string {
	if hi == nil {
		return fmt.Sprintf("%.20q, nil", lo)
	}
	return fmt.Sprintf("%.20q, %.20q", lo, hi)
}

// batch applies a random batch.
func (g *generator) batch() {
	var steps []func(*engine.Batch)
	var names []string
	for range g.rng.IntN(9) {
		switch k := g.key(); g.rng.IntN(5) {
		case 0:
			delete(g.state, string(k))
			steps, names = append(steps, func(b *engine.Batch) { b.Delete(k) }), append(names, fmt.Sprintf("Delete(%.20q)", k))
		case 1:
			lo, hi := g.openBounds(20)
			g.state.deleteRange(lo, hi)
			steps, names = append(steps, func(b *engine.Batch) { b.DeleteRange(lo, hi) }), append(names, "DeleteRange("+describeRange(lo, hi)+")")
		default:
			steps, names = append(steps, g.batchPut(k, g.value())), append(names, fmt.Sprintf("Put(%.20q)", k))
		}
	}
	g.apply(steps, strings.Join(names, ", "))
}

// fill writes or deletes a run of adjacent keys, so that tables have many blocks and scans meet
// long runs of tombstones.
func (g *generator) fill() {
	keys, deletes := g.adjacentKeys(200), g.oneIn(4)
	var steps []func(*engine.Batch)
	for _, k := range keys {
		if deletes {
			delete(g.state, string(k))
			steps = append(steps, func(b *engine.Batch) { b.Delete(k) })
		} else {
			steps = append(steps, g.batchPut(k, g.value(20, 90, 600)))
		}
	}
	g.apply(steps, fmt.Sprintf("%d keys from %.20q, deletes %v", len(keys), keys[0], deletes))
}

func (g *generator) batchPut(k, v []byte) func(*engine.Batch) {
	ttl, expiry := g.ttl()
	g.state[string(k)] = modelValue{v, expiry}
	switch {
	case ttl == 0:
		return func(b *engine.Batch) { b.Put(k, v) }
	case g.oneIn(2):
		return func(b *engine.Batch) { b.PutTTL(k, v, ttl) }
	}
	return func(b *engine.Batch) { b.PutExpiring(k, v, expiry) }
}

func (g *generator) apply(steps []func(*engine.Batch), name string) {
	g.add("ok", func(s *subject) string {
		b := s.db.NewBatch()
		for _, step := range steps {
			step(b)
		}
		return outcome("ok", s.apply(b))
	}, "Apply(%s)", name)
}

func (g *generator) compareAndSwap() {
	k := g.key()
	current, _ := g.state.get(string(k), g.now)
	old := pick(g.rng, current.value, current.value, nil, []byte{}, []byte("another value"))
	swapped := (old == nil) == (current.value == nil) && bytes.Equal(old, current.value)
	value := pick(g.rng, g.value(), g.value(0, 20), nil)
	ttl, expiry := g.ttl()
	if swapped && value == nil {
		delete(g.state, string(k))
	} else if swapped {
		g.state[string(k)] = modelValue{value, expiry}
	}
	g.add(fmt.Sprint(swapped), func(s *subject) string {
		ok, err := s.db.CompareAndSwap(k, old, value, s.writeOptions(ttl))
		return outcome(fmt.Sprint(ok), err)
	}, "CompareAndSwap(%.20q, %s, %s)", k, describe(old), describe(value))
}

// tableWriter is the part of engine.TableWriter that adds entries.
type tableWriter interface {
	Put(key, value []byte) error
	Delete(key []byte) error
	DeleteRange(lo, hi []byte) error
}

// ingest ingests up to three tables. Later tables override earlier ones.
func (g *generator) ingest() {
	tables := make([][]func(tableWriter) error, 1+g.rng.IntN(3))
	var names []string
	for i := range tables {
		if lo, hi := g.bounds(); !bytes.Equal(lo, hi) && g.oneIn(2) {
			g.state.deleteRange(lo, hi)
			tables[i] = append(tables[i], func(w tableWriter) error { return w.DeleteRange(lo, hi) })
			names = append(names, "DeleteRange("+describeRange(lo, hi)+")")
		}
		keys := g.adjacentKeys(8)
		for _, k := range keys {
			if g.oneIn(4) {
				delete(g.state, string(k))
				tables[i] = append(tables[i], func(w tableWriter) error { return w.Delete(k) })
				continue
			}
			v := g.value()
			g.state[string(k)] = modelValue{value: v}
			tables[i] = append(tables[i], func(w tableWriter) error { return w.Put(k, v) })
		}
		names = append(names, fmt.Sprintf("%d keys from %.20q;", len(keys), keys[0]))
	}
	g.add("ok", func(s *subject) string { return outcome("ok", s.ingest(tables)) }, "Ingest(%s)", strings.Join(names, " "))
}

// maintain adds an operation that must not change any result. A configuration may skip it.
func (g *generator) maintain() {
	lo, hi := g.openBounds(4)
	name, run := "Flush", (*engine.DB).Flush
	switch n := g.rng.IntN(16); {
	case n == 0:
		name, run = "Sync", (*engine.DB).Sync
	case n == 1:
		name, run = "Verify", func(db *engine.DB) error { return db.Verify(context.Background()) }
	case n < 4:
		name, run = "WaitIdle", func(db *engine.DB) error { return db.WaitIdle(context.Background()) }
	case n < 7 && !bytes.Equal(lo, hi) && (hi == nil || len(hi) > 0):
		name, run = "Compact("+describeRange(lo, hi)+")", func(db *engine.DB) error { return db.Compact(lo, hi) }
	}
	g.add("ok", func(s *subject) string {
		if s.rng.Float64() < s.config.skipMaintenance {
			return "ok"
		}
		return outcome("ok", run(s.db))
	}, "%s", name)
}

// restart closes all handles, replaces the database in a way that the configuration chooses, and
// compares the whole contents.
func (g *generator) restart() {
	g.snapshots, g.iterators = [numSlots]modelState{}, [numSlots]*modelIterator{}
	g.add(g.state.live(nil, nil, g.now).describeAll(), func(s *subject) string { return outcome(s.restart()) }, "restart")
}
