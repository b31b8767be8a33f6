package engine_test

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/testenv"
	"github.com/cambiumdb/cambium/internal/vfs"
)

var (
	firstHistory = flag.Uint64("history", 1, "seed of the first history of TestMetamorphic")
	numHistories = flag.Int("histories", 0, "number of histories that TestMetamorphic runs, or 0 for the tier's default")
)

// historyLength is the number of operations in one history.
const historyLength = 1000

// TestMetamorphic runs random histories of the whole API. Each history runs under several
// configurations, which differ in their options, in the maintenance that they skip and in the way
// that they restart. All must return the same result for every operation. history_test.go computes
// those results from a map, so a bug that all configurations share is found too.
//
// A seed determines the history and the configurations, but not the timing of background work.
func TestMetamorphic(t *testing.T) {
	histories := cmp.Or(*numHistories, testenv.Size(2, 4, 1_000_000/historyLength/len(configurations)))
	operations := 0
	for seed := *firstHistory; seed < *firstHistory+uint64(histories); seed++ {
		history := generateHistory(seed, historyLength)
		for i, config := range configurations {
			ok := t.Run(fmt.Sprintf("%d/%s", seed, config.name), func(t *testing.T) {
				runHistory(t, history, config, rand.New(rand.NewPCG(seed, uint64(1+i))))
			})
			if !ok {
				t.Fatalf("to repeat: go test ./engine -run 'TestMetamorphic$/%d/%s' -history %[1]d -histories 1", seed, config.name)
			}
			operations += len(history)
		}
	}
	t.Logf("%d histories under %d configurations: %d operations matched", histories, len(configurations), operations)
}

func runHistory(t *testing.T, history []operation, config configuration, rng *rand.Rand) {
	s := &subject{config: config, rng: rng, clock: &testClock{now: historyStart}, fs: vfs.NewMem()}
	if config.onDisk {
		s.fs, s.root = engine.NewOSFS(nil), t.TempDir()
	}
	s.dir = s.newPath("db")
	require.NoError(t, s.open())
	defer func() { require.NoError(t, errors.Join(s.closeHandles(), s.db.Close())) }()
	for i, op := range history {
		if got := op.run(s); got != op.want {
			for j := max(0, i-40); j <= i; j++ {
				t.Logf("%4d %s", j, history[j].name)
			}
			require.Equal(t, op.want, got, "operation %d; last restart: %q; options: %+v", i, s.lastRestart, *s.options)
		}
	}
	checkValues(t, s.db)
}

// configuration is one way to run a history.
type configuration struct {
	name string
	// adjust changes the options, which are chosen at random for each open. It may be nil.
	adjust          func(*engine.Options)
	onDisk          bool    // use the operating system's file system
	skipMaintenance float64 // the probability of skipping a flush or a compaction
	rewriteWrites   bool    // replay each batch through Batch.All, and apply tables as batches
}

var configurations = []configuration{
	{name: "memtable", skipMaintenance: 1, rewriteWrites: true, adjust: func(o *engine.Options) {
		*o = engine.Options{MemoryBudget: 256 << 20}
	}},
	{name: "leveled", adjust: func(o *engine.Options) { o.Compaction, o.MinBlobSize = engine.Leveled, -1 }},
	{name: "tiered", skipMaintenance: 0.5, adjust: func(o *engine.Options) { o.Compaction = engine.Tiered }},
	{name: "lazy", skipMaintenance: 0.9, adjust: func(o *engine.Options) { o.Compaction = engine.LazyLeveled }},
	{name: "blobs", adjust: func(o *engine.Options) { o.MinBlobSize = 1 }},
	{name: "large-blobs", adjust: func(o *engine.Options) { o.MinBlobSize, o.Compression = 16<<10, engine.NoCompression }},
	{name: "partitioned", adjust: func(o *engine.Options) { o.MinBlobSize = -1; o.PartitionAbove(50) }},
	{name: "random", skipMaintenance: 0.3, rewriteWrites: true},
	{name: "disk", onDisk: true, skipMaintenance: 0.7, adjust: func(o *engine.Options) { o.Sync = engine.SyncNone }},
}

