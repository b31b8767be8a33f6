package engine_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"path"
	"slices"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// This file generates the closes, crashes and opens of a history; see history_test.go.

// restart stops the database in some way, and opens it with other options.
func (g *generator) restart() {
	if g.subject.disk.mem == nil {
		pick(g.rng, g.closeAndReopen, g.switchToCopy)()
		return
	}
	pick(g.rng, g.closeAndReopen, g.closeAndReopen, g.switchToCopy, g.kill, g.kill, g.cutPower, g.cutPower)()
}

// close closes the database, and reports whether it has promised that all writes are durable.
func (g *generator) close() bool {
	g.closeHandles()
	return g.succeeded("Close", g.subject.db.Close())
}

func (g *generator) closeAndReopen() {
	d, moments := g.subject.disk, g.timeline[g.current:]
	clean := g.close()
	if clean {
		moments = moments[:1]
	}
	if d.mem != nil && clean {
		d.mem = d.mem.CrashLoseUnsynced()
	} else if d.mem != nil {
		d.mem = d.mem.CrashKeepAll()
	}
	g.reopen(false, moments...)
}

func (g *generator) switchToCopy() {
	g.settle()
	s, c := g.subject, g.newCopy()
	g.retryWithoutFaults(func() { g.call(c.name, c.create) })
	g.close()
	dir, err := c.restore(s.newOptions(g.families, true))
	g.must("restore the result of "+c.name, err)
	s.dir = dir
	g.reopen(false, g.timeline[g.current])
}

func (g *generator) kill() { g.reopen(false, g.crash((*vfs.Mem).CrashKeepAll, &g.current)...) }

func (g *generator) cutPower() {
	rng := rand.New(rand.NewPCG(g.rng.Uint64(), 0))
	g.reopen(true, g.crash(func(m *vfs.Mem) *vfs.Mem { return m.Crash(rng) }, &g.durable)...)
}

// crash replaces the disk with an image from the middle of the next steps, or of Close. It returns
// the moments that the image may hold. The oldest is the one at index *oldest before the crash.
func (g *generator) crash(takeImage func(*vfs.Mem) *vfs.Mem, oldest *int) []moment {
	d := g.subject.disk
	var image *vfs.Mem
	from, last := *oldest, g.current
	crashed := g.crashSoon(func() { image = takeImage(d.mem) })
	g.scope = reading
	for steps := g.rng.IntN(8); steps > 0; steps-- {
		g.step()
		if crashed(false) {
			break
		}
		from, last = *oldest, g.current
	}
	g.scope = exclusive
	g.log.printf("crash")
	crashed(!g.oneIn(4))
	g.close()
	crashed(true)
	d.mem = image
	return g.momentsAfterCrash(from, last)
}

// momentsAfterCrash returns the possible results of a crash that has followed the moment at index
// last, if the moment at index from was durable.
func (g *generator) momentsAfterCrash(from, last int) (moments []moment) {
	for i := from; i < len(g.timeline); i++ {
		m := g.timeline[i]
		if m.inDoubt && i < last {
			continue
		}
		// No crash undoes a change of the families, but CreateFamily does not sync earlier writes.
		for _, later := range g.timeline[max(i, last):] {
			if n := len(m.families); len(later.families) >= n && slices.Equal(later.families[:n], m.families) {
				moments = append(moments, moment{families: later.families, state: m.state})
			}
		}
	}
	return moments
}

// reopen requires the stopped database to hold one of the moments, and continues from that moment.
func (g *generator) reopen(afterPowerCut bool, moments ...moment) {
	g.heal()
	if g.oneIn(2) {
		g.checkFiles(afterPowerCut)
	}
	g.resetModel(g.match("a reader of the stopped database", g.readStopped(), moments...))
	if !afterPowerCut && g.subject.disk.mem != nil {
		g.checkTailMark()
	}
	g.open(true)
}

// checkTailMark opens copies of the closed or killed database. Open must not report a dropped tail
// unless a fault has occurred, and must not lose writes to a damaged WAL without a report.
func (g *generator) checkTailMark() {
	d, original := g.subject.disk, g.subject.disk.mem
	defer func() { d.mem = original }()
	if !d.hasFailed.Load() && !d.wasDamaged {
		d.mem = original.CrashKeepAll()
		_, marked, err := g.openAndScan()
		g.must("open a copy of the disk", err)
		if marked {
			g.failf("Open has reported a dropped tail without a power failure, an I/O error or damage")
		}
	}
	d.mem = original.CrashKeepAll()
	if logs := g.filesOf(filename.Log); g.damages && len(logs) > 0 && !g.damage(logs) { // zeros look unwritten
		if got, marked, err := g.openAndScan(); !marked && !errors.Is(err, engine.ErrCorruption) {
			g.must("open a copy with a damaged WAL", err)
			g.match("a copy with a damaged WAL", got, g.timeline[g.current])
		}
	}
}

