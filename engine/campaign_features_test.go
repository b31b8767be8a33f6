package engine_test

import (
	"bytes"
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	featureHistories = flag.Int("feature-histories", 0, "number of histories in TestFeatureCampaign; the default depends on the test tier")
	firstFeatureSeed = flag.Int("first-feature-seed", 0, "seed of TestFeatureCampaign's first history")
)

// TestFeatureCampaign runs random combinations of column families, comparators, merge operators,
// TTLs, blob files, snapshots and ingests. It then damages and repairs the database, or backs it up
// and restores it. No key may change without an error or a reported range.
func TestFeatureCampaign(t *testing.T) {
	t.Parallel()
	for i := range cmp.Or(*featureHistories, testenv.Size(40, 150, 1000, 20_000)) {
		seed := *firstFeatureSeed + i
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			t.Parallel()
			t.Cleanup(func() {
				if t.Failed() {
					t.Logf("to reproduce: go test ./engine -run 'TestFeatureCampaign$' -first-feature-seed %d -feature-histories 1", seed)
				}
			})
			h := runFeatureHistory(t, seed)
			if seed%5 == 0 {
				h.backUpAndRestore()
			} else {
				h.damageAndRepair()
			}
		})
	}
}

// TestFeatureCampaignWithRocksDB is like TestFeatureCampaign, but ends with writes by RocksDB.
func TestFeatureCampaignWithRocksDB(t *testing.T) {
	testenv.EachRocksDB(t, func(t *testing.T) {
		for seed := range testenv.Seeds(t, testenv.Size(5, 15, 60, 1000)) {
			runFeatureHistory(t, seed).visitByRocksDB()
		}
	})
}

// caseInsensitive makes keys with different bytes equal. Like many real comparators, it panics
// unless both keys have the expected length.
var caseInsensitive = &engine.Comparator{Name: "test.CaseInsensitive", Compare: func(a, b []byte) int {
	_, _ = a[2], b[2]
	return bytes.Compare(bytes.ToLower(a), bytes.ToLower(b))
}}

// featureFamily is the model of a column family. Each value and each operand starts with a token
// that no other write has.
type featureFamily struct {
	name      string
	opts      engine.FamilyOptions
	delimiter string
	hasTTLs   bool
	keys      map[string]*featureKey // by key in lower case
}

// featureKey is the model of a key.
type featureKey struct {
	spelling string
	base     []string // empty if the operands apply to an absent key
	expires  time.Time
	operands []string
}

// contents returns the pairs that a scan must find.
func (f *featureFamily) contents(now time.Time) keyValues {
	kv := keyValues{}
	for _, k := range f.keys {
		parts := k.operands
		if k.expires.IsZero() || now.Before(k.expires) {
			parts = slices.Concat(k.base, parts)
		}
		if len(parts) > 0 {
			kv[k.spelling] = strings.Join(parts, f.delimiter)
		}
	}
	return kv
}

// featureHistory is one run of the campaign.
type featureHistory struct {
	t        *testing.T
	name     string
	rng      *rand.Rand
	files    *vfs.Mem
	clock    *testClock
	families []*featureFamily
	db       *engine.DB
	closers  []func() error // of snapshots and iterators
	writes   int
	killed   bool // the history has ended without a Close
}

// runFeatureHistory returns a history whose database has been closed or killed.
func runFeatureHistory(t *testing.T, seed int) *featureHistory {
	h := &featureHistory{t: t, name: fmt.Sprint("seed ", seed), rng: rand.New(rand.NewPCG(uint64(seed), 59)), files: vfs.NewMem(),
		clock: &testClock{now: time.UnixMilli(1_700_000_000_000)}}
	for _, name := range []string{engine.DefaultFamily, "one", "two"}[:1+h.rng.IntN(3)] {
		h.families = append(h.families, h.newFamily(name))
	}
	h.db = h.open(h.files, "db")
	for range 20 + h.rng.IntN(150) {
		h.step(pick(h.rng, h.families...))
	}
	h.requireContents(h.db, nil)
	h.stop()
	return h
}

