package engine_test

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/stretchr/testify/require"
)

// scanFamily returns the pairs of f in the format of expect.txt. It checks that a backward scan
// and point reads agree with them.
func scanFamily(t *testing.T, f *engine.Family) string {
	t.Helper()
	var lines []string
	for key, value := range f.All(nil) {
		got, err := f.Get(key)
		require.True(t, err == nil && bytes.Equal(got, value), "%s: get %q: %v", f.Name(), key, err)
		lines = append(lines, fmt.Sprintf("%x %x\n", key, value))
	}
	it := f.NewIterator(nil)
	for _, line := range slices.Backward(lines) {
		require.True(t, it.Prev() && line == fmt.Sprintf("%x %x\n", it.Key(), it.Value()), "%s: backward at %q", f.Name(), it.Key())
	}
	require.False(t, it.Prev())
	require.NoError(t, it.Close())
	return strings.Join(lines, "")
}

// familyModel is the expected content of a column family.
type familyModel map[string]string

func parseFamilyModel(t *testing.T, scan string) familyModel {
	m := familyModel{}
	for line := range strings.Lines(scan) {
		k, v, _ := strings.Cut(strings.TrimSuffix(line, "\n"), " ")
		key, err1 := hex.DecodeString(k)
		value, err2 := hex.DecodeString(v)
		require.NoError(t, errors.Join(err1, err2))
		m[string(key)] = string(value)
	}
	return m
}

// roundTrip is a database that Cambium and RocksDB's ldb take turns with.
type roundTrip struct {
	t        *testing.T
	dir      string
	reverse  bool
	merge    func(value string, exists bool, operand string) string // nil without an operator
	families map[string]familyModel
	rng      *rand.Rand
}

func appendModel(value string, exists bool, operand string) string {
	if !exists {
		return operand
	}
	return value + "," + operand
}

func addModel(value string, _ bool, operand string) string {
	sum := binary.LittleEndian.Uint64([]byte(operand))
	if len(value) == 8 {
		sum += binary.LittleEndian.Uint64([]byte(value))
	}
	return string(binary.LittleEndian.AppendUint64(nil, sum))
}

// scan formats a family of the model like expect.txt.
func (r *roundTrip) scan(family string) string {
	var b strings.Builder
	keys := slices.Sorted(maps.Keys(r.families[family]))
	if r.reverse {
		slices.Reverse(keys)
	}
	for _, key := range keys {
		fmt.Fprintf(&b, "%x %x\n", key, r.families[family][key])
	}
	return b.String()
}

// requireCambiumReads checks the database with a read-only open that has no options.
func (r *roundTrip) requireCambiumReads(when string) {
	t := r.t
	db, err := engine.OpenReadOnly(r.dir, nil)
	require.NoError(t, err, when)
	defer db.Close()
	require.ElementsMatch(t, slices.Collect(maps.Keys(r.families)), db.Families(), when)
	for name := range r.families {
		f, err := db.Family(name)
		require.NoError(t, err)
		require.True(t, r.scan(name) == scanFamily(t, f), "Cambium reads family %q wrongly %s", name, when)
	}
	require.NoError(t, engine.Check(r.dir), when)
}

func (r *roundTrip) requireRocksDBReads(when string) {
	for name := range r.families {
		var b strings.Builder
		for _, e := range testenv.LDBScan(r.t, r.dir, "--column_family="+name) {
			fmt.Fprintf(&b, "%x %x\n", e.Key, e.Columns[""])
		}
		require.True(r.t, r.scan(name) == b.String(), "RocksDB reads family %q wrongly %s", name, when)
	}
}

// write applies random batches that span the families. The last ones stay in the WAL, unless
// compact is true.
func (r *roundTrip) write(compact bool) {
	t := r.t
	db := open(t, r.dir, &engine.Options{Sync: engine.SyncNone})
	for round := range 6 {
		b := db.NewBatch()
		for _, name := range db.Families() {
			f, err := db.Family(name)
			require.NoError(t, err)
			r.addWrites(b.In(f), r.families[name])
		}
		require.NoError(t, db.Apply(b, nil))
		if round == 1 || round == 3 {
			require.NoError(t, db.Flush())
		}
	}
	if compact {
		compactAndWait(t, db)
	}
	require.NoError(t, db.Close())
}

func (r *roundTrip) addWrites(b *engine.Batch, m familyModel) {
	keys := slices.Sorted(maps.Keys(m))
	for i := range 60 {
		key := fmt.Sprintf("ours%02d", r.rng.IntN(30))
		if i%2 == 0 && len(keys) > 0 {
			key = pick(r.rng, keys...)
		}
		value := fmt.Sprintf("%08d", r.rng.IntN(1000))
		old, exists := m[key]
		switch {
		case i == 30:
			lo, hi := key, key+"5"
			maps.DeleteFunc(m, func(k, _ string) bool { return lo < k && k < hi })
			if r.reverse {
				lo, hi = hi, lo
			}
			b.DeleteRange([]byte(lo), []byte(hi))
			delete(m, lo)
		case i%7 == 0:
			b.Delete([]byte(key))
			delete(m, key)
		case i%3 > 0 && r.merge != nil:
			b.Merge([]byte(key), []byte(value))
			m[key] = r.merge(old, exists, value)
		default:
			if i%20 == 3 {
				value = strings.Repeat(value, 1000) // for a blob file
			}
			b.Put([]byte(key), []byte(value))
			m[key] = value
		}
	}
}

