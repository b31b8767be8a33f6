package engine_test

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/engine"
)

// This file generates the column families of a history; see history_test.go.

// scrambledOrder has nothing in common with the bytewise order. Many keys compare as equal, and the
// empty key lies in the middle.
var scrambledOrder = &engine.Comparator{Name: "test.Scrambled", DistinctKeys: true, Compare: func(a, b []byte) int {
	rank := func(key []byte) byte {
		if len(key) == 0 {
			return 128
		}
		return byte(len(key))*37 + key[len(key)-1]*101
	}
	return cmp.Compare(rank(a), rank(b))
}}

// checksumChain is not associative. Its result depends on the key, on the value and on each operand
// in order, and distinguishes an absent key from an empty value. It rejects invalidOperand.
var checksumChain = &engine.MergeOperator{Name: "test.ChecksumChain",
	Merge: func(key, value []byte, operands [][]byte) ([]byte, error) {
		for _, operand := range operands {
			if string(operand) == invalidOperand {
				return nil, errInvalidOperand
			}
			sum := crc32.ChecksumIEEE(key)
			if value != nil {
				sum = crc32.Update(sum+1, crc32.IEEETable, value)
			}
			value = append(binary.LittleEndian.AppendUint32(nil, sum), operand...)
		}
		return value, nil
	}}

const invalidOperand = "invalid operand"

var errInvalidOperand = errors.New("the operand is invalid")

// lastLongest keeps the newest of the longest arguments. Its result aliases that argument.
var lastLongest = &engine.MergeOperator{Name: "test.LastLongest", Associative: true,
	Merge: func(_, value []byte, operands [][]byte) ([]byte, error) {
		for _, operand := range operands {
			if len(operand) >= len(value) {
				value = operand
			}
		}
		return value, nil
	}}

var counterOperator = engine.Uint64Add()

// builtIn reports whether the database can restore the family's comparator and operator by itself.
func (f *modelFamily) builtIn() bool {
	return f.comparator != scrambledOrder && f.operator != checksumChain && f.operator != lastLongest
}

func (g *generator) newFamily(name string, comparator *engine.Comparator) *modelFamily {
	f := &modelFamily{name: name, comparator: comparator,
		operator: pick(g.rng, nil, counterOperator, engine.StringAppend(pick(g.rng, ",", "", "; \n")), checksumChain, checksumChain, lastLongest)}
	f.keys = slices.SortedFunc(slices.Values(g.keys), f.compare)
	g.families = append(g.families, f)
	return f
}

func (g *generator) comparator() *engine.Comparator {
	return pick(g.rng, nil, engine.ReverseBytewise(), scrambledOrder)
}

func (g *generator) family() *modelFamily { return pick(g.rng, g.families...) }

// changeFamily creates a family, or drops it if it exists.
func (g *generator) changeFamily() {
	name := pick(g.rng, "one", "two", `"odd" [name] #3`)
	if i := slices.IndexFunc(g.families, func(f *modelFamily) bool { return f.name == name }); i >= 0 {
		g.dropFamily(g.families[i])
		if g.oneIn(2) {
			return
		}
	}
	f := g.newFamily(name, g.comparator())
	g.add("ok", func(s *subject) string {
		s.families = append(s.families, f)
		opts := s.familyOptions(f)
		_, err := s.db.CreateFamily(name, &opts)
		return outcome("ok", err)
	}, "CreateFamily(%s)", f.describe())
}

func (f *modelFamily) describe() string {
	return fmt.Sprintf("%s, comparator %q, operator %q", f.name,
		cmp.Or(f.comparator, &engine.Comparator{}).Name, cmp.Or(f.operator, &engine.MergeOperator{}).Name)
}

// dropFamily drops f, and then uses a batch, a snapshot and the transactions from before the drop.
// Open iterators must keep working.
func (g *generator) dropFamily(f *modelFamily) {
	isDropped := func(other *modelFamily) bool { return other == f }
	g.families = slices.DeleteFunc(g.families, isDropped)
	maps.DeleteFunc(g.state, func(k modelKey, _ modelValue) bool { return k.family == f })
	writes := []modelWrite{g.newPut(g.families[0]), g.newPut(f)}
	g.add("ok", func(s *subject) string {
		handle, b, snapshot := s.family(f), s.newBatch(writes), s.db.NewSnapshot()
		defer snapshot.Close()
		if err := s.db.DropFamily(f.name); err != nil {
			return outcome("", err)
		}
		s.families = slices.DeleteFunc(s.families, isDropped)
		_, snapshotErr := snapshot.In(handle).Get(nil)
		_, getErr := handle.Get(nil)
		for i, err := range []error{s.db.Apply(b, nil), snapshotErr, getErr, handle.Put(nil, nil, nil)} {
			if !errors.Is(err, engine.ErrNoFamily) {
				return fmt.Sprintf("use %d of the dropped family returned %v", i, err)
			}
		}
		return "ok"
	}, "DropFamily(%s)", f.name)
	g.commitUsersOf(f)
}

// failMerge writes an operand that the operator rejects. Reads of the key must fail, also after
// maintenance, until the key is overwritten.
func (g *generator) failMerge() {
	f := g.family()
	if f.operator != checksumChain {
		return
	}
	k := g.key(f)
	for _, operand := range []string{"before", invalidOperand, "after"} {
		w := modelWrite{family: f, kind: engine.BatchMerge, key: k, value: []byte(operand)}
		g.add("ok", func(s *subject) string { return outcome("ok", s.write(w)) }, "%s", w)
		g.maintain()
	}
	g.add("true true true", func(s *subject) string {
		_, err := s.family(f).Get(k)
		forward, backward := s.family(f).NewIterator(nil), s.family(f).NewIterator(nil)
		forward.SeekGE(k)
		for backward.Prev() {
		}
		return fmt.Sprint(errors.Is(err, errInvalidOperand), errors.Is(forward.Close(), errInvalidOperand), errors.Is(backward.Close(), errInvalidOperand))
	}, "read %s: %.20q", f.name, k)
	g.write(pick(g.rng, newDelete(f, k), g.newPutOf(f, k, g.value())))
}

// describeFamilies returns the result that describeFamilies must have.
func (g *generator) describeFamilies() string {
	var b strings.Builder
	for _, f := range g.families {
		fmt.Fprintf(&b, "family %s\n%s", f.name, describeEntries(g.state.live(modelRange{family: f}, g.now)))
	}
	return b.String()
}