func (h *featureHistory) newFamily(name string) *featureFamily {
	f := &featureFamily{name: name, delimiter: pick(h.rng, ",", ";", "\n", ""), keys: map[string]*featureKey{}}
	builtIn := engine.StringAppend(f.delimiter)
	f.opts = engine.FamilyOptions{
		Compaction: pick(h.rng, engine.Leveled, engine.Tiered), Compression: engine.NoCompression, MinBlobSize: 1000,
		Comparator:    pick(h.rng, nil, nil, nil, engine.ReverseBytewise(), caseInsensitive),
		MergeOperator: pick(h.rng, nil, builtIn, builtIn, &engine.MergeOperator{Name: "test.Append", Merge: builtIn.Merge}),
	}
	f.hasTTLs = h.rng.IntN(2) == 0
	return f
}

func (h *featureHistory) options(fsys vfs.FS) *engine.Options {
	o, first := small(fsys), h.families[0].opts
	o.Sync, o.Clock, o.Families = engine.SyncNone, h.clock, map[string]engine.FamilyOptions{}
	o.Compaction, o.Compression, o.MinBlobSize = first.Compaction, first.Compression, first.MinBlobSize
	o.Comparator, o.MergeOperator = first.Comparator, first.MergeOperator
	for _, f := range h.families[1:] {
		o.Families[f.name] = f.opts
	}
	return o
}

func (h *featureHistory) ok(err error) {
	h.t.Helper()
	require.NoError(h.t, err, h.name)
}

func (h *featureHistory) open(fsys vfs.FS, dir string) *engine.DB {
	h.t.Helper()
	db, err := engine.Open(dir, h.options(fsys))
	h.ok(err)
	return db
}

// stop closes or kills the database. A kill leaves the files that open iterators have kept.
func (h *featureHistory) stop() {
	h.ok(h.db.WaitIdle(h.t.Context()))
	afterKill := h.files.CrashKeepAll()
	for _, closeReader := range h.closers {
		h.ok(closeReader())
	}
	h.ok(h.db.Close())
	h.closers, h.killed = nil, h.rng.IntN(2) == 0
	if h.killed {
		h.files = afterKill
	}
}

func (h *featureHistory) key(f *featureFamily) string {
	key := fmt.Sprintf("k%02d", h.rng.IntN(pick(h.rng, 2, 30)))
	if f.opts.Comparator == caseInsensitive && h.rng.IntN(2) == 0 {
		return strings.ToUpper(key)
	}
	return key
}

// tokenPattern matches the start of a result of value.
var tokenPattern = regexp.MustCompile(`<\d+>`)

func (h *featureHistory) value() string {
	h.writes++
	return fmt.Sprintf("<%d>%s", h.writes, strings.Repeat("x", pick(h.rng, 0, 300, 1500)))
}

func (h *featureHistory) step(f *featureFamily) {
	family, key := existingFamily(h.db, f.name), h.key(f)
	id := strings.ToLower(key)
	switch n := h.rng.IntN(100); {
	case n < 35 && f.opts.MergeOperator != nil:
		for range pick(h.rng, 1, 1, 20) {
			operand := h.value()
			h.ok(family.Merge([]byte(key), []byte(operand), nil))
			k := cmp.Or(f.keys[id], &featureKey{})
			k.spelling, k.operands, f.keys[id] = key, append(k.operands, operand), k
		}
	case n < 60:
		k, opts := &featureKey{spelling: key, base: []string{h.value()}}, &engine.WriteOptions{Sync: pick(h.rng, engine.SyncDefault, engine.SyncPerWrite)}
		if f.hasTTLs && h.rng.IntN(3) == 0 {
			opts.TTL = time.Duration(1+h.rng.IntN(3)) * time.Second
			k.expires = h.clock.Now().Add(opts.TTL)
		}
		h.ok(family.Put([]byte(key), []byte(k.base[0]), opts))
		f.keys[id] = k
	case n < 66:
		h.ok(family.Delete([]byte(key), nil))
		delete(f.keys, id)
	case n < 68:
		h.deleteRange(f, key, h.key(f))
	case n < 71:
		h.ingest(f, key)
	case n < 75:
		h.closers = append(h.closers, h.db.NewSnapshot().Close)
	case n < 78:
		h.closers = append(h.closers, family.NewIterator(nil).Close)
	case n < 85:
		h.ok(h.db.Flush())
	case n < 88:
		h.ok(family.Compact(nil, nil))
	case n < 91:
		h.clock.advance(time.Second)
	case n < 93:
		h.stop()
		h.db = h.open(h.files, "db")
	default:
		h.checkKey(f, key)
	}
}

