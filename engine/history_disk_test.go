package engine_test

import (
	"math/rand/v2"
	"path"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// This file pauses and fails the file operations of a history; see history_test.go.

// faultyDisk holds the files of a history.
type faultyDisk struct {
	mem        *vfs.Mem // nil for the operating system's file system
	log        *historyLog
	wasLimited bool          // the disk has had a capacity since the database was opened
	wasDamaged bool          // a file has been damaged since the database was opened
	hasFailed  atomic.Bool   // an operation has failed since the database was opened
	progress   atomic.Int64  // counts file operations, steps and the ends of pauses
	newPause   chan struct{} // signaled when a pause begins

	mu             sync.Mutex // guards the fields below
	rng            *rand.Rand
	writer, reader faultPlan // for the open database, and for other processes
	paused         []*pause
	untilCrash     int    // the operations of the writer before crash is called
	crash          func() // may be nil
}

// faultPlan selects the operations of one process that pause or fail.
type faultPlan struct {
	pause, fail opSample
	pausesLeft  int
}

// opSample is a random subset of file operations. A uniform sample would consist of reads of
// tables, so it favors some operations on one type of file. The zero value is empty.
type opSample struct {
	file                   filename.Type
	ops                    vfs.Op
	favoredOneIn, anyOneIn int
}

func (g *generator) newSample(favoredOneIn, anyOneIn int) opSample {
	return opSample{
		file: pick(g.rng, filename.Log, filename.Log, filename.Log, filename.Table, filename.Table, filename.Blob, filename.Manifest,
			filename.Manifest, filename.Options, filename.Temp, filename.Backlog, filename.Unknown),
		ops:          pick(g.rng, vfs.OpAny, vfs.OpAny, vfs.OpCreate|vfs.OpOpen|vfs.OpRename, vfs.OpRead|vfs.OpWrite, vfs.Op(g.rng.Uint32())),
		favoredOneIn: favoredOneIn, anyOneIn: anyOneIn,
	}
}

func (s opSample) has(rng *rand.Rand, op vfs.Op, name string) bool {
	oneIn := s.anyOneIn
	if oneIn == 0 {
		return false
	}
	if file, _, _ := filename.Parse(path.Base(name)); file == s.file && s.ops&op != 0 {
		oneIn = s.favoredOneIn
	}
	return rng.IntN(oneIn) == 0
}

func newFaultyDisk(seed uint64, log *historyLog) *faultyDisk {
	return &faultyDisk{mem: vfs.NewMem(), log: log, rng: rand.New(rand.NewPCG(0, seed)), newPause: make(chan struct{}, 1)}
}

// update runs fn under the lock.
func (d *faultyDisk) update(fn func()) {
	d.mu.Lock()
	defer d.mu.Unlock()
	fn()
}

// files returns the file system without faults.
func (d *faultyDisk) files() vfs.FS {
	if d.mem == nil {
		return engine.NewOSFS(nil)
	}
	return d.mem
}

func (d *faultyDisk) writerFS() vfs.FS {
	if d.mem == nil {
		return d.files() // a wrapper would keep the engine from mapping files
	}
	pagewise := pagewiseFS{d.mem, func(name string) { d.mayCrash("writer", "the next page of", name) }}
	return d.withFaults(pagewise, "writer", &d.writer)
}

// mayCrash counts an operation, and calls d.crash if that is due.
func (d *faultyDisk) mayCrash(process, op, name string) {
	d.update(func() {
		d.untilCrash--
		if d.crash != nil && d.untilCrash < 0 {
			d.log.printf("    %s: crash before %s %s", process, op, name)
			d.crash()
			d.crash = nil
		}
	})
}

func (d *faultyDisk) withFaults(files vfs.FS, process string, plan *faultPlan) vfs.FS {
	fault := vfs.NewFault(files)
	fault.SetSleep(func(time.Duration) { d.pause() })
	fault.Add(vfs.Rule{Forever: true, Delay: 1, Match: func(op vfs.Op, name string) (pauses bool) {
		d.progress.Add(1)
		d.mayCrash(process, op.String(), name)
		d.update(func() {
			pauses = plan.pausesLeft > 0 && plan.pause.has(d.rng, op, name)
			if pauses {
				d.log.printf("    %s: pause before %v %s", process, op, name)
				plan.pausesLeft--
			}
		})
		return pauses
	}})
	failing := vfs.NewFault(fault)
	for _, short := range []bool{false, true} {
		failing.Add(vfs.Rule{Forever: true, Err: vfs.ErrInjected, Short: short, Match: func(op vfs.Op, name string) (fails bool) {
			d.update(func() { fails = plan.fail.has(d.rng, op, name) })
			if fails {
				d.log.printf("    %s: fail %v %s (short: %v)", process, op, name, short)
				d.hasFailed.Store(true)
			}
			return fails
		}})
	}
	return failing
}

// pause is a file operation that is blocked while the writer takes more steps.
type pause struct {
	steps int
	old   bool // it began before the call of the second client, which has no reason to wait for it
	over  chan struct{}
}

// pause blocks for a few steps of the writer. The writer may need a lock or a result of the caller,
// so the pause also ends if nothing makes progress.
func (d *faultyDisk) pause() {
	p := &pause{over: make(chan struct{})}
	var maxIdleTicks int
	d.update(func() {
		p.steps, maxIdleTicks = 1+d.rng.IntN(pick(d.rng, 2, 6, 16)), 1+d.rng.IntN(3)
		d.paused = append(d.paused, p)
	})
	defer d.update(func() {
		d.paused = slices.DeleteFunc(d.paused, func(other *pause) bool { return other == p })
		d.progress.Add(1)
		d.log.printf("    a pause ends")
	})
	select {
	case d.newPause <- struct{}{}:
	default:
	}
	for ticks, idle := 0, 0; idle < maxIdleTicks && ticks < 50; ticks++ { // a retry loop makes progress forever
		before := d.progress.Load()
		select {
		case <-p.over:
			return
		case <-time.After(time.Millisecond):
		}
		idle++
		if d.progress.Load() != before {
			idle = 0
		}
	}
}

// awaitsSteps reports whether a paused call waits for the writer.
func (d *faultyDisk) awaitsSteps() (waits bool) {
	d.update(func() { waits = slices.ContainsFunc(d.paused, func(p *pause) bool { return p.steps > 0 && !p.old }) })
	return waits
}

// pauseBackgroundWork takes a few steps, and stops early if one leaves a file operation paused. The
// next call then begins in the middle of a flush, a compaction or a rotation of the WAL.
func (g *generator) pauseBackgroundWork() {
	d := g.subject.disk
	var usual faultPlan
	d.update(func() { usual, d.writer.pause = d.writer, g.newSample(1, 1000) })
	g.scope = reading
	for steps := g.rng.IntN(12); steps > 0 && !d.awaitsSteps(); steps-- {
		g.step()
	}
	g.scope = exclusive
	d.update(func() { d.writer = usual })
}

// stepDone ends the pauses that have waited for enough steps.
func (d *faultyDisk) stepDone() {
	d.progress.Add(1)
	d.update(func() {
		d.writer.pausesLeft = 1
		for _, p := range d.paused {
			p.steps--
			if p.steps == 0 {
				close(p.over)
			}
		}
	})
}

// crashSoon calls crash before a random one of the next file operations. The returned function
// reports whether the crash has happened. If now is true, it first triggers the crash.
func (g *generator) crashSoon(crash func()) (crashed func(now bool) bool) {
	d, operations := g.subject.disk, g.rng.IntN(pick(g.rng, 5, 30, 150))
	d.update(func() { d.crash, d.untilCrash = crash, operations })
	return func(now bool) (done bool) {
		d.update(func() {
			if now && d.crash != nil {
				d.crash()
				d.crash = nil
			}
			done = d.crash == nil
		})
		return done
	}
}

// faulty reports whether the writer's calls may fail in this history.
func (g *generator) faulty() bool { return g.ioErrors || g.smallDisk }

// changeFaults chooses the operations of the writer that pause or fail, and the free space.
func (g *generator) changeFaults() {
	d := g.subject.disk
	var plan faultPlan
	if g.pauses {
		plan.pause = g.newSample(pick(g.rng, 2, 8), 300)
	}
	if g.ioErrors {
		plan.fail = g.newSample(pick(g.rng, 6, 20, 100), 2000)
	}
	d.update(func() { d.writer = plan })
	if !g.smallDisk {
		return
	}
	free := g.rng.Int64N(pick[int64](g.rng, 200<<10, 1<<20, 3<<20))
	if g.oneIn(3) { // the engine then holds no reserve when the next limit is set
		g.log.printf("the disk has no limit")
		d.mem.SetCapacity(-1)
		return
	}
	g.limitDisk(free)
}

func (g *generator) limitDisk(free int64) {
	g.log.printf("the disk has %d bytes free", free)
	g.subject.disk.mem.SetFree(free)
	g.subject.disk.wasLimited = true
}

// heal ends all faults. The database may still return their errors for a while.
func (g *generator) heal() {
	d := g.subject.disk
	g.log.printf("the faults end")
	d.update(func() { d.writer = faultPlan{} })
	if d.mem != nil {
		d.mem.SetCapacity(-1)
	}
}

// retryWithoutFaults ends all faults, and repeats an operation until it completes.
func (g *generator) retryWithoutFaults(operation func()) {
	g.heal()
	for !g.try(operation) {
		time.Sleep(time.Millisecond)
	}
}

// settle ends all faults, and requires writes to resume. No write is then unsynced or in doubt.
func (g *generator) settle() {
	g.retryWithoutFaults(func() {
		if g.current < len(g.timeline)-1 {
			g.put()
		}
		g.call("Sync", g.subject.db.Sync)
	})
	g.durable = g.current
}
