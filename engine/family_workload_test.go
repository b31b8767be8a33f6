package engine_test

import (
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/engine"
)

// This file has the workload with which the crash, fault, repair and backup tests cover column
// families, merges and transactions. Their model is one keyValues for the whole database. A key of
// the default family stands for itself. Any other family has an empty entry at its familyPrefix,
// and that prefix before each of its keys.

func familyPrefix(name string) string { return "@" + name + "@" }

// splitModelKey returns the column family and the key that a key of the model stands for.
func splitModelKey(k string) (family, key string) {
	if rest, ok := strings.CutPrefix(k, "@"); ok {
		family, key, _ = strings.Cut(rest, "@")
		return family, key
	}
	return engine.DefaultFamily, k
}

// familiesIn returns the sorted names of the families in kv, apart from the default one.
func familiesIn(kv keyValues) (names []string) {
	for k := range kv {
		if family, key := splitModelKey(k); family != engine.DefaultFamily && key == "" {
			names = append(names, family)
		}
	}
	slices.Sort(names)
	return names
}

// keysOfFamily returns the contents of one family in kv.
func keysOfFamily(kv keyValues, name string) keyValues {
	out := keyValues{}
	for k, v := range kv {
		if family, key := splitModelKey(k); family == name && k != familyPrefix(name) {
			out[key] = v
		}
	}
	return out
}

// scanInto adds the entries of it to kv, with a prefix before each key. It closes the iterator.
func scanInto(kv keyValues, prefix string, it *engine.Iterator) error {
	defer it.Close()
	for ok := it.First(); ok; ok = it.Next() {
		kv[prefix+string(it.Key())] = string(it.Value())
	}
	return it.Err()
}

// scanContents returns the contents of all families of db, or the error that ended the scan.
func scanContents(db *engine.DB) (keyValues, error) {
	got := keyValues{}
	err := scanInto(got, "", db.NewIterator(nil))
	for _, name := range db.Families()[1:] {
		got[familyPrefix(name)] = ""
		if err == nil {
			err = scanInto(got, familyPrefix(name), existingFamily(db, name).NewIterator(nil))
		}
	}
	return got, err
}

// workloadOptions returns the options of a family in the workload. Each family appends its operands
// with its own name as the delimiter, so that a value shows an operand that was lost, repeated or
// applied by another family's operator.
func workloadOptions(name string) *engine.FamilyOptions {
	o := &engine.FamilyOptions{MergeOperator: engine.StringAppend(name), MinBlobSize: 300}
	switch name {
	case "reverse":
		o.Comparator, o.Compaction = engine.ReverseBytewise(), engine.Tiered
	case "custom":
		o.Comparator = &engine.Comparator{Name: "test.LongestFirst", DistinctKeys: true, Compare: func(a, b []byte) int { return len(b) - len(a) }}
		o.MergeOperator = &engine.MergeOperator{Name: "test.Append", Merge: o.MergeOperator.Merge}
	default:
		o.PrefixExtractor = engine.FixedPrefix(1)
	}
	return o
}

// toggleFamily drops a family from kv if it exists, and otherwise creates it. It returns a function
// that does the same to a database. CreateFamily does not make earlier writes durable.
func toggleFamily(kv keyValues, name string) func(*engine.DB) error {
	prefix := familyPrefix(name)
	if _, exists := kv[prefix]; exists {
		maps.DeleteFunc(kv, func(k, _ string) bool { return strings.HasPrefix(k, prefix) })
		return func(db *engine.DB) error { return db.DropFamily(name) }
	}
	kv[prefix] = ""
	return func(db *engine.DB) error { return second(db.CreateFamily(name, workloadOptions(name))) }
}

// familyStep is one operation of a familyWrite.
type familyStep struct {
	inBatch func(*engine.Batch)
	inTx    func(*engine.Tx) error
}

// familyWrite is an atomic write to all column families.
type familyWrite struct {
	steps map[string][]familyStep // by family
	after keyValues
}

// writeToFamilies applies write number n to kv, and returns it. In each family, it merges an
// operand into a key that has only operands, and another into a key that is also set and deleted.
func writeToFamilies(kv keyValues, n int, value string) familyWrite {
	w := familyWrite{steps: map[string][]familyStep{}, after: kv}
	mark := fmt.Sprint(n)
	w.put(engine.DefaultFamily, "mark", mark)
	for i, name := range familiesIn(kv) {
		switch (n + i) % 7 {
		case 0, 3:
			w.put(name, "b", value)
		case 5:
			w.deleteB(name)
		}
		w.merge(name, "log", mark)
		w.merge(name, "b", mark)
		w.put(name, fmt.Sprint("k", n%11), value)
	}
	return w
}

func (w familyWrite) put(family, key, value string) {
	if family == engine.DefaultFamily {
		w.after[key] = value
	} else {
		w.after[familyPrefix(family)+key] = value
	}
	k, v := []byte(key), []byte(value)
	w.steps[family] = append(w.steps[family], familyStep{func(b *engine.Batch) { b.Put(k, v) }, func(tx *engine.Tx) error { return tx.Put(k, v) }})
}

func (w familyWrite) merge(family, key, operand string) {
	at := familyPrefix(family) + key
	if _, exists := w.after[at]; exists {
		w.after[at] += family
	}
	w.after[at] += operand
	k, v := []byte(key), []byte(operand)
	w.steps[family] = append(w.steps[family], familyStep{func(b *engine.Batch) { b.Merge(k, v) }, func(tx *engine.Tx) error { return tx.Merge(k, v) }})
}

// deleteB deletes a range that contains only the key "b".
func (w familyWrite) deleteB(family string) {
	delete(w.after, familyPrefix(family)+"b")
	lo, hi := []byte("b"), []byte("c")
	if family == "reverse" {
		hi = []byte("a")
	}
	w.steps[family] = append(w.steps[family],
		familyStep{func(b *engine.Batch) { b.DeleteRange(lo, hi) }, func(tx *engine.Tx) error { return tx.DeleteRange(lo, hi) }})
}

// apply commits the write as a batch.
func (w familyWrite) apply(db *engine.DB, sync engine.Sync) error {
	b := db.NewBatch()
	for _, name := range slices.Sorted(maps.Keys(w.steps)) {
		for _, step := range w.steps[name] {
			step.inBatch(b.In(existingFamily(db, name)))
		}
	}
	return db.Apply(b, &engine.WriteOptions{Sync: sync})
}

var errWrongTxRead = errors.New("the transaction has read wrong data")

// update commits the write as a transaction, which also checks its view of each family.
func (w familyWrite) update(db *engine.DB, sync engine.Sync) error {
	return db.Update(func(tx *engine.Tx) error {
		tx.SetSync(sync)
		for _, name := range slices.Sorted(maps.Keys(w.steps)) {
			in, got := tx.In(existingFamily(db, name)), keyValues{}
			for _, step := range w.steps[name] {
				if err := step.inTx(in); err != nil {
					return err
				}
			}
			if name == engine.DefaultFamily {
				continue
			}
			if err := scanInto(got, "", in.NewIterator(nil)); err != nil {
				return err
			}
			if d := difference(keysOfFamily(w.after, name), got); d != "" {
				return fmt.Errorf("%w in %s: %s", errWrongTxRead, name, d)
			}
		}
		return nil
	})
}

// inLostRange reports whether a key of the model lies in one of the ranges.
func inLostRange(ranges []engine.LostRange, k string) bool {
	family, key := splitModelKey(k)
	return slices.ContainsFunc(ranges, func(r engine.LostRange) bool {
		return (r.Family == "" || r.Family == family) && r.Contains([]byte(key))
	})
}
