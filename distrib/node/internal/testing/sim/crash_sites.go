package sim

import (
	"context"
	"fmt"
	"math"
	"path"
	"runtime"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Overview of crashes at syncs
//
// A call of the store never yields, so no other fault can fall between two fsyncs of one event.
// The store itself may therefore crash the node after every call that syncs:
//
//  1. The call stack identifies the crash site. The probability of a crash grows faster than
//     linearly with the mean time between the site's calls in this run, because most runs never
//     reach a rare site. Some sites belong to the end of a recovery, so the first call of a site
//     may crash even after all other faults have ended.
//  2. The node crashes at once, or just before its next sync. By then it may have acted on the
//     write, which a dropped tail can still destroy.
//  3. A panic unwinds the event or the task. The store ignores the calls of deferred functions.
//  4. process.execute kills the node, before any other event can run.

// syncStacks is the group of Coverage that counts the crashes for each call stack. A stack has one
// line per frame of production code, innermost first; see describeStack.
const syncStacks = "crash after a sync"

// stackNames caches the results of describeStack for all runs.
var stackNames sync.Map

// currentStack returns the description of the stack that has called the store.
func currentStack() string {
	var pcs [12]uintptr
	runtime.Callers(3, pcs[:])
	name, ok := stackNames.Load(pcs)
	if !ok {
		name = describeStack(slices.Clone(pcs[:]))
		stackNames.Store(pcs, name)
	}
	return name.(string)
}

// describeStack formats each frame as "PACKAGE/FILE: CALLER calls CALLEE, line N".
func describeStack(pcs []uintptr) string {
	var lines []string
	callee := ""
	for frames, more := runtime.CallersFrames(pcs), true; more; {
		var f runtime.Frame
		f, more = frames.Next()
		names := strings.Split(f.Function, ".")
		names = slices.DeleteFunc(names, func(s string) bool { return strings.Trim(strings.TrimPrefix(s, "func"), "0123456789") == "" })
		if len(names) == 0 {
			break
		}
		caller, dir := names[len(names)-1], path.Base(path.Dir(f.File))
		if strings.Contains(f.Function, "/distrib/") && dir != "sim" && dir != "storetest" {
			lines = append(lines, fmt.Sprintf("%s/%s: %s calls %s, line %d", dir, path.Base(f.File), caller, callee, f.Line))
		}
		callee = caller
	}
	return strings.Join(lines, "\n")
}

// offerCrash carries out steps 1 and 2. It does not return if the node crashes at once.
func (n *node) offerCrash() {
	w, p := n.w, n.running
	if w.syncVisits == nil || !p.executing {
		return
	}
	stack := currentStack()
	w.syncVisits[stack]++
	w.expect(syncStacks, stack)
	if w.syncCrashScale == 0 || (w.healing && (!w.settling || w.syncVisits[stack] > 1)) {
		return
	}
	rarity := float64(w.now) / float64(w.syncVisits[stack]) / float64(w.syncCrashScale)
	if w.rng.Float64() >= min(0.3, rarity*math.Sqrt(rarity)) { // the cap lets most nodes reach the following syncs
		return
	}
	p.crashSite = stack
	if w.healing || w.chance(600) {
		p.crashNow()
	}
}

// beforeSync crashes the node if offerCrash has postponed a crash until the next sync.
func (n *node) beforeSync() {
	if p := n.running; p.executing && p.crashSite != "" && !n.w.healing {
		p.crashNow()
	}
}

func (p *process) crashNow() {
	p.dead, p.unwinding = true, true
	panic(errKilled)
}

// execute runs an event of the process, and then its tasks. If they crash at a sync, it recovers
// from the panic and kills the node.
func (p *process) execute(f func()) {
	if !p.executing {
		p.executing = true
		defer func() {
			p.executing = false
			if !p.unwinding {
				p.checkLasting()
				return
			}
			if cause := recover(); cause != nil && cause != errKilled { // a task recovers by itself
				panic(cause)
			}
			p.finishCrash()
		}()
	}
	f()
	p.runTasks()
}

// finishCrash carries out step 4.
func (p *process) finishCrash() {
	w, n := p.w, p.n
	dropsTail := w.chance(600) && w.canDropTail(n)
	w.trace("crash at sync", n.id, 0, dropsTail, strings.ReplaceAll(p.crashSite, "\n", "; "))
	w.count(syncStacks, p.crashSite)
	duration := w.upTo(time.Millisecond, 50*time.Millisecond, 300*time.Millisecond, w.maxFaultTime)
	if dropsTail {
		w.dropTail(n, duration)
	} else {
		w.crashNode(n, w.rng.IntN(n.store.Unsynced()+1), duration)
	}
}

// write makes a change to the store. If that is synced, the node may crash before or after it.
func (s store) write(synced bool, change func() error) error {
	p := s.n.running
	if p == nil || p.dead {
		return errKilled
	}
	if synced {
		s.n.beforeSync()
	}
	wasFull := s.Full // a full disk must not refuse the simulator's own writes
	s.Full = s.n.space == noSpace
	err := change()
	s.Full = wasFull
	p.impaired = p.impaired || err != nil || (p.Repairer != nil && p.Repairer.StorageHealth().Damaged)
	if synced && err == nil {
		s.n.offerCrash()
	}
	return err
}

func (s store) Apply(ops []core.Op, sync core.Sync) error {
	return s.write(sync == core.SyncNow, func() error {
		if err := s.admit(ops); err != nil {
			return err
		}
		s.n.w.meter.onApply(ops, sync)
		if err := s.Mem.Apply(ops, sync); err != nil {
			return err
		}
		s.n.running.noteWrite(ops)
		return nil
	})
}

func (s store) DeleteRange(lower, upper []byte, sync core.Sync) error {
	return s.write(sync == core.SyncNow, func() error {
		if keys := s.n.keysInHealing(); len(keys) > 0 {
			defer s.n.w.history.recordLossesOf(keys, s.n, diskLoss, copyOf(s.Mem), s.Mem)
		}
		return s.Mem.DeleteRange(lower, upper, sync)
	})
}

func (s store) Backfill(ctx context.Context, prepare func() ([]core.Op, error)) error {
	return s.write(true, func() error {
		err := s.Mem.Backfill(ctx, func() ([]core.Op, error) {
			ops, err := prepare()
			if err != nil {
				return nil, err
			}
			s.n.checkDisk(s.Mem) // readers see this state even without a crash
			s.n.beforeSync()
			return ops, s.admit(ops)
		})
		if err == nil {
			s.checkDroppedTail()
		}
		return err
	})
}