// openAndScan returns the contents of the database, and whether Open has marked a dropped tail.
func (g *generator) openAndScan() (got dbContents, marked bool, _ error) {
	s := g.subject
	for _, mark := range g.filesOf(filename.DroppedTail) {
		g.must("remove "+mark, s.disk.mem.Remove(mark))
	}
	db, err := engine.Open(s.dir, s.newOptions(g.families, true))
	if err != nil {
		return nil, false, err
	}
	got, err = scanFamilies(db, nil, false)
	return got, len(g.filesOf(filename.DroppedTail)) > 0, errors.Join(err, db.Close())
}

// checkFiles requires the stopped database to be intact. A power failure may leave intact records
// after a torn one, which a check reports until the next Open.
func (g *generator) checkFiles(afterPowerCut bool) {
	report, err := engine.CheckWith(context.Background(), g.subject.dir, g.readerOptions(), nil)
	g.must("CheckWith", err)
	g.must("CheckWith", errors.Join(slices.DeleteFunc(report.Problems, func(problem error) bool {
		return afterPowerCut && reportsTail(problem, report.DroppedTails)
	})...))
}

func reportsTail(problem error, tails []engine.DroppedTail) bool {
	return slices.ContainsFunc(tails, func(t engine.DroppedTail) bool { return t.Err() != nil && t.Err().Error() == problem.Error() })
}

func (g *generator) readStopped() dbContents {
	reader, err := engine.OpenReadOnly(g.subject.dir, g.readerOptions())
	g.must("OpenReadOnly", err)
	got, err := scanFamilies(reader, nil, g.oneIn(2))
	g.must("a scan of the stopped database", errors.Join(err, reader.Close()))
	return got
}

// open opens the database, which must equal the model. The first attempt may meet faults, or a
// power failure.
func (g *generator) open(exists bool) {
	s, d := g.subject, g.subject.disk
	d.hasFailed.Store(false)
	d.wasLimited, d.wasDamaged = false, false
	g.changeFaults()
	if g.smallDisk && exists && g.oneIn(2) { // the flush of the WAL may just fit
		g.limitDisk(g.rng.Int64N(1 + g.roomToOpen() + g.bytesIn(filename.Log)))
	}
	crashes := d.mem != nil && g.oneIn(6)
	for s.db = nil; s.db == nil; crashes = false {
		var image *vfs.Mem
		crashed := func(bool) bool { return false }
		if crashes {
			rng := rand.New(rand.NewPCG(g.rng.Uint64(), 0))
			d.mem = d.mem.CrashKeepAll()
			crashed = g.crashSoon(func() { image = d.mem.Crash(rng) })
		}
		free, _ := d.files().Free(s.root)
		mustFit := exists && free >= g.roomToOpen()
		s.options = s.newOptions(g.families, exists)
		g.log.printf("Open with %+v", *s.options)
		db, err := engine.Open(s.dir, s.options)
		if mustFit && errors.Is(err, engine.ErrNoSpace) && !d.hasFailed.Load() {
			g.failf("Open with %d bytes free: %v", free, err)
		}
		if g.succeeded("Open", err) {
			s.db = db
		} else {
			g.heal()
		}
		if crashed(true) {
			if s.db != nil {
				g.close()
			}
			s.db, d.mem = nil, image
		}
	}
	g.checkContents()
}

// roomToOpen returns free space with which Open must succeed. It has room for a new manifest and
// OPTIONS file with their copies, for the writes in the backlog, and for small files.
func (g *generator) roomToOpen() int64 {
	return 2*g.bytesIn(filename.Manifest) + 2*g.bytesIn(filename.Options) + g.bytesIn(filename.Backlog) + 48<<10
}

// filesOf returns the paths of the database's files that have one of the types.
func (g *generator) filesOf(types ...filename.Type) (paths []string) {
	names, _ := g.subject.disk.files().List(g.subject.dir) // the directory may not exist yet
	for _, name := range names {
		if t, _, _ := filename.Parse(name); slices.Contains(types, t) {
			paths = append(paths, path.Join(g.subject.dir, name))
		}
	}
	return paths
}

// bytesIn returns the size of the files of one type.
func (g *generator) bytesIn(t filename.Type) (n int64) {
	for _, name := range g.filesOf(t) {
		if info, err := g.subject.disk.files().Stat(name); err == nil {
			n += info.Size()
		}
	}
	return n
}