// run lets both engines write and compact, and checks after each step that both read the model.
func (r *roundTrip) run() {
	for _, compact := range []bool{false, true} {
		r.write(compact)
		when := fmt.Sprintf("after Cambium's writes (compacted: %v)", compact)
		r.requireCambiumReads(when)
		r.requireRocksDBReads(when)
		for _, name := range slices.Sorted(maps.Keys(r.families))[:min(2, len(r.families))] {
			value := fmt.Sprintf("%8v", compact)
			run(r.t, "ldb", "--db="+r.dir, "--column_family="+name, "put", "theirs", value)
			r.families[name]["theirs"] = value
			if !compact {
				run(r.t, "ldb", "--db="+r.dir, "--column_family="+name, "compact")
			}
		}
		r.requireCambiumReads("after RocksDB's writes")
	}
}

// TestRocksDBRoundTrip alternates between Cambium and RocksDB 11.8 on RocksDB's databases with
// column families, merge operators, a prefix extractor or the reverse comparator.
func TestRocksDBRoundTrip(t *testing.T) {
	testenv.UseCurrentRocksDB(t)
	for name, r := range map[string]roundTrip{
		"families": {}, "prefix": {}, "reverse": {reverse: true},
		"merge-uint64add": {merge: addModel}, "merge-stringappend": {merge: appendModel},
		"like-flink": {merge: appendModel}, "like-ceph": {merge: addModel},
		"like-kafka-timestamped": {}, "like-kvrocks": {}, "like-solana": {}, "like-tikv": {},
	} {
		for _, archive := range testenv.RocksDBArchives(t, "11.8/"+name+"*") {
			name := strings.TrimSuffix(filepath.Base(archive), ".tar.zst")
			t.Run(name, func(t *testing.T) {
				if strings.HasSuffix(name, "-v6") || (strings.HasPrefix(name, "like-") && name != "like-flink") {
					testenv.Acceptance(t)
				}
				root := testenv.Unpack(t, archive)
				r.t, r.dir, r.rng, r.families = t, root+"/db", rand.New(rand.NewPCG(1, 0)), map[string]familyModel{}
				for family, scan := range testenv.ExpectedScans(t, root) {
					r.families[family] = parseFamilyModel(t, scan)
				}
				r.requireCambiumReads("at first")
				r.run()
			})
		}
	}
}

// TestRocksDBOpensOurFamilies does the same with databases that Cambium has created, and with their
// checkpoints. Each engine also creates and drops a family.
func TestRocksDBOpensOurFamilies(t *testing.T) { testenv.EachRocksDB(t, testRocksDBOpensOurFamilies) }

func testRocksDBOpensOurFamilies(t *testing.T) {
	for _, r := range []roundTrip{{merge: appendModel}, {merge: addModel, reverse: true}} {
		fo := engine.FamilyOptions{MergeOperator: engine.StringAppend(","), PrefixExtractor: engine.CappedPrefix(5)}
		if r.reverse {
			fo = engine.FamilyOptions{MergeOperator: engine.Uint64Add(), Comparator: engine.ReverseBytewise(), Compaction: engine.Tiered}
		}
		const odd = "a b:c#d"
		r.t, r.dir, r.rng = t, t.TempDir(), rand.New(rand.NewPCG(1, 0))
		r.families = map[string]familyModel{"default": {}, "dropped": {}, odd: {}}
		db := open(t, r.dir, &engine.Options{MergeOperator: fo.MergeOperator, Comparator: fo.Comparator, PrefixExtractor: fo.PrefixExtractor,
			Families: map[string]engine.FamilyOptions{"dropped": fo, odd: fo}})
		require.NoError(t, db.Close())
		r.write(false)
		db = open(t, r.dir, nil)
		require.NoError(t, errors.Join(db.DropFamily("dropped"), db.Close()))
		delete(r.families, "dropped")
		r.run()

		db = open(t, r.dir, nil)
		r.dir = t.TempDir()
		require.NoError(t, errors.Join(db.Checkpoint(r.dir), db.Close()))
		r.requireRocksDBReads("in a checkpoint")
		run(t, "ldb", "--db="+r.dir, "create_column_family", "theirs")
		run(t, "ldb", "--db="+r.dir, "drop_column_family", odd)
		delete(r.families, odd)
		r.families["theirs"] = familyModel{}
		r.requireCambiumReads("after RocksDB has changed the families")
	}
}

// TestRocksDBUsesOurPrefixFilters makes ldb look up keys by their prefix alone. It must find the
// keys that exist. The data block is then damaged, which shows which lookups the filter rules out.
func TestRocksDBUsesOurPrefixFilters(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		for _, p := range []engine.PrefixExtractor{engine.FixedPrefix(4), engine.CappedPrefix(4)} {
			dir := t.TempDir()
			db := open(t, dir, &engine.Options{PrefixExtractor: p})
			put(t, db, "0000:a=1 0002:a=1 0002:b=2 0004:a=1")
			require.NoError(t, errors.Join(db.Flush(), db.Close()))
			editOnlyFile(t, dir+"/OPTIONS-*", func(_ string, b []byte) []byte { return append(b, "  whole_key_filtering=false\n"...) })
			get := func(key string) string {
				out, _ := exec.Command("ldb", "--db="+dir, "get", key).CombinedOutput()
				return string(out)
			}
			require.Equal(t, "2\n", get("0002:b"))
			editOnlyFile(t, dir+"/*.sst", func(_ string, b []byte) []byte {
				b[0] ^= 1
				return b
			})
			require.Contains(t, get("0002:absent"), "Corruption", "the prefix exists")
			require.Regexp(t, "NotFound|not found", get("0003:a"))
		}
	})
}
