package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

// This file generates the keys, writes and maintenance of a history; see history_test.go.

// chooseKeys selects the key space. It always has the smallest key, keys that are prefixes of one
// another, and keys that have no shorter separator or successor.
func (g *generator) chooseKeys() {
	keys := []string{"", "\x00", "\x00\x00", "a", "a\x00", "a\xff", "b", "\xff", "\xff\xff", strings.Repeat("\xff", engine.DefaultMaxKeyBytes)}
	prefixes := []string{"a", "b/", "b/" + strings.Repeat("long", 30), "\xff"}
	for i := range pick(g.rng, 5, 60, 600) {
		keys = append(keys, fmt.Sprint(pick(g.rng, prefixes...), i))
	}
	for _, k := range keys {
		g.keys = append(g.keys, []byte(k))
	}
}

// key returns a key. The first, the last and a few other keys are much more likely than the rest.
func (g *generator) key(f *modelFamily) []byte {
	if g.oneIn(6) {
		return pick(g.rng, f.keys[0], f.keys[len(f.keys)-1], g.keys[0], g.keys[10], g.keys[11])
	}
	return pick(g.rng, f.keys...)
}

// adjacentKeys returns between 1 and n consecutive keys.
func (g *generator) adjacentKeys(f *modelFamily, n int) [][]byte {
	i := g.rng.IntN(len(f.keys))
	return f.keys[i:min(len(f.keys), i+1+g.rng.IntN(n))]
}

// bounds returns a range, which may be empty. Most ranges are narrow.
func (g *generator) bounds(f *modelFamily) modelRange {
	keys := g.adjacentKeys(f, pick(g.rng, 3, 10, 10, len(f.keys)))
	return modelRange{family: f, lo: keys[0], hi: keys[len(keys)-1]}
}

// openBounds is like bounds, but sometimes leaves an end open.
func (g *generator) openBounds(f *modelFamily, oneIn int) modelRange {
	r := g.bounds(f)
	if g.oneIn(oneIn) {
		r.lo = nil
	}
	if g.oneIn(oneIn) {
		r.hi = nil
	}
	return r
}

