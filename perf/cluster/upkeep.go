package cluster

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/internal/tool/proc"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// upkeep is the value of Config.Scenario that measures the costs of routine events. It writes the
// keys, restarts the nodes, and then does the following for each event:
//
//  1. It prepares the event, and waits until the disks are idle.
//  2. It runs the event under a checked load, until the replicas have converged.
//  3. It waits until the disks are idle again, so that deferred work counts too.
//  4. If the event has brought data to a node, it checks every key without the other replicas.
//
// The costs are the totals of steps 2 and 3. No counter can separate an event's I/O from that of
// the load and the scrub. The scenario keeps those two small instead, and subtracts nothing.
const upkeep = "upkeep"

const (
	// One in this many keys is linearizable.
	linearizableEvery = 10
	// The load uses one in this many keys. They fit in the cache, and are spread over the ring.
	loadedEvery = 1000
	// Config.Partition puts the keys into this namespace and partition.
	partitionNamespace, partitionPrefix = "bench", "bench/"
	// slowScrub sets the lowest rate that a node accepts.
	slowScrub = "CAMBIUM_SCRUB_RATE=64KiB"
	// The first intactNodes nodes never lose data. The next one is the victim of the faults.
	intactNodes = 2
)

// upkeepBench is the state of the scenario for one number of keys.
type upkeepBench struct {
	*engineBench
	copied int64 // bytes of keys and values that the current event must copy
	exited costs // the sum of the last metrics of the processes that stopVictim has ended
}

func newUpkeepBench(b bench) *upkeepBench {
	return &upkeepBench{engineBench: &engineBench{bench: &b, result: engineRun{Engine: loadgen.Cambium}}, exited: costs{}}
}

// measureUpkeep runs the selected events, and prints the costs of each as soon as they are known.
func (b *bench) measureUpkeep(ctx context.Context) (_ engineRun, err error) {
	u := newUpkeepBench(*b)
	u.cfg.Reuse = false // the events work on a clone
	u.cfg.nodeEnv = []string{slowScrub}
	if err := b.provideData(ctx, filepath.Join(b.dir, u.cfg.dataDir(loadgen.Cambium, 0))); err != nil {
		return u.result, err
	}
	defer func() {
		u.cfg.Reuse = b.cfg.Reuse && err != nil // keeps the logs of a failure
		err = errors.Join(err, u.tearDown())
	}()
	if err := u.setUp(ctx); err != nil {
		return u.result, err
	}
	for _, e := range upkeepEvents {
		if !b.cfg.selects(e.name) {
			continue
		}
		if err := u.runEvent(ctx, e); err != nil {
			return u.result, fmt.Errorf("%s: %w", e.name, err)
		}
	}
	return u.result, nil
}

// provideData fills dir with the data of a stopped cluster that has all keys.
func (b *bench) provideData(ctx context.Context, dir string) error {
	u := newUpkeepBench(*b)
	u.cfg.Reuse = true
	u.cfg.Sync = "per-second" // faster, and the stored data is the same
	loaded := filepath.Join(b.dir, u.cfg.dataDir(loadgen.Cambium, 0))
	if err := os.RemoveAll(dir); err != nil {
		return err
	}
	if _, err := os.Stat(filepath.Join(loaded, addressFile)); err == nil {
		b.progressf("reusing the keys in %s\n", loaded)
		return cloneData(loaded, dir)
	}
	b.progressf("writing %s keys\n", cli.Count(b.cfg.Keys))
	err := inOrder(ctx, u.setUp, u.fill, u.converge, u.awaitCompactions, func(ctx context.Context) error { return u.servers.keepData(ctx) })
	if err = errors.Join(err, u.tearDown()); err != nil {
		return errors.Join(err, os.RemoveAll(loaded))
	}
	if b.cfg.Reuse {
		return cloneData(loaded, dir)
	}
	return os.Rename(loaded, dir)
}