func (h *featureHistory) deleteRange(f *featureFamily, lo, hi string) {
	compare := strings.Compare
	if c := f.opts.Comparator; c != nil {
		compare = func(a, b string) int { return c.Compare([]byte(a), []byte(b)) }
	}
	if compare(lo, hi) > 0 {
		lo, hi = hi, lo
	}
	h.ok(existingFamily(h.db, f.name).DeleteRange([]byte(lo), []byte(hi), nil))
	maps.DeleteFunc(f.keys, func(k string, _ *featureKey) bool { return compare(lo, k) <= 0 && compare(k, hi) < 0 })
}

func (h *featureHistory) ingest(f *featureFamily, key string) {
	value, name := h.value(), fmt.Sprintf("ingest-%d.sst", h.writes)
	w, err := engine.NewTableWriter(name, &engine.Options{FS: h.files, Comparator: f.opts.Comparator})
	h.ok(err)
	h.ok(errors.Join(w.Put([]byte(key), []byte(value)), w.Close(), existingFamily(h.db, f.name).Ingest(name)))
	f.keys[strings.ToLower(key)] = &featureKey{spelling: key, base: []string{value}}
}

func (h *featureHistory) checkKey(f *featureFamily, key string) {
	var want string
	if k := f.keys[strings.ToLower(key)]; k != nil {
		want = f.contents(h.clock.Now())[k.spelling]
	}
	got, err := existingFamily(h.db, f.name).Get([]byte(key))
	if !errors.Is(err, engine.ErrNotFound) {
		h.ok(err)
	}
	require.True(h.t, want == string(got), "%s: %s of %s has %v, want %v", h.name, key, f.name, tokens(string(got)), tokens(want))
}

func tokens(value string) []string { return tokenPattern.FindAllString(value, -1) }

// requireContents scans db in both directions. Only the keys in the ranges may differ from the
// model, and even those must not have an operand twice.
func (h *featureHistory) requireContents(db *engine.DB, lost []engine.LostRange) {
	h.t.Helper()
	for _, f := range h.families {
		got, backward, want := keyValues{}, keyValues{}, f.contents(h.clock.Now())
		h.ok(scanInto(got, "", existingFamily(db, f.name).NewIterator(nil)))
		it := existingFamily(db, f.name).NewIterator(nil)
		for it.Prev() {
			backward[string(it.Key())] = string(it.Value())
		}
		h.ok(it.Close())
		require.Empty(h.t, difference(got, backward), h.name)
		for key, value := range got {
			sorted := slices.Sorted(slices.Values(tokens(value)))
			require.Len(h.t, slices.Compact(slices.Clone(sorted)), len(sorted), "%s: %s of %s has an operand twice: %v", h.name, key, f.name, tokens(value))
		}
		for _, kv := range []keyValues{got, want} {
			maps.DeleteFunc(kv, func(key, _ string) bool { return inLostRange(lost, familyPrefix(f.name)+key) })
		}
		require.Empty(h.t, difference(want, got), "%s: family %s", h.name, f.name)
	}
}

// requireOpens opens a directory for writing, and checks it before and after a compaction.
func (h *featureHistory) requireOpens(fsys vfs.FS, dir string, lost []engine.LostRange) {
	h.t.Helper()
	db := h.open(fsys, dir)
	defer db.Close()
	h.requireContents(db, lost)
	h.ok(db.Compact(nil, nil))
	h.requireContents(db, lost)
}