// value returns a value whose size is one of sizes. Half of the values are compressible.
func (g *generator) value(sizes ...int) []byte {
	if sizes == nil {
		if g.ownBytes && g.oneIn(10) {
			return g.foreignLogRecords()
		}
		if g.ownBytes && g.oneIn(2) {
			return g.partOfFile()
		}
		sizes = g.sizes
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
	g.add("ok", func(s *subject) string {
		s.clock.advance(d)
		return "ok"
	}, "advance the clock by %v", d)
}

func (g *generator) newPut(f *modelFamily) modelWrite { return g.newPutOf(f, g.key(f), g.value()) }

func (g *generator) newPutOf(f *modelFamily, key, value []byte) modelWrite {
	ttl, expiry := g.ttl()
	return modelWrite{family: f, kind: engine.BatchPut, key: key, value: value, expiry: expiry, ttl: pick(g.rng, ttl, 0)}
}

// newMerge returns a merge, or a put if the family has no operator.
func (g *generator) newMerge(f *modelFamily, key []byte, sizes ...int) modelWrite {
	switch f.operator {
	case nil:
		return g.newPutOf(f, key, g.value(sizes...))
	case counterOperator:
		sizes = []int{8}
	}
	return modelWrite{family: f, kind: engine.BatchMerge, key: key, value: g.value(sizes...)}
}

func newDelete(f *modelFamily, key []byte) modelWrite {
	return modelWrite{family: f, kind: engine.BatchDelete, key: key}
}

func newDeleteRange(r modelRange) modelWrite {
	return modelWrite{family: r.family, kind: engine.BatchDeleteRange, key: r.lo, end: r.hi}
}

// newWrite returns a write of any kind. Unless it deletes a range, it writes key.
func (g *generator) newWrite(f *modelFamily, key []byte) modelWrite {
	switch g.rng.IntN(7) {
	case 0:
		return newDelete(f, key)
	case 1:
		return newDeleteRange(g.openBounds(f, 6))
	case 2, 3:
		return g.newMerge(f, key, 0, 8, 200)
	}
	return g.newPutOf(f, key, g.value())
}

// record commits the writes of the next call in the model.
func (g *generator) record(writes ...modelWrite) {
	for _, w := range writes {
		if !w.isRange() || !w.keyRange().empty() {
			g.noteCommitted(w)
			g.state.apply(w, false)
			g.staged, g.attempted = append(g.staged, w), append(g.attempted, w)
		}
	}
}

// write adds a write that is not in a batch.
func (g *generator) write(w modelWrite) {
	if !w.expiry.IsZero() {
		w.ttl = w.expiry.Sub(g.now)
	}
	g.record(w)
	g.add("ok", func(s *subject) string { return outcome("ok", s.write(w)) }, "%s", w)
}

func (g *generator) apply(writes []modelWrite) {
	g.record(writes...)
	g.add("ok", func(s *subject) string { return outcome("ok", s.apply(s.newBatch(writes))) }, "Apply(%s)", describeWrites(writes))
}

func (g *generator) put() { g.write(g.newPut(g.family())) }

func (g *generator) merge() {
	f := g.family()
	g.write(g.newMerge(f, g.key(f), 0, 1, 8, 8, 20, 20, 200, 5000))
}

// overwrite gives one key many versions or operands. It favors keys that already have a value.
func (g *generator) overwrite() {
	f, mergePercent := g.family(), pick(g.rng, 0, 90, 100)
	k := g.key(f)
	if live := g.state.live(modelRange{family: f}, g.now); len(live) > 0 && !g.oneIn(4) {
		k = pick(g.rng, live...).key
	}
	writes := make([]modelWrite, 10+g.rng.IntN(60))
	for i := range writes {
		if g.rng.IntN(100) < mergePercent {
			writes[i] = g.newMerge(f, k, 8, 150)
		} else {
			writes[i] = g.newPutOf(f, k, g.value(8, 150))
		}
	}
	g.apply(writes)
}

func (g *generator) delete() {
	f := g.family()
	g.write(newDelete(f, g.key(f)))
}

func (g *generator) deleteRange() {
	w := newDeleteRange(g.openBounds(g.family(), 10))
	if w.key == nil || w.end == nil || w.keyRange().empty() || !g.oneIn(20) {
		g.write(w)
		return
	}
	w.key, w.end = w.end, w.key
	g.add(engine.ErrInvalidArgument.Error(), func(s *subject) string { return outcome("ok", s.write(w)) }, "%s", w)
}

// batch applies a random batch, which may span families.
func (g *generator) batch() {
	writes := make([]modelWrite, g.rng.IntN(9))
	for i := range writes {
		f := g.family()
		writes[i] = g.newWrite(f, g.key(f))
	}
	g.apply(writes)
}

// fill writes, merges or deletes a run of adjacent keys, so that tables have many blocks and scans
// meet long runs of tombstones.
func (g *generator) fill() {
	f, kind := g.family(), g.rng.IntN(4)
	var writes []modelWrite
	for _, k := range g.adjacentKeys(f, 200) {
		switch kind {
		case 0:
			writes = append(writes, newDelete(f, k))
		case 1:
			writes = append(writes, g.newMerge(f, k, 20, 90))
		default:
			writes = append(writes, g.newPutOf(f, k, g.value(8, 20, 90, 600)))
		}
	}
	g.apply(writes)
}

func (g *generator) compareAndSwap() {
	f := g.family()
	k := g.key(f)
	current, _ := g.state.get(f, k, g.now)
	old := pick(g.rng, current.value, current.value, nil, []byte{}, []byte("another value"))
	swapped := (old == nil) == (current.value == nil) && bytes.Equal(old, current.value)
	value := pick(g.rng, g.value(), g.value(0, 20), nil)
	ttl, expiry := g.ttl()
	if swapped && value == nil {
		g.record(newDelete(f, k))
	} else if swapped {
		g.record(modelWrite{family: f, kind: engine.BatchPut, key: k, value: value, expiry: expiry})
	}
	g.add(fmt.Sprint(swapped), func(s *subject) string {
		ok, err := s.keySpace(f).CompareAndSwap(k, old, value, s.writeOptions(ttl))
		return outcome(fmt.Sprint(ok), err)
	}, "CompareAndSwap(%s: %.20q, %s, %s)", f.name, k, describe(old), describe(value))
}

func (g *generator) ingest() {
	f := g.family()
	g.ingestTables(f, g.newTables(f))
}

// newTables returns up to three tables. Later tables override earlier ones.
func (g *generator) newTables(f *modelFamily) [][]modelWrite {
	tables := make([][]modelWrite, 1+g.rng.IntN(3))
	for i := range tables {
		if r := g.bounds(f); !r.empty() && g.oneIn(2) {
			tables[i] = append(tables[i], newDeleteRange(r))
		}
		for _, k := range g.adjacentKeys(f, 8) {
			if g.oneIn(4) {
				tables[i] = append(tables[i], newDelete(f, k))
			} else {
				tables[i] = append(tables[i], modelWrite{family: f, kind: engine.BatchPut, key: k, value: g.value()})
			}
		}
	}
	return tables
}

func (g *generator) ingestTables(f *modelFamily, tables [][]modelWrite) {
	g.record(slices.Concat(tables...)...)
	g.add("ok", func(s *subject) string { return outcome("ok", s.ingest(f, tables)) }, "Ingest(%v)", tables)
}

// maintenance is a call that must not change any result.
type maintenance struct {
	name   string
	family *modelFamily // nil if the call applies to the whole database
	syncs  bool         // it makes all earlier writes durable
	call   func() error
}

// mayRefuse reports whether the drop of the call's family explains err. now is the current state.
func (m maintenance) mayRefuse(err error, now moment) bool {
	return errors.Is(err, engine.ErrNoFamily) && m.family != nil && !slices.Contains(now.families, m.family)
}

func (g *generator) flush() { g.runMaintenance(maintenance{"Flush", nil, true, g.subject.db.Flush}) }

func (g *generator) maintain() { g.runMaintenance(g.newMaintenance()) }

func (g *generator) newMaintenance() maintenance {
	r, ctx := g.openBounds(g.family(), 4), context.Background()
	db, f, keys := g.subject.db, g.subject.family(r.family), g.subject.keySpace(r.family)
	switch n := g.rng.IntN(32); {
	case n < 2:
		return maintenance{"Sync", nil, true, db.Sync}
	case n < 3: // Verify does not sync a WAL that has failed
		return maintenance{"Verify", nil, !g.faulty(), func() error { return db.Verify(ctx) }}
	case n < 4:
		return maintenance{"VerifyFrom", nil, !g.faulty(), func() error {
			return db.VerifyFrom(ctx, engine.VerifyPosition{}, func(engine.VerifyPosition) {})
		}}
	case n < 8:
		return maintenance{"WaitIdle", nil, false, func() error { return db.WaitIdle(ctx) }}
	case n < 9:
		return maintenance{"Compact all families", nil, true, func() error { return db.Compact(nil, nil) }}
	case n < 12:
		return maintenance{"Purge " + r.family.name, r.family, false, f.Purge}
	case n < 17:
		return maintenance{fmt.Sprintf("Compact(%s)", r), r.family, !r.empty(), func() error { return keys.Compact(r.lo, r.hi) }}
	case n < 20:
		return maintenance{fmt.Sprintf("CompactContext(%s)", r), r.family, !r.empty(), func() error { return keys.CompactContext(ctx, r.lo, r.hi) }}
	case n < 21:
		return maintenance{"Metrics", nil, false, func() error {
			_ = db.Metrics().String()
			return nil
		}}
	}
	return maintenance{"Flush", nil, true, db.Flush}
}

// runMaintenance makes the call, unless the configuration skips it.
func (g *generator) runMaintenance(m maintenance) {
	if g.rng.Float64() < g.subject.config.skipMaintenance {
		return
	}
	g.call(m.name, m.call)
	if m.syncs {
		g.durable = g.current
	}
}