// subject is the database that a history runs against, with its open handles.
type subject struct {
	config configuration
	rng    *rand.Rand
	clock  *testClock

	fs        vfs.FS
	root, dir string
	paths     int // the number of paths that newPath has returned
	options   *engine.Options
	db        *engine.DB
	snapshots [numSlots]*engine.Snapshot
	iterators [numSlots]*engine.Iterator

	lastRestart string
}

func (s *subject) newPath(prefix string) string {
	s.paths++
	return path.Join(s.root, fmt.Sprint(prefix, s.paths))
}

// chooseOptions selects new random options.
func (s *subject) chooseOptions() {
	o := engine.FlushOften(engine.Options{
		MemoryBudget: engine.MinMemoryBudget, MemtableSize: 64 << 10,
		Sync:                       pick(s.rng, engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone),
		Compaction:                 pick(s.rng, engine.Leveled, engine.Tiered, engine.LazyLeveled),
		Compression:                pick(s.rng, engine.DefaultCompression, engine.NoCompression, engine.Snappy, engine.Zstd),
		DisableWALAndL0Compression: s.rng.IntN(4) == 0,
		MinBlobSize:                pick[int64](s.rng, -1, 0, 1, 100),
		CompactionThreads:          pick(s.rng, 1, 4),
		MaxOpenFiles:               pick(s.rng, 0, 2, 10),
		VerifyRate:                 -1,
	})
	o.ShrinkTree(pick(s.rng, 0, 6, 9, 12))
	o.PartitionAbove(pick[int64](s.rng, 1, 300, 1<<20))
	if s.config.adjust != nil {
		s.config.adjust(o)
	}
	o.FS, o.Clock = s.fs, s.clock
	s.options = o
}

func (s *subject) open() error {
	s.chooseOptions()
	db, err := engine.Open(s.dir, s.options)
	if err == nil {
		s.db = db
	}
	return err
}

func (s *subject) writeOptions(ttl time.Duration) *engine.WriteOptions {
	if s.rng.IntN(16) == 0 {
		return &engine.WriteOptions{TTL: ttl, Sync: pick(s.rng, engine.SyncPerWrite, engine.SyncPerSecond, engine.SyncNone)}
	}
	return &engine.WriteOptions{TTL: ttl}
}

// apply applies b, or a copy that is made by iterating over b.
func (s *subject) apply(b *engine.Batch) error {
	if s.config.rewriteWrites {
		original := b
		b = s.db.NewBatch()
		for op := range original.All() {
			switch {
			case op.Kind == engine.BatchDelete:
				b.Delete(op.Key)
			case op.Kind == engine.BatchDeleteRange:
				b.DeleteRange(op.Key, op.End)
			case op.Expiry.IsZero():
				b.Put(op.Key, op.Value)
			default:
				b.PutExpiring(op.Key, op.Value, op.Expiry)
			}
		}
	}
	return s.db.Apply(b, s.writeOptions(0))
}

// ingest ingests the tables, or applies their entries as one batch.
func (s *subject) ingest(tables [][]func(tableWriter) error) error {
	if s.config.rewriteWrites {
		b := batchWriter{s.db.NewBatch()}
		for _, add := range slices.Concat(tables...) {
			_ = add(b) // Apply returns any error
		}
		return s.apply(b.batch)
	}
	var paths []string
	for _, entries := range tables {
		paths = append(paths, s.newPath("table"))
		w, err := engine.NewTableWriter(paths[len(paths)-1], s.options)
		if err != nil {
			return err
		}
		for _, add := range entries {
			_ = add(w) // Close returns any error
		}
		if err := w.Close(); err != nil {
			return err
		}
	}
	return s.db.Ingest(paths...)
}

// batchWriter adds the entries of a table to a batch.
type batchWriter struct{ batch *engine.Batch }

func (w batchWriter) Put(key, value []byte) error     { w.batch.Put(key, value); return nil }
func (w batchWriter) Delete(key []byte) error         { w.batch.Delete(key); return nil }
func (w batchWriter) DeleteRange(lo, hi []byte) error { w.batch.DeleteRange(lo, hi); return nil }

// reader returns the snapshot in slot, or the database if slot is -1.
func (s *subject) reader(slot int) pointReader {
	if slot < 0 {
		return s.db
	}
	return s.snapshots[slot]
}

// snapshot returns the snapshot in slot, or nil if slot is -1.
func (s *subject) snapshot(slot int) *engine.Snapshot {
	if slot < 0 {
		return nil
	}
	return s.snapshots[slot]
}

