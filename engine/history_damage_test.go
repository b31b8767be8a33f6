package engine_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"path"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// This file damages and repairs the files of a history; see history_test.go.

// readFile returns the contents of a file without its preallocated space, and the offsets at which
// its parts begin or end. The contents are empty if the file has been deleted.
func (g *generator) readFile(name string) (data []byte, boundaries []int) {
	files := g.subject.disk.files()
	data, _ = vfs.ReadFile(files, name, 1<<30)
	if path.Ext(name) == ".log" {
		data = bytes.TrimRight(data, "\x00")
	}
	boundaries = []int{0, len(data)}
	if f, err := files.Open(name, vfs.Buffered); err == nil {
		defer f.Close()
		if r, err := blob.Open(f, blob.ReaderOptions{Family: blob.AnyFamily}); err == nil {
			boundaries = append(boundaries, min(len(data), int(r.End())))
			_, _ = r.Iterate(func(record blob.Record) error { // stops at the first hole
				boundaries = append(boundaries, min(len(data), int(record.Index.Offset)-len(record.Key)-blob.RecordHeaderLen))
				return nil
			})
		}
	}
	return data, boundaries
}

// partOfFile returns bytes of one of the database's files. As a value, they can mislead any code
// that searches a damaged file for the next valid checksum.
func (g *generator) partOfFile() []byte {
	names := g.filesOf(pick(g.rng, filename.Blob, filename.Blob, filename.Blob, filename.Table, filename.Log, filename.Manifest))
	rng := rand.New(rand.NewPCG(g.rng.Uint64(), 0)) // the files depend on timing
	if len(names) == 0 {
		return []byte{}
	}
	data, boundaries := g.readFile(pick(rng, names...))
	slices.Sort(boundaries)
	last := 1 + rng.IntN(len(boundaries)-1)
	start, end := boundaries[max(0, last-pick(rng, 1, 2, last))], boundaries[last]
	part := append([]byte{}, data[max(start, end-20_000):end]...)
	g.fileParts = append(g.fileParts, part)
	return part
}

// foreignLogRecords returns WAL records as another database could have written them. Unlike the
// results of partOfFile, they include the numbers of this database's future segments.
func (g *generator) foreignLogRecords() (records []byte) {
	for num := range pick[uint32](g.rng, 50, foreignSegments) {
		records = record.AppendFragment(records, num, true, true, true, nil)
	}
	return records
}

const foreignSegments = 500

// holdsFutureRecord reports whether a value in a WAL segment holds a record of a later segment. If
// the file is damaged there and then recycled, no reader can tell that record from a lost write.
func (g *generator) holdsFutureRecord(name string) bool {
	kind, own, _ := filename.Parse(path.Base(name))
	if kind != filename.Log {
		return false
	}
	data, _ := g.readFile(name)
	for num := uint32(own) + 1; num < foreignSegments; num++ {
		if bytes.Contains(data, record.AppendFragment(nil, num, true, true, true, nil)) {
			return true
		}
	}
	return false
}

// findFilePart returns a file that holds a recent result of partOfFile, and its offset there.
func (g *generator) findFilePart(names []string) (name string, offset int) {
	parts := slices.Clone(g.fileParts[max(0, len(g.fileParts)-20):])
	g.rng.Shuffle(len(parts), func(i, j int) { parts[i], parts[j] = parts[j], parts[i] })
	for range min(len(names), 10) {
		name = pick(g.rng, names...)
		data, _ := g.readFile(name)
		for _, part := range parts {
			if offset = bytes.LastIndex(data, part); len(part) > 32 && offset > 0 {
				return name, offset
			}
		}
	}
	return "", 0
}