func (u *upkeepBench) awaitCompactions(ctx context.Context) error {
	_, _, err := u.awaitIdle(ctx)
	return err
}

// startAll starts the nodes that are down, and waits until the replicas have converged.
func (u *upkeepBench) startAll(ctx context.Context) error {
	return inOrder(ctx, u.servers.recover, u.converge)
}

// inOrder runs the steps until one fails.
func inOrder(ctx context.Context, steps ...func(context.Context) error) error {
	for _, step := range steps {
		if err := step(ctx); err != nil {
			return err
		}
	}
	return nil
}

func (u *upkeepBench) runEvent(ctx context.Context, e upkeepEvent) error {
	u.copied = 0
	if e.prepare != nil {
		if err := e.prepare(u, ctx); err != nil {
			return err
		}
	}
	_, before, err := u.awaitIdle(ctx)
	if err != nil {
		return err
	}
	measured, err := u.runUnderLoad(ctx, e)
	if err != nil {
		return err
	}
	idle, after, err := u.awaitIdle(ctx)
	if err != nil {
		return err
	}
	measured.Upkeep.setNodes(before, idle, after)
	u.progressf("%s", measured.upkeepSummary())
	if e.verifies {
		err = u.verifyAlone(ctx)
	}
	u.result.Steps = append(u.result.Steps, measured)
	return err
}

// runUnderLoad runs an event until the replicas have converged.
func (u *upkeepBench) runUnderLoad(ctx context.Context, e upkeepEvent) (stepResult, error) {
	cost := &upkeepCost{}
	measured := stepResult{Name: e.name, Upkeep: cost}
	running, finish := context.WithCancel(ctx)
	var background errgroup.Group
	background.Go(func() error {
		cost.PeakRSS = u.servers.peakResident(running)
		return nil
	})
	if e.name != restoreEvent { // a cluster serves no clients during its restore
		background.Go(func() (err error) {
			defer finish()
			measured.Result, err = u.loadWhile(ctx, running)
			return err
		})
	}
	start := time.Now()
	err := e.run(u, running)
	if err == nil {
		err = u.converge(running)
	}
	cost.Took = time.Since(start)
	cost.Copied = u.copied
	finish()
	err = cmp.Or(background.Wait(), err)
	return measured, err
}

// loadWhile runs the checked load until running is done.
func (u *upkeepBench) loadWhile(ctx, running context.Context) (loadgen.Result, error) {
	step := loadgen.Step{
		Op: loadgen.OpLoad, Mix: Mix{Puts: 20}, Rate: float64(u.cfg.Rate), Keys: max(u.cfg.Keys/loadedEvery, linearizableEvery),
		Pooled: true, Duration: time.Second, Continue: true,
	}
	for running.Err() == nil {
		if result, err := u.runStep(ctx, step); err != nil {
			return result, err
		}
	}
	step.Duration = 0
	step.Continue = false
	return u.runStep(ctx, step)
}

func (u *upkeepBench) converge(ctx context.Context) error {
	return awaitConvergence(ctx, u.servers.endpoints(), &recovery{})
}

// verifyAlone checks every value while the intact nodes are down. They could otherwise hide a loss.
func (u *upkeepBench) verifyAlone(ctx context.Context) error {
	if err := u.converge(ctx); err != nil { // the load has ended after the event
		return err
	}
	intact := u.servers.list[:intactNodes]
	if err := proc.Parallel(intact, func(sv *server) error { return sv.Stop(ctx) }); err != nil {
		return err
	}
	r, err := u.runStep(ctx, loadgen.Step{Op: loadgen.OpScan})
	if err != nil {
		return err
	}
	if r.Stale+r.Missing+r.Wrong > 0 {
		return fmt.Errorf("without n1 and n2, %d keys are stale, %d are missing and %d values are wrong; %s", r.Stale, r.Missing, r.Wrong, r.Example)
	}
	u.progressf("  all %s keys are right without n1 and n2\n", cli.Count(r.OK))
	return u.startAll(ctx)
}
