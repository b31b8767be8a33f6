package scenario

import (
	"context"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/splitmix"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// ttlSlack is the tolerance for the time at which a key expires. It covers the resolution of a TTL
// and the difference between the engine's clock reading and the benchmark's.
const ttlSlack = 3 * time.Millisecond

// ttlChurn writes every key with a TTL, interleaved with reads of earlier keys. It then waits for
// the keys to expire and for the engine to reclaim their space.
func ttlChurn(ctx context.Context, s *session, params Params) error {
	expirer, ok := s.Engine.(adapter.Expirer)
	if !ok {
		return unsupportedError{"has no TTL support in kvbench"}
	}
	c := s.Config()
	order := splitmix.NewPermutation(c.Keys, splitmix.Salt(c.Seed, "order"))
	salt := splitmix.Salt(c.Seed, "ttl reads")
	// began[i] and ended[i] hold the times, relative to start, at which the put of key order.At(i)
	// began and returned. ended[i] is 0 until the put has returned.
	began, ended := make([]int64, c.Keys), make([]atomic.Int64, c.Keys)
	start := time.Now()
	read := func(w *runner.Worker, i int64) error {
		written := time.Duration(ended[i].Load())
		if written == 0 {
			return nil // another worker is still writing this key
		}
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, order.At(i), false)
		index, bad := order.At(i), false
		asked := time.Since(start)
		var found bool
		err := w.Timed(workload.ActionGet, func() (err error) {
			found, err = s.Engine.Get(w.Key, func(v []byte) {
				bad = len(v) != int(c.ValueSize) || !w.Values.BelongsTo(v, index)
			})
			return err
		})
		switch answered := time.Since(start); {
		case err != nil:
			return err
		case found && bad:
			w.Wrongf("get %q: the value does not belong to this key", w.Key)
		case found && asked > written+params.TTL+ttlSlack:
			w.Wrongf("get %q: found %s after it expired", w.Key, asked-written-params.TTL)
		case !found && answered < time.Duration(began[i])+params.TTL-ttlSlack:
			w.Wrongf("get %q: not found %s before it expires", w.Key, time.Duration(began[i])+params.TTL-answered)
		}
		return nil
	}
	write := func(w *runner.Worker, i int64) error {
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, order.At(i), false)
		w.Values.Fill(w.Value, order.At(i), 0)
		began[i] = int64(time.Since(start))
		if err := w.Timed(workload.ActionPut, func() error { return expirer.PutTTL(w.Key, w.Value, params.TTL) }); err != nil {
			return err
		}
		ended[i].Store(max(1, int64(time.Since(start))))
		w.UserBytes += int64(len(w.Key) + len(w.Value))
		if i%4 == 3 {
			return read(w, splitmix.Below(splitmix.At(salt, i), i+1))
		}
		return nil
	}
	p, err := s.RunStep(ctx, runner.Step{Name: "ttl-write", Ops: c.Keys, Do: write})
	if err != nil {
		return err
	}
	peak := p.Space.Peak
	last := start.Add(time.Duration(ended[c.Keys-1].Load()) + params.TTL + 2*ttlSlack)
	var left int64
	var took time.Duration
	p, err = s.RunStep(ctx, runner.Step{Name: "ttl-idle", Wait: func(ctx context.Context) error {
		if !runner.WaitUntil(ctx, last) {
			return ctx.Err()
		}
		var err error
		left, took, err = s.waitForSpace(ctx, peak, params.Idle)
		return err
	}})
	if err != nil {
		return err
	}
	s.addSpaceLeft(left, max(peak, p.Space.Peak), took)
	sample := min(c.Keys, runner.SampleGets)
	if _, err := s.RunStep(ctx, runner.Step{Name: "ttl-check", Ops: sample, Do: func(w *runner.Worker, i int64) error {
		return read(w, splitmix.Below(splitmix.At(salt, -i-1), c.Keys))
	}}); err != nil {
		return err
	}
	return s.checkEmpty()
}