func (s *subject) closeIterator(slot int) error {
	it := s.iterators[slot]
	if it == nil {
		return nil
	}
	s.iterators[slot] = nil
	return errors.Join(it.Close(), it.Err(), it.Close())
}

func (s *subject) closeHandles() (err error) {
	for slot, snapshot := range s.snapshots {
		if s.snapshots[slot] = nil; snapshot != nil {
			err = errors.Join(err, snapshot.Close())
		}
		err = errors.Join(err, s.closeIterator(slot))
	}
	return err
}

// describeScan describes every entry that opts selects, in ascending order whichever way it scans.
func describeScan(db *engine.DB, opts *engine.IterOptions, backward bool) (string, error) {
	it := db.NewIterator(opts)
	step := it.Next
	if backward {
		step = it.Prev
	}
	var entries []string
	for step() {
		entries = append(entries, describeEntry(it.Key(), it.Value(), it.ValueSize(), it.Expiry()))
	}
	if backward {
		slices.Reverse(entries)
	}
	return strings.Join(entries, ""), it.Close()
}

// restart replaces the database with one that must have the same contents, and returns those.
func (s *subject) restart() (string, error) {
	if err := s.closeHandles(); err != nil {
		return "", err
	}
	stop := map[string]func() error{
		"close":      s.db.Close,
		"crash":      s.crash,
		"checkpoint": s.switchToCheckpoint,
		"backup":     s.switchToBackup,
		"repair":     s.rebuildManifest,
	}
	s.lastRestart = pick(s.rng, "close", "close", "crash", "crash", "crash", "checkpoint", "backup", "repair")
	if err := stop[s.lastRestart](); err != nil {
		return "", err
	}
	s.chooseOptions()
	report, err := engine.CheckWith(context.Background(), s.dir, s.options, nil)
	if err != nil {
		return "", err
	}
	if err := errors.Join(report.Problems...); err != nil {
		return "", err
	}
	reader, err := engine.OpenReadOnly(s.dir, s.options)
	if err != nil {
		return "", err
	}
	readOnly, err := describeScan(reader, nil, true)
	if err := errors.Join(err, reader.Close(), s.open()); err != nil {
		return "", err
	}
	contents, err := describeScan(s.db, nil, false)
	if contents != readOnly {
		return contents + "differs from the read-only open:\n" + readOnly, err
	}
	return contents, err
}

// crash syncs the WAL and then cuts the power while background work may be running. On a real disk
// it only closes the database.
func (s *subject) crash() error {
	if err := s.db.Sync(); err != nil {
		return err
	}
	if mem, ok := s.fs.(*vfs.Mem); ok {
		s.fs = mem.Crash(rand.New(rand.NewPCG(s.rng.Uint64(), 0)))
	}
	return s.db.Close()
}

func (s *subject) switchToCheckpoint() error {
	s.dir = s.newPath("checkpoint")
	return errors.Join(s.db.Checkpoint(s.dir), s.db.Close())
}

// switchToBackup adds a backup to the earlier ones and restores it.
func (s *subject) switchToBackup() error {
	backups := path.Join(s.root, "backups")
	_, err := s.db.Backup(context.Background(), backups)
	if err := errors.Join(err, s.db.Close()); err != nil {
		return err
	}
	s.dir = s.newPath("restored")
	_, err = engine.Restore(context.Background(), backups, 0, s.dir, s.options)
	return err
}

// rebuildManifest closes the database, removes its manifest and repairs it. Repair may be unable to
// order some tables, but must then report their keys. In that case the history continues with the
// files from before the damage.
func (s *subject) rebuildManifest() error {
	mem, ok := s.fs.(*vfs.Mem)
	if err := s.db.Close(); err != nil || !ok {
		return err
	}
	damaged := mem.CrashKeepAll()
	names, err := damaged.List(s.dir)
	for _, name := range names {
		if strings.HasPrefix(name, "MANIFEST-") {
			err = errors.Join(err, damaged.Remove(path.Join(s.dir, name)))
		}
	}
	if err != nil {
		return err
	}
	options := *s.options
	options.FS = damaged
	report, err := engine.Repair(s.dir, &options)
	if err == nil && len(report.Ranges) == 0 {
		s.fs = damaged
	}
	return err
}
