package engine_test

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
)

// This file is the model from which a history takes its results; see history_test.go.

// modelFamily is a column family. A family that is created again is a new modelFamily.
type modelFamily struct {
	name       string
	comparator *engine.Comparator    // nil for the bytewise order
	operator   *engine.MergeOperator // may be nil
	keys       [][]byte              // the keys that the history uses, in the family's order
}

func (f *modelFamily) compare(a, b []byte) int {
	if f.comparator == nil {
		return bytes.Compare(a, b)
	}
	return cmp.Or(f.comparator.Compare(a, b), bytes.Compare(a, b))
}

// merge returns the result of applying one operand to value, which is nil for an absent key.
func (f *modelFamily) merge(key, value, operand []byte) []byte {
	out, err := f.operator.Merge(key, value, [][]byte{operand})
	if err != nil {
		panic(err)
	}
	return append([]byte{}, out...)
}

// modelRange is the keys of a family in [lo, hi) that begin with prefix. A nil bound is open.
type modelRange struct {
	family         *modelFamily
	lo, hi, prefix []byte
}

func (r modelRange) contains(key []byte) bool {
	return bytes.HasPrefix(key, r.prefix) &&
		(r.lo == nil || r.family.compare(key, r.lo) >= 0) && (r.hi == nil || r.family.compare(key, r.hi) < 0)
}

// empty reports whether the bounds leave no room for a key.
func (r modelRange) empty() bool {
	return r.hi != nil && (r.lo != nil || r.family.comparator == nil) && r.family.compare(r.lo, r.hi) >= 0
}

func (r modelRange) String() string {
	bound := func(key []byte) string {
		if key == nil {
			return "nil"
		}
		return fmt.Sprintf("%.20q", key)
	}
	if r.prefix != nil {
		return fmt.Sprintf("%s: prefix %s", r.family.name, bound(r.prefix))
	}
	return fmt.Sprintf("%s: %s, %s", r.family.name, bound(r.lo), bound(r.hi))
}

// modelValue is the value of one key.
type modelValue struct {
	value  []byte
	expiry time.Time // that of the last put, or zero
	// operandsOnly is the value once the last put has expired. It is nil if no merge has followed
	// it.
	operandsOnly []byte
	uncommitted  bool // the last put belongs to an open transaction
}

// reportedExpiry returns the result of Expiry.
func (v modelValue) reportedExpiry() time.Time {
	if v.operandsOnly != nil {
		return time.Time{}
	}
	return v.expiry
}

// modelEntry is a key with a value that has not expired.
type modelEntry struct {
	key []byte
	modelValue
}

func (e modelEntry) describe(keysOnly bool) string {
	if keysOnly {
		return describeEntry(e.key, nil, len(e.value), e.reportedExpiry())
	}
	return describeEntry(e.key, e.value, len(e.value), e.reportedExpiry())
}

// describeEntries returns the result of a scan.
func describeEntries(entries []modelEntry) string {
	var b strings.Builder
	for _, e := range entries {
		b.WriteString(e.describe(false))
	}
	return b.String()
}

// modelState is the contents of a database. It includes expired values.
type modelState map[modelKey]modelValue

type modelKey struct {
	family *modelFamily
	key    string
}

func (s modelState) get(f *modelFamily, key []byte, now time.Time) (modelValue, bool) {
	v, ok := s[modelKey{f, string(key)}]
	if !v.expiry.IsZero() && !now.Before(v.expiry) {
		return modelValue{value: v.operandsOnly}, v.operandsOnly != nil
	}
	return v, ok
}

// live returns the entries in r that have not expired, in the family's order.
func (s modelState) live(r modelRange, now time.Time) (entries []modelEntry) {
	for _, key := range r.family.keys {
		if !r.contains(key) {
			continue
		}
		if v, ok := s.get(r.family, key, now); ok {
			entries = append(entries, modelEntry{key, v})
		}
	}
	return entries
}

func (s modelState) apply(w modelWrite, uncommitted bool) {
	k := modelKey{w.family, string(w.key)}
	switch w.kind {
	case engine.BatchPut:
		s[k] = modelValue{value: w.value, expiry: w.expiry, uncommitted: uncommitted}
	case engine.BatchDelete:
		delete(s, k)
	case engine.BatchDeleteRange:
		maps.DeleteFunc(s, func(k modelKey, _ modelValue) bool { return k.family == w.family && w.affects([]byte(k.key)) })
	case engine.BatchMerge:
		v := s[k]
		v.value, v.operandsOnly = w.family.merge(w.key, v.value, w.value), w.family.merge(w.key, v.operandsOnly, w.value)
		s[k] = v
	}
}