// damage flips a bit in one of the files, or fills a sector with zeros or random bytes. It favors
// the newest file, its end, the headers of its records, and the bytes before a misleading value. It
// reports whether it has written zeros.
func (g *generator) damage(names []string) (zeros bool) {
	g.subject.disk.wasDamaged = true
	name, value := g.findFilePart(names)
	if name == "" || g.oneIn(3) {
		name, value = pick(g.rng, names[len(names)-1], pick(g.rng, names...), pick(g.rng, names...)), 0
	}
	data, boundaries := g.readFile(name)
	f, err := g.subject.disk.files().OpenReadWrite(name, vfs.Buffered)
	if err != nil || len(data) == 0 {
		return false // a compaction has just deleted the file
	}
	defer f.Close()
	at := pick(g.rng, g.rng.IntN(len(data)), len(data)-1-g.rng.IntN(pick(g.rng, 64, 1000, 5000)), pick(g.rng, boundaries...)+g.rng.IntN(32))
	if value > 0 {
		at = value - g.rng.IntN(48)
	}
	at = max(0, min(at, len(data)-1))
	kind, garbage := "a flipped bit", []byte{data[at] ^ 1<<g.rng.IntN(8)}
	if g.oneIn(2) && (value == 0 || g.oneIn(3)) { // a sector would also overwrite the value
		sector := pick(g.rng, 512, 4096)
		at -= at % sector
		kind, garbage = "zeros", make([]byte, min(sector, len(data)-at))
		if g.oneIn(2) {
			kind = "random bytes"
			_, _ = rand.NewChaCha8([32]byte{byte(g.rng.Uint32()), byte(g.rng.Uint32())}).Read(garbage) // never fails
		}
	}
	g.log.printf("damage %s with %s at [%d, %d) of %d", name, kind, at, at+len(garbage), len(data))
	g.must("damage "+name, errors.Join(second(f.WriteAt(garbage, int64(at))), f.Sync()))
	return kind == "zeros"
}

// damageOpen damages files of the open database, and repairs them while the writer continues.
func (g *generator) damageOpen() {
	if !g.damages {
		return
	}
	s, ctx := g.subject, context.Background()
	g.closeHandles()
	g.retryWithoutFaults(func() {
		if g.oneIn(2) {
			g.call("Flush", s.db.Flush)
		}
		for range pick(g.rng, 0, 0, 2, 6) { // a read caches the result of many operands
			g.overwrite()
		}
		g.checkContents() // fills the caches, which the repair must not leave stale
	})
	for range pick(g.rng, 1, 1, 2, 3) {
		live, ext := s.db.LiveFiles(), pick(g.rng, ".sst", ".blob")
		names := slices.DeleteFunc(g.filesOf(filename.Table, filename.Blob), func(name string) bool {
			return !strings.HasSuffix(name, ext) || !slices.Contains(live, path.Base(name))
		})
		if len(names) == 0 && len(live) > 0 {
			names = []string{path.Join(s.dir, pick(g.rng, live...))}
		}
		if len(names) == 0 || g.oneIn(8) {
			names = g.filesOf(pick(g.rng, filename.Manifest, filename.Manifest, filename.Current, filename.Log))
			// A flush may be writing the next manifest, which Verify may then skip.
			names = slices.DeleteFunc(names, func(name string) bool {
				kind, num, _ := filename.Parse(path.Base(name))
				return kind == filename.Manifest && num > s.db.ManifestNum()
			})
		}
		if names = slices.DeleteFunc(names, g.holdsFutureRecord); len(names) > 0 {
			g.damage(names)
		}
	}
	g.damaged = true
	for range g.rng.IntN(4) {
		g.try(pick(g.rng, g.get, g.multiGet, g.scan, g.checkContents, pick(g.rng, g.mix[blind]...)))
	}
	repair := func() error {
		found := s.db.Verify(ctx)
		s.disk.log.printf("client 2: Verify = %v", found)
		if err := s.db.RepairFiles(ctx, nil); err != nil {
			return err
		}
		if errors.Is(found, vfs.ErrInjected) {
			return vfs.ErrInjected // Verify has skipped a file
		}
		if errors.Is(found, engine.ErrCorruption) {
			return nil
		}
		return found // the damage may have changed nothing, or only garbage
	}
	g.changeFaults()
	err := g.overlap("Verify and RepairFiles", blind, g.step, repair)
	g.heal()
	g.damaged, g.scope = false, blind // the model does not have the losses yet, so it cannot predict reads
	for !g.succeeded("RepairFiles", err) {
		err = repair()
	}
	g.retryWithoutFaults(func() { g.call("Verify", func() error { return s.db.Verify(ctx) }) })
	g.settle()
	var got dbContents
	g.retryWithoutFaults(func() {
		g.call("a scan after the repair", func() (err error) {
			got, err = scanFamilies(s.db, nil, false)
			return err
		})
	})
	lost := g.takeReports()
	g.acceptLosses(got, lost)
	g.scope = exclusive
	g.checkAgreement(lost)
}

