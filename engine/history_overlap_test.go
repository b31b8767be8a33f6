package engine_test

import (
	"context"
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// This file generates the calls of a second client, which overlap the steps of the writer; see
// history_test.go.

// overlap makes a call in a second goroutine, and returns its result. The writer runs step whenever
// a file operation pauses, and limits its operations to the given scope. call must not use g.
func (g *generator) overlap(name string, scope scope, step func(), call func() error) error {
	d := g.subject.disk
	var usual faultPlan
	d.update(func() {
		usual = d.writer
		for _, p := range d.paused {
			p.old = true
		}
		d.reader = faultPlan{pause: g.newSample(2, 30), pausesLeft: 4}
		d.writer.pausesLeft = 1
		if !g.pauses || g.oneIn(2) {
			d.writer.pause = g.newSample(3, 15)
		}
		if g.ioErrors && g.oneIn(4) {
			d.reader.fail = g.newSample(20, 300)
		} else if g.ioErrors && !g.oneIn(3) {
			d.writer.fail = g.newSample(4, 2000)
		}
	})
	defer d.update(func() { d.writer, d.reader = usual, faultPlan{} })
	g.scope = scope
	defer func() { g.scope = exclusive }()

	g.log.printf("client 2: %s", name)
	done := make(chan error, 1)
	go func() {
		err := catchPanic(call)
		for engine.AsksForRetry(err) { // the writer's steps are limited, so this ends
			err = catchPanic(call)
		}
		g.log.printf("client 2: = %v", err)
		done <- err
	}()
	for steps, minSteps := 0, pick(g.rng, 0, 0, 2); ; {
		if steps < 30 && len(done) == 0 && (steps < minSteps || d.awaitsSteps()) {
			step()
			steps++
			continue
		}
		select {
		case <-d.newPause:
		case err := <-done:
			if failure, panicked := err.(historyFailure); panicked {
				panic(failure)
			}
			return err
		}
	}
}

// readerOptions returns the options for another process. They suit every family that may exist.
func (g *generator) readerOptions() *engine.Options {
	d := g.subject.disk
	opts := g.subject.newOptions(g.definitions, true)
	opts.FS = d.withFaults(d.files(), "reader", &d.reader)
	return opts
}

// readConcurrently opens the database read-only while the writer continues. The reader must see one
// of the moments during its open.
func (g *generator) readConcurrently() {
	if g.oneIn(2) {
		g.pauseBackgroundWork()
	}
	s, opts, from := g.subject, g.readerOptions(), g.current
	var reader *engine.DB
	if !g.succeeded("OpenReadOnly", g.overlap("OpenReadOnly", reading, g.step, func() (err error) {
		reader, err = engine.OpenReadOnly(s.dir, opts)
		return err
	})) {
		return
	}
	defer reader.Close()
	moments, backward := g.timeline[from:], g.oneIn(2)
	var got dbContents
	scan := func() (err error) {
		got, err = scanFamilies(reader, nil, backward)
		return err
	}
	var err error
	if g.oneIn(4) {
		err = g.overlap("a scan of the reader", reading, g.step, scan)
	} else {
		err = scan()
	}
	if strings.Contains(fmt.Sprint(err), "reopen the database") && isOutdated(reader, s.db) {
		return
	}
	if g.succeeded("a scan of the reader", err) {
		g.match("the reader", got, moments...)
	}
}

// isOutdated reports whether the writer has replaced a file of the reader.
func isOutdated(reader, writer *engine.DB) bool {
	live := writer.LiveFiles()
	return slices.ContainsFunc(reader.LiveFiles(), func(name string) bool { return !slices.Contains(live, name) })
}

// dbCopy is a checkpoint or a backup.
type dbCopy struct {
	name     string
	external bool // another process makes it
	create   func() error
	// restore turns the copy into a database in the given directory of opts.FS.
	restore func(opts *engine.Options) (dir string, _ error)
}

func (g *generator) newCopy() dbCopy {
	s, ctx := g.subject, context.Background()
	db, dir, backups := s.db, s.newPath("copy"), path.Join(s.root, "backups")
	if g.oneIn(2) {
		return dbCopy{name: "Checkpoint", create: func() error { return db.Checkpoint(dir) },
			restore: func(*engine.Options) (string, error) { return dir, nil }}
	}
	c, reader, keep := dbCopy{name: "DB.Backup"}, g.readerOptions(), 1+g.rng.IntN(2)
	backup := func() (engine.BackupInfo, error) { return db.Backup(ctx, backups) }
	if g.oneIn(3) {
		c.name, c.external = "Backup", true
		backup = func() (engine.BackupInfo, error) { return engine.Backup(ctx, s.dir, backups, reader) }
	}
	var info engine.BackupInfo
	c.create = func() (err error) {
		info, err = backup()
		return err
	}
	c.restore = func(opts *engine.Options) (string, error) {
		g.prepareDir(opts.FS, dir)
		all, err := engine.ListBackups(backups, opts)
		if len(all) > 2 {
			err = errors.Join(err, engine.DeleteBackup(ctx, backups, all[0].ID, opts))
		}
		return dir, errors.Join(err, second(engine.PruneBackups(ctx, backups, keep, opts)), engine.VerifyBackup(ctx, backups, 0, opts),
			second(engine.Restore(ctx, backups, info.ID, dir, opts)))
	}
	return c
}

// copyConcurrently copies the database while the writer continues.
func (g *generator) copyConcurrently() {
	if g.oneIn(3) {
		g.pauseBackgroundWork()
	}
	c, from := g.newCopy(), g.current
	if !g.succeeded(c.name, g.overlap(c.name, reading, g.step, c.create)) {
		return
	}
	moments := slices.Clone(g.timeline[from:])
	if !c.external {
		moments = slices.DeleteFunc(moments, func(m moment) bool { return m.inDoubt })
		g.durable = max(g.durable, from)
	}
	g.checkCopy(c, moments...)
}

// checkCopy requires a copy to be durable, intact and equal to one of the moments.
func (g *generator) checkCopy(c dbCopy, moments ...moment) {
	opts := g.subject.newOptions(g.definitions, true)
	opts.FS = g.subject.disk.files()
	if mem, ok := opts.FS.(*vfs.Mem); ok {
		mem = mem.CrashLoseUnsynced()
		mem.SetCapacity(-1)
		opts.FS = mem
	}
	dir, err := c.restore(opts)
	g.must("restore the result of "+c.name, err)
	if mem, ok := opts.FS.(*vfs.Mem); ok {
		opts.FS = mem.CrashLoseUnsynced()
	}
	db, err := engine.OpenReadOnly(dir, opts)
	g.must("open the result of "+c.name, err)
	defer db.Close()
	got, err := scanFamilies(db, nil, g.oneIn(2))
	g.must("read the result of "+c.name, errors.Join(err, db.Verify(context.Background())))
	g.match("the result of "+c.name, got, moments...)
}

// maintainConcurrently runs maintenance or a check while the writer continues.
func (g *generator) maintainConcurrently() {
	m := g.newMaintenance()
	if g.oneIn(4) {
		dir, opts := g.subject.dir, g.readerOptions()
		m = maintenance{name: "CheckWith", call: func() error {
			report, err := engine.CheckWith(context.Background(), dir, opts, nil)
			if err != nil {
				return err
			}
			return errors.Join(report.Problems...)
		}}
	}
	err := g.overlap(m.name, reading, g.step, m.call)
	if !m.mayRefuse(err, g.timeline[g.current]) {
		g.succeeded(m.name, err)
	}
}

// concurrentWrite is a write of the second client, and the states that it may have led to.
type concurrentWrite struct {
	name   string
	writes []modelWrite
	call   func() error
	filled chan struct{} // nil, except for a backfill, which closes it once it has its snapshot

	effect    []modelWrite   // the writes that would take effect now
	needed    []*modelFamily // the families that must exist for that
	applied   []moment       // the possible states in which the call has taken effect
	unapplied bool           // it may not have taken effect yet
}

func (g *generator) newConcurrentWrite() *concurrentWrite {
	s, f := g.subject, g.family()
	if w := g.newBackfill(); len(w.writes) > 0 && !g.oneIn(3) {
		return w
	}
	tables := g.newTables(f)
	writes := slices.Concat(tables...)
	w := &concurrentWrite{name: fmt.Sprintf("Ingest(%v)", tables), writes: writes, effect: writes}
	if g.oneIn(3) {
		b, opts := s.newBatch(writes), s.writeOptions(0)
		w.name, w.call = fmt.Sprintf("Apply(%v)", writes), func() error { return s.db.Apply(b, opts) }
		return w
	}
	var paths []string
	g.call("write tables", func() (err error) {
		paths, err = s.writeTables(f, tables)
		return err
	})
	keys := s.keySpace(f)
	w.call = func() error { return keys.Ingest(paths...) }
	return w
}

// newBackfill returns a backfill of the families that have no merge operator.
func (g *generator) newBackfill() *concurrentWrite {
	s, w := g.subject, &concurrentWrite{filled: make(chan struct{})}
	handles := map[*modelFamily]*engine.Family{}
	for _, f := range g.families {
		if f.operator != nil {
			continue
		}
		handles[f] = s.family(f)
		for _, k := range g.adjacentKeys(f, 60) {
			put := g.newPutOf(f, k, g.value(0, 20, 200, 5000))
			w.writes = append(w.writes, put)
			if _, live := g.state.get(f, k, g.now); !live {
				w.effect = append(w.effect, put)
			}
		}
	}
	w.name = fmt.Sprintf("Backfill(%s)", describeWrites(w.writes))
	pauses := g.oneIn(2)
	w.call = func() error {
		return s.db.Backfill(context.Background(), func(b *engine.Batch) error {
			for _, put := range w.writes {
				put.addTo(b.In(handles[put.family]))
			}
			close(w.filled)
			if pauses {
				s.disk.pause()
			}
			return nil
		})
	}
	return w
}

func familiesOf(writes []modelWrite) (families []*modelFamily) {
	for _, w := range writes {
		families = append(families, w.family)
	}
	return families
}

// mayApply notes that the call may take effect in state m.
func (w *concurrentWrite) mayApply(m moment) {
	if w.unapplied && m.hasFamilies(w.needed) {
		w.applied = append(w.applied, m.with(w.effect))
	}
}

// follow applies the writer's change m to the possible states.
func (w *concurrentWrite) follow(m moment) {
	for i := range w.applied {
		w.applied[i] = w.applied[i].with(m.writes)
		w.applied[i].families = m.families
	}
	if w.filled == nil {
		return
	}
	for _, later := range m.writes { // a backfill is older than any concurrent write
		w.effect = slices.DeleteFunc(w.effect, func(put modelWrite) bool { return later.family == put.family && later.affects(put.key) })
	}
}

// mayRefuse reports whether the writer's changes explain the error of the call. now is the current
// state, and attempted has the writer's concurrent writes.
func (w *concurrentWrite) mayRefuse(err error, now moment, attempted []modelWrite) bool {
	return (errors.Is(err, engine.ErrNoFamily) && !now.hasFamilies(familiesOf(w.writes))) ||
		(errors.Is(err, engine.ErrConflict) && w.filled != nil && slices.ContainsFunc(attempted, modelWrite.isOpenRange))
}

// observe reads a snapshot, and rules out the states of w that differ from it.
func (g *generator) observe(w *concurrentWrite) {
	now := g.timeline[g.current]
	w.mayApply(now)
	snapshot := g.subject.db.NewSnapshot()
	defer snapshot.Close()
	if got, err := scanFamilies(g.subject.db, snapshot, g.oneIn(2)); g.succeeded("a scan of a snapshot", err) {
		differs := func(m moment) bool { return got.diff(m.contents(g.now)) != "" }
		w.unapplied = w.unapplied && !differs(now)
		if !w.unapplied {
			g.match("a snapshot during "+w.name, got, w.applied...)
		}
		w.applied = slices.DeleteFunc(w.applied, differs)
	}
	w.mayApply(now)
}

// contend is a step that writes or deletes the key of a concurrent write. A random step rarely
// affects that key.
func (g *generator) contend(other modelWrite) {
	f := other.family
	if slices.Contains(g.families, f) {
		fromKey := newDeleteRange(modelRange{family: f, lo: other.key})
		g.try(func() { g.write(pick(g.rng, g.newWrite(f, other.key), fromKey)) })
	}
	g.subject.disk.stepDone()
}

// writeConcurrently lets the second client write while the writer continues. The write must take
// effect at one point between the writer's steps, or not at all if it fails.
func (g *generator) writeConcurrently() {
	g.closeHandles()
	w, first, start := g.newConcurrentWrite(), len(g.attempted), time.Now()
	w.needed, w.unapplied = familiesOf(w.effect), true
	w.mayApply(g.timeline[g.current])
	contends := g.oneIn(3)
	err := g.overlap(w.name, blind, func() {
		if w.filled != nil {
			<-w.filled
		}
		from := len(g.timeline)
		if contends && g.oneIn(2) {
			g.contend(pick(g.rng, w.writes...))
		} else {
			g.step()
		}
		for _, m := range g.timeline[from:] {
			if !m.inDoubt {
				w.follow(m)
			}
		}
		g.observe(w)
	}, w.call)
	if err != nil && !w.mayRefuse(err, g.timeline[g.current], g.attempted[first:]) && !g.excuses(outcome("", err), time.Since(start)) {
		g.failf("%s: %v", w.name, err)
	}
	g.attempted = append(g.attempted, w.writes...)
	g.heal()
	g.observe(w)
	inDoubt := err != nil || g.current < len(g.timeline)-1
	switch {
	case err == nil && len(w.applied) > 0:
		g.resetModel(w.applied[0])
	case err == nil || !w.unapplied:
		g.failf("%s returned %v, but the snapshots show the opposite", w.name, err)
	}
	if inDoubt {
		g.retryWithoutFaults(g.put)
	}
	g.settle()
	g.changeFaults()
}