func (h *featureHistory) backUpAndRestore() {
	_, err := engine.Backup(h.t.Context(), "db", "backups", h.options(h.files))
	h.ok(err)
	_, err = engine.Restore(h.t.Context(), "backups", 0, "restored", h.options(h.files))
	h.ok(err)
	h.requireOpens(h.files, "restored", nil)
	h.requireOpens(h.files, "db", nil)
}

// damageAndRepair damages up to three files. It leaves the WAL of a killed process alone, because
// nothing records where that ends.
func (h *featureHistory) damageAndRepair() {
	patterns := []string{"*.sst", "*.sst", "*.sst", "*.blob", "MANIFEST-*", "CURRENT", "CAMBIUM-MIRROR", "OPTIONS-*", "CAMBIUM-OPTIONS"}
	if !h.killed {
		patterns = append(patterns, "*.log")
	}
	if h.rng.IntN(4) == 0 {
		for _, name := range slices.Concat(filesLike(h.t, h.files, "db", "MANIFEST-*"), filesLike(h.t, h.files, "db", "CAMBIUM-MIRROR")) {
			h.ok(h.files.Remove(name))
		}
		h.name += ", no manifest"
	}
	for range h.rng.IntN(4) {
		if names := filesLike(h.t, h.files, "db", pick(h.rng, patterns...)); len(names) > 0 {
			h.damage(pick(h.rng, names...))
		}
	}
	report, err := engine.Repair("db", h.options(h.files))
	h.ok(err)
	h.name += fmt.Sprintf(", killed: %v, problems: %q", h.killed, report.Problems)
	h.requireOpens(h.files, "db", report.Ranges)
}

// damage removes a file, cuts it off, or flips a bit.
func (h *featureHistory) damage(name string) {
	size := len(contentsOf(h.t, h.files, name))
	if size == 0 {
		return
	}
	at := int64(h.rng.IntN(size))
	d := pick(h.rng, fileDamage{name, -1, 0}, fileDamage{name, at, 0}, fileDamage{name, at, 1}, fileDamage{name, at, 0x40})
	d.apply(h.t, h.files)
	h.name += fmt.Sprintf(", %v", d)
}

// visitByRocksDB lets ldb write and delete another key, and compact. ldb may refuse the database.
func (h *featureHistory) visitByRocksDB() {
	h.ok(h.open(h.files, "db").Close()) // RocksDB would not see the writes in CAMBIUM-BACKLOG
	dir := h.t.TempDir()
	for _, name := range filesLike(h.t, h.files, "db", "*") {
		h.ok(os.WriteFile(path.Join(dir, path.Base(name)), contentsOf(h.t, h.files, name), 0o644))
	}
	for _, args := range [][]string{{"put", "other", "1"}, {"delete", "other"}, {"compact", "--column_family=" + pick(h.rng, h.families...).name}} {
		_ = exec.Command("ldb", append([]string{"--db=" + dir}, args...)...).Run()
	}
	db, err := engine.Open(dir, h.options(nil))
	if errors.Is(err, engine.ErrUnsupported) && slices.ContainsFunc(h.families, (*featureFamily).rocksDBMayMergeDifferently) {
		require.ErrorContains(h.t, err, "AcceptForeignMerges", h.name)
		return
	}
	h.ok(err)
	defer db.Close()
	h.ok(db.Delete([]byte("other"), nil))
	h.requireContents(db, nil)
}

// rocksDBMayMergeDifferently reports whether ldb lacks the family's operator, ignores its TTLs, or
// cannot read the delimiter from an OPTIONS file that it has written itself.
func (f *featureFamily) rocksDBMayMergeDifferently() bool {
	op := f.opts.MergeOperator
	return op != nil && (op.Name == "test.Append" || f.hasTTLs || f.delimiter != ",")
}
