package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/engine"
)

// This file generates the use of compaction filters in a history; see history_test.go.
//
// The filters keep every value, except during the operation filterKeys. No model could otherwise
// predict when a key disappears.

// filterRule is the rule of the compaction filters during filterKeys.
type filterRule struct {
	family string
	drops  map[string][]byte // the value to drop for each key, or nil for any value

	once        sync.Once
	onFirstDrop func() // runs inside the compaction
}

// compactionFilter returns the filter of a family, or nil if the history has none.
func (s *subject) compactionFilter(f *modelFamily) *engine.CompactionFilter {
	if !s.filters {
		return nil
	}
	return &engine.CompactionFilter{KeysOnly: s.filtersKeysOnly, Drop: func(key, value []byte) bool {
		rule := s.filterRule.Load()
		if rule == nil || rule.family != f.name {
			return false
		}
		want, listed := rule.drops[string(key)]
		drop := listed && (want == nil || (value != nil && bytes.Equal(value, want)))
		if drop {
			rule.once.Do(rule.onFirstDrop)
		}
		return drop
	}}
}

// lateReader is a snapshot or a transaction that begins during a compaction.
type lateReader struct {
	viewReader
	end     func()
	entries []modelEntry // at the beginning
	err     error
}

func (r *lateReader) begin(db *engine.DB, f *engine.Family, isSnapshot bool) {
	if isSnapshot {
		snapshot := db.NewSnapshot()
		r.viewReader, r.end = snapshot.In(f), func() { snapshot.Close() }
	} else {
		tx := db.Begin()
		r.viewReader, r.end = tx.In(f), tx.Rollback
	}
	r.entries, r.err = scanEntries(r.NewIterator(nil), false)
}

// check requires the reader to see what it has seen at its beginning, and ends it.
func (r *lateReader) check() error {
	if r.end == nil {
		return nil
	}
	defer r.end()
	entries, err := scanEntries(r.NewIterator(nil), true)
	if diff := (dbContents{{entries: entries}}).diff(dbContents{{entries: r.entries}}); diff != "" {
		return errors.Join(err, r.err, errors.New(diff))
	}
	return errors.Join(err, r.err)
}

// filterKeys compacts a range while the filter drops some keys. Those in the range must disappear
// unless a snapshot sees them, the others may, and nothing else may change. Later steps check the
// snapshots, transactions and iterators that are open.
func (g *generator) filterKeys() {
	s, r := g.subject, g.openBounds(g.family(), 2)
	if !s.filters || g.damaged || r.empty() {
		return
	}
	if g.oneIn(2) {
		g.overwriteReadKey(r.family)
	}
	g.settle()
	g.retryWithoutFaults(func() { g.call("WaitIdle", func() error { return s.db.WaitIdle(context.Background()) }) })
	late, lateIsSnapshot := new(lateReader), g.oneIn(4)
	rule, required := g.newFilterRule(r, lateIsSnapshot)
	handle := s.family(r.family)
	rule.onFirstDrop = func() { late.begin(s.db, handle, lateIsSnapshot) }
	g.log.printf("the filter drops %.20q during Compact(%s)", slices.Sorted(maps.Keys(rule.drops)), r)
	s.filterRule.Store(rule)
	err := handle.Compact(r.lo, r.hi)
	s.filterRule.Store(nil)
	for s.db.WaitIdle(context.Background()) != nil { // a compaction that has seen the rule may still run
	}
	g.must("a reader that began during the compaction", late.check())
	compacted := g.succeeded("Compact", err)
	for key := range rule.drops {
		has, err := handle.Has([]byte(key))
		g.must("Has", err)
		if has && compacted && required[key] {
			g.failf("Compact(%s) has not dropped %.20q", r, key)
		}
		if has {
			continue
		}
		delete(g.state, modelKey{r.family, key})
	}
	g.resetModel(moment{families: slices.Clone(g.families), state: maps.Clone(g.state)})
	g.checkContents()
	if slot := g.rng.IntN(numSlots); g.txs[slot] != nil && g.oneIn(2) {
		g.end(slot)
	}
	g.changeFaults()
}

// overwriteReadKey begins a transaction if a slot is free. The transaction reads a key, which is
// then written. The filter must not erase the evidence of that conflict.
func (g *generator) overwriteReadKey(f *modelFamily) {
	slot, live := slices.Index(g.txs[:], nil), g.state.live(modelRange{family: f}, g.now)
	if slot < 0 || len(live) == 0 {
		return
	}
	g.begin(slot)
	key := pick(g.rng, live...).key
	g.getIn(modelView{snapshot: -1, txSlot: slot, tx: g.txs[slot], state: g.txs[slot].state}, f, key)
	g.write(pick(g.rng, newDelete(f, key), modelWrite{family: f, kind: engine.BatchPut, key: key, value: g.value(20)}))
}

// newFilterRule chooses the keys to drop, and returns those that a compaction of r must drop.
func (g *generator) newFilterRule(r modelRange, opensSnapshot bool) (_ *filterRule, required map[string]bool) {
	f := r.family
	rule := &filterRule{family: f.name, drops: map[string][]byte{}}
	required = map[string]bool{}
	hasReaders := slices.ContainsFunc(g.txs[:], func(tx *modelTx) bool { return tx != nil }) ||
		slices.ContainsFunc(g.snapshots[:], func(s modelState) bool { return s != nil })
	oneIn := pick(g.rng, 1, 2, 8)
	for _, e := range g.state.live(modelRange{family: f}, g.now) {
		key := string(e.key)
		hasOperands := g.state[modelKey{f, key}].operandsOnly != nil
		// A drop between two operands would leave a value that the model does not know.
		mayKeepOperands := (hasReaders && !g.subject.filtersKeysOnly) || opensSnapshot || !r.contains(e.key) || g.faulty()
		if !g.oneIn(oneIn) || (hasOperands && mayKeepOperands) {
			continue
		}
		rule.drops[key] = nil
		if !hasOperands && !g.subject.filtersKeysOnly {
			rule.drops[key] = append([]byte{}, e.value...)
		}
		mayBeSeen := slices.ContainsFunc(g.snapshots[:], func(s modelState) bool {
			v, ok := s[modelKey{f, key}]
			return ok && fmt.Sprint(v) == fmt.Sprint(g.state[modelKey{f, key}])
		})
		required[key] = r.contains(e.key) && !opensSnapshot && !mayBeSeen
	}
	for _, key := range f.keys { // a transaction may still see the old value of a deleted key
		if _, isLive := g.state.get(f, key, g.now); !isLive && g.oneIn(oneIn) {
			rule.drops[string(key)] = nil
		}
	}
	return rule, required
}
