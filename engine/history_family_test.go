package engine_test

import (
	"cmp"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"maps"
	"slices"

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

// familyNames are the names of a history's families. The first one always exists.
var familyNames = []string{engine.DefaultFamily, "one", "two", `"odd" [name] #3`}

// defineFamily chooses the comparator and the operator of the next family with the given name.
func (g *generator) defineFamily(name string, comparator *engine.Comparator) {
	f := &modelFamily{name: name, comparator: comparator,
		operator: pick(g.rng, nil, nil, nil, counterOperator, engine.StringAppend(pick(g.rng, ",", "", "; \n")), checksumChain, checksumChain, lastLongest)}
	f.keys = slices.SortedFunc(slices.Values(g.keys), f.compare)
	g.definitions[slices.Index(familyNames, name)] = f
}

func (g *generator) comparator() *engine.Comparator {
	return pick(g.rng, nil, engine.ReverseBytewise(), scrambledOrder)
}

// family returns a family. In some histories, that is mostly the same one as before.
func (g *generator) family() *modelFamily {
	if g.oneIn(g.familyRun) || !slices.Contains(g.families, g.lastFamily) {
		g.lastFamily = pick(g.rng, g.families...)
	}
	return g.lastFamily
}

// changeFamily creates a family, or drops it if it exists.
func (g *generator) changeFamily() {
	name := pick(g.rng, familyNames[1:]...)
	if i := slices.IndexFunc(g.families, func(f *modelFamily) bool { return f.name == name }); i >= 0 {
		g.dropFamily(g.families[i])
		if !g.oneIn(3) {
			return
		}
	}
	if g.scope == exclusive && !g.faulty() { // otherwise an open could not tell which definition to pass
		g.defineFamily(name, g.comparator())
	}
	f := new(*g.definitions[slices.Index(familyNames, name)])
	g.families = append(g.families, f)
	g.add("ok", func(s *subject) string {
		opts := s.familyOptions(f, s.options)
		handle, err := s.db.CreateFamily(name, &opts)
		if err == nil && (handle.Comparator() == nil) != (f.comparator == nil) {
			return fmt.Sprint("the comparator is ", handle.Comparator())
		}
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
	g.hasDropped = true
	g.families = slices.DeleteFunc(g.families, func(other *modelFamily) bool { return other == f })
	maps.DeleteFunc(g.state, func(k modelKey, _ modelValue) bool { return k.family == f })
	writes := []modelWrite{g.newPut(g.families[0]), g.newPut(f)}
	handle, b, snapshot := g.subject.family(f), g.subject.newBatch(writes), g.subject.db.NewSnapshot()
	defer snapshot.Close()
	g.add("ok", func(s *subject) string {
		s.synced = true
		return outcome("ok", s.db.DropFamily(f.name))
	}, "DropFamily(%s)", f.name)
	for i, use := range []func() error{
		func() error { return g.subject.db.Apply(b, nil) },
		func() error { return second(snapshot.In(handle).Get(nil)) },
		func() error { return second(handle.Get(nil)) },
		func() error { return handle.Put(nil, nil, nil) },
	} {
		g.add(engine.ErrNoFamily.Error(), func(*subject) string { return outcome("ok", use()) }, "use %d of the dropped family", i)
	}
	g.commitUsersOf(f)
}

// failMerge writes an operand that the operator rejects. Reads of the key must fail, also after
// maintenance, until the key is overwritten. The model does not track the operand, so nothing
// may interrupt these steps or uncover it later.
func (g *generator) failMerge() {
	f := g.family()
	if f.operator != checksumChain || g.faulty() || g.damages {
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
	g.settle()
}