// deleteAll loads the keys, deletes them all and waits for the engine to reclaim the space.
func deleteAll(ctx context.Context, s *session, params Params) error {
	p, err := s.RunWorkload(ctx, "fillrandom", nil)
	if err != nil {
		return err
	}
	c := s.Config()
	order := splitmix.NewPermutation(c.Keys, splitmix.Salt(c.Seed, "delete order"))
	peak := p.Space.Peak
	s.LiveBytes = 0
	p, err = s.RunStep(ctx, runner.Step{Name: "delete", Ops: c.Keys, Do: func(w *runner.Worker, i int64) error {
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, order.At(i), false)
		w.UserBytes += int64(len(w.Key))
		return w.Timed(workload.ActionDelete, func() error { return s.Engine.Delete(w.Key) })
	}})
	if err != nil {
		return err
	}
	peak = max(peak, p.Space.Peak)
	var left int64
	var took time.Duration
	if _, err = s.RunStep(ctx, runner.Step{Name: "delete-idle", Wait: func(ctx context.Context) (err error) {
		left, took, err = s.waitForSpace(ctx, peak, params.Idle)
		return err
	}}); err != nil {
		return err
	}
	s.addSpaceLeft(left, peak, took)
	return s.checkEmpty()
}

// snapshotPinned takes a snapshot after the load and keeps it open while the keys are overwritten.
// It verifies reads from the snapshot, closes it and waits for the engine to reclaim the space.
func snapshotPinned(ctx context.Context, s *session, params Params) error {
	snapshotter, ok := s.Engine.(adapter.Snapshotter)
	if !ok {
		return unsupportedError{"has no snapshot support in kvbench"}
	}
	before, err := s.RunWorkload(ctx, "fillrandom", nil)
	if err != nil {
		return err
	}
	snapshot := snapshotter.NewSnapshot()
	defer snapshot.Close()
	over, err := s.RunWorkload(ctx, "overwrite", nil)
	if err != nil {
		return err
	}
	c := s.Config()
	salt := splitmix.Salt(c.Seed, "snapshot reads")
	sample := min(c.Keys, runner.SampleGets)
	if _, err := s.RunStep(ctx, runner.Step{Name: "snapshot-reads", Ops: sample, Do: func(w *runner.Worker, i int64) error {
		index := splitmix.Below(splitmix.At(salt, i), c.Keys)
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, index, false)
		w.Values.Fill(w.Value, index, 0)
		same := false
		var found bool
		err := w.Timed(workload.ActionGet, func() (err error) {
			found, err = snapshot.Get(w.Key, func(v []byte) { same = string(v) == string(w.Value) })
			return err
		})
		if err == nil && !(found && same) {
			w.Wrongf("get %q from the snapshot: found=%v, value matches the snapshot's version=%v", w.Key, found, same)
		}
		return err
	}}); err != nil {
		return err
	}
	if err := snapshot.Close(); err != nil {
		return fmt.Errorf("close the snapshot: %w", err)
	}
	live, was := float64(max(1, c.LiveBytes())), float64(max(1, before.Space.End))
	var took time.Duration
	after, err := s.RunStep(ctx, runner.Step{Name: "snapshot-closed", Wait: func(ctx context.Context) error {
		startTime := time.Now()
		for time.Since(startTime) < params.Idle && float64(host.DiskUsage(s.Dir)) > 1.25*was {
			select {
			case <-time.After(100 * time.Millisecond):
			case <-ctx.Done():
				return ctx.Err()
			}
		}
		took = time.Since(startTime)
		return nil
	}})
	if err != nil {
		return err
	}
	s.addRatio("space before the overwrite / live", was/live, 0)
	s.addRatio("space with the snapshot open / live", float64(over.Space.End)/live, 0)
	s.addRatio("space after closing the snapshot / live", float64(after.Space.End)/live, 0)
	s.addRatio("space after closing the snapshot / before the overwrite", float64(after.Space.End)/was, 1.5)
	s.addDuration("idle time until the space was reclaimed", took)
	return nil
}