// takeReports returns the ranges that the repairs have reported, and deletes their files.
func (g *generator) takeReports() (lost []engine.LostRange) {
	s := g.subject
	reports, err := engine.RepairReports(s.dir, &engine.Options{FS: s.disk.files()})
	g.must("RepairReports", err)
	for _, r := range reports {
		g.log.printf("repair report: %.2000s", fmt.Sprintf("%q %.40q", r.Problems, r.Ranges))
		lost = append(lost, r.Ranges...)
	}
	dir := path.Join(s.dir, filename.LostDir)
	if names, err := s.disk.files().List(dir); err == nil {
		for _, name := range names {
			g.must("empty "+dir, s.disk.files().Remove(path.Join(dir, name)))
		}
		g.must("sync "+dir, s.disk.files().SyncDir(dir))
	}
	return lost
}

func isLost(ranges []engine.LostRange, f *modelFamily, key []byte) bool {
	return slices.ContainsFunc(ranges, func(r engine.LostRange) bool { return (r.Family == "" || r.Family == f.name) && r.Contains(key) })
}

// acceptLosses copies the reported ranges of got to the model. All other keys must be unchanged.
func (g *generator) acceptLosses(got dbContents, lost []engine.LostRange) {
	m, err := g.timeline[g.current].withLosses(got, lost, g.attempted)
	g.must("the repaired database", err)
	g.resetModel(g.match("the repaired database, outside the reported ranges", got, m))
}

// withLosses returns m with the entries of got in the lost ranges. Each such entry must equal an
// earlier put, unless its key has had a merge.
func (m moment) withLosses(got dbContents, lost []engine.LostRange, writes []modelWrite) (moment, error) {
	m = m.with(nil)
	for i, f := range m.families[:min(len(got), len(m.families))] {
		for _, key := range f.keys {
			if isLost(lost, f, key) {
				delete(m.state, modelKey{f, string(key)})
			}
		}
		for _, e := range got[i].entries {
			if !isLost(lost, f, e.key) {
				continue
			}
			m.state[modelKey{f, string(e.key)}] = e.modelValue
			if !slices.ContainsFunc(writes, func(w modelWrite) bool {
				return w.family == f && bytes.Equal(w.key, e.key) &&
					(w.kind == engine.BatchMerge || (w.kind == engine.BatchPut && bytes.Equal(w.value, e.value) && w.expiry.Equal(e.expiry)))
			}) {
				return m, fmt.Errorf("family %s has %s which no write has stored", f.name, e.describe(false))
			}
		}
	}
	return m, nil
}

// checkAgreement requires gets, scans, a copy and a reopen to agree after a repair, also within the
// reported ranges. It then overwrites the merged values there, because no read reveals when their
// base values expire.
func (g *generator) checkAgreement(lost []engine.LostRange) {
	g.retryWithoutFaults(func() {
		for _, f := range g.families {
			g.multiGetIn(g.currentView(), f, f.keys)
			g.scanIn(g.currentView(), modelRange{family: f}, true)
		}
	})
	if g.oneIn(2) {
		c := g.newCopy()
		g.retryWithoutFaults(func() { g.call(c.name, c.create) })
		g.checkCopy(c, g.timeline[g.current])
	}
	if g.oneIn(2) {
		g.closeAndReopen()
	}
	var puts []modelWrite
	for _, f := range g.families {
		for _, e := range g.state.live(modelRange{family: f}, g.now) {
			if f.operator != nil && isLost(lost, f, e.key) {
				puts = append(puts, modelWrite{family: f, kind: engine.BatchPut, key: e.key, value: e.value, expiry: e.expiry})
			}
		}
	}
	g.retryWithoutFaults(func() { g.apply(puts) })
	g.settle()
	g.changeFaults()
}