// moment is the model's state after one change of a history.
type moment struct {
	families []*modelFamily // in the order of their creation
	state    modelState
	writes   []modelWrite // those of the change
	// inDoubt means that the change has returned an error. Only a crash or a reader in another
	// process may show it, and only until a later write has succeeded.
	inDoubt bool
}

func (m moment) contents(now time.Time) (c dbContents) {
	for _, f := range m.families {
		c = append(c, familyContents{f.name, m.state.live(modelRange{family: f}, now)})
	}
	return c
}

func (m moment) hasFamilies(families []*modelFamily) bool {
	return !slices.ContainsFunc(families, func(f *modelFamily) bool { return !slices.Contains(m.families, f) })
}

// with returns m after further writes.
func (m moment) with(writes []modelWrite) moment {
	m.state = maps.Clone(m.state)
	for _, w := range writes {
		m.state.apply(w, false)
	}
	return m
}

// dbContents is the result of a scan of all families.
type dbContents []familyContents

type familyContents struct {
	name    string
	entries []modelEntry
}

func (c dbContents) names() (names []string) {
	for _, f := range c {
		names = append(names, f.name)
	}
	return names
}

// diff describes the first difference between c and want, or returns "" if they are equal.
func (c dbContents) diff(want dbContents) string {
	if !slices.Equal(c.names(), want.names()) {
		return fmt.Sprintf("the families are %q, want %q", c.names(), want.names())
	}
	for i, f := range c {
		a, b := f.entries, want[i].entries
		for len(a) > 0 && len(b) > 0 && bytes.Equal(a[0].key, b[0].key) && bytes.Equal(a[0].value, b[0].value) &&
			a[0].reportedExpiry().Equal(b[0].reportedExpiry()) {
			a, b = a[1:], b[1:]
		}
		if len(a)+len(b) > 0 {
			next := func(entries []modelEntry) string {
				return cmp.Or(strings.TrimSpace(describeEntries(entries[:min(1, len(entries))])), "no more keys")
			}
			return fmt.Sprintf("family %s has %s, want %s", f.name, next(a), next(b))
		}
	}
	return ""
}

// findMoment returns the last of the moments that has the given contents.
func findMoment(got dbContents, moments []moment, now time.Time) (moment, error) {
	var diffs []string
	for _, m := range slices.Backward(moments) {
		diff := got.diff(m.contents(now))
		if diff == "" {
			return m, nil
		}
		diffs = append(diffs, diff)
	}
	return moment{}, fmt.Errorf("the contents match none of the %d possible states; from the newest on:\n%s",
		len(moments), strings.Join(slices.Compact(diffs), "\n"))
}

// modelWrite is one write, alone or in a batch, a transaction or a table.
type modelWrite struct {
	family     *modelFamily
	kind       engine.BatchOpKind
	key, value []byte
	end        []byte        // of a range, which starts at key
	expiry     time.Time     // zero if the value does not expire
	ttl        time.Duration // if not zero, the write passes this instead of expiry
}

func (w modelWrite) keyRange() modelRange { return modelRange{family: w.family, lo: w.key, hi: w.end} }

func (w modelWrite) isRange() bool { return w.kind == engine.BatchDeleteRange }

// isOpenRange reports whether the engine has to choose a bound for the write.
func (w modelWrite) isOpenRange() bool {
	return w.isRange() && (w.end == nil || (w.key == nil && w.family.comparator != nil))
}

func (w modelWrite) affects(key []byte) bool {
	if w.isRange() {
		return w.keyRange().contains(key)
	}
	return bytes.Equal(w.key, key)
}

func (w modelWrite) String() string {
	if w.isRange() {
		return fmt.Sprintf("delete range(%s)", w.keyRange())
	}
	return fmt.Sprintf("%s(%s: %.20q, %d bytes, %s)", w.kind, w.family.name, w.key, len(w.value), describeExpiry(w.expiry))
}

// describeWrites lists the first few writes.
func describeWrites(writes []modelWrite) string {
	return fmt.Sprint(len(writes), " writes ", writes[:min(len(writes), 10)])
}

// search returns the index of the first entry whose key is at least key.
func (f *modelFamily) search(entries []modelEntry, key []byte) int {
	i, _ := slices.BinarySearchFunc(entries, key, func(e modelEntry, key []byte) int { return f.compare(e.key, key) })
	return i
}