// damageClosed damages files of the closed or killed database, and repairs them. It leaves the WAL
// of a killed process alone, because no file records where that WAL ends.
func (g *generator) damageClosed() {
	if !g.damages {
		return
	}
	s := g.subject
	g.settle()
	types := []filename.Type{filename.Table, filename.Table, filename.Table, filename.Blob, filename.Blob,
		pick(g.rng, filename.Manifest, filename.Manifest, filename.Current, filename.Mirror), pick(g.rng, filename.Options, filename.OptionsCopy),
		pick(g.rng, filename.GarbageMap, filename.WriteStats)}
	killed := s.disk.mem.CrashKeepAll()
	clean := g.close() && !g.oneIn(3)
	if clean {
		types = append(types, pick(g.rng, filename.Log, filename.Log, filename.CloseRecord))
	} else {
		g.log.printf("continue from a kill before the Close")
		s.disk.mem = killed
	}
	if g.oneIn(6) {
		g.repairWithoutManifest()
	}
	var kinds []filename.Type
	for range pick(g.rng, 1, 1, 2, 3) {
		kind := pick(g.rng, types...)
		kinds = append(kinds, kind)
		if names := g.filesOf(kind); len(names) > 0 && g.oneIn(8) {
			name := pick(g.rng, names...)
			g.log.printf("remove %s", name)
			g.must("remove "+name, errors.Join(s.disk.mem.Remove(name), s.disk.mem.SyncDir(s.dir)))
		} else if len(names) > 0 {
			g.damage(names)
		}
	}
	g.readDamaged(damagedFiles{manifest: slices.Contains(kinds, filename.Manifest), closed: clean && !slices.Contains(kinds, filename.CloseRecord)})
	g.changeFaults()
	for !g.succeeded("Repair", second(engine.Repair(s.dir, s.newOptions(g.families, false)))) {
		g.heal()
	}
	g.heal()
	g.checkFiles(false)
	lost := g.takeReports()
	g.acceptLosses(g.readStopped(), lost)
	g.open(true)
	g.checkAgreement(lost)
}

// damagedFiles describes a stopped database before its repair.
type damagedFiles struct {
	manifest bool // the manifest is damaged
	closed   bool // an intact close record exists
}

// mayAskForComparator reports whether err can stem from a family whose drop the manifest has lost.
func (d damagedFiles) mayAskForComparator(err error, hasDropped bool) bool {
	return d.manifest && hasDropped && strings.Contains(fmt.Sprint(err), "comparator")
}

// mayMissEdits reports whether a reader has taken the damaged last edits for a torn tail, and has
// reported that tail. Only a close record can distinguish the two.
func (d damagedFiles) mayMissEdits(tails []engine.DroppedTail) bool {
	return d.manifest && !d.closed && slices.ContainsFunc(tails, func(t engine.DroppedTail) bool { return strings.HasPrefix(t.File, "MANIFEST") })
}

// readDamaged requires a reader of the damaged database to return the right contents or an error.
func (g *generator) readDamaged(d damagedFiles) {
	reader, err := engine.OpenReadOnly(g.subject.dir, g.subject.newOptions(g.families, false))
	if errors.Is(err, engine.ErrCorruption) || d.mayAskForComparator(err, g.hasDropped) {
		return
	}
	g.must("a reader of the damaged database", err)
	defer reader.Close()
	got, err := scanFamilies(reader, nil, g.oneIn(2))
	if !errors.Is(err, engine.ErrCorruption) && !d.mayMissEdits(reader.Metrics().DroppedTails) {
		g.must("a reader of the damaged database", err)
		g.match("a reader of the damaged database", got, g.timeline[g.current])
	}
}

// repairWithoutManifest removes the manifest and its mirror, and repairs the database. If that
// reports a loss, it may have lost families, so the history continues with the earlier files.
func (g *generator) repairWithoutManifest() {
	files, opts := g.subject.disk.mem.CrashKeepAll(), g.subject.newOptions(g.definitions, false)
	opts.FS = files
	for _, name := range g.filesOf(filename.Manifest, filename.Mirror) {
		g.must("remove "+name, files.Remove(name))
	}
	report, err := engine.RepairWith(context.Background(), g.subject.dir, opts, engine.RepairOptions{})
	g.must("Repair without a manifest", err)
	if len(report.Ranges) == 0 {
		g.subject.disk.mem = files
	}
}
