package scenario

import (
	"context"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// queue uses the engine as a FIFO queue that holds Keys/10 items. Each operation inserts an item at
// the tail, seeks to the head and deletes it.
func queue(ctx context.Context, s *session, _ Params) error {
	c := s.Config()
	backlog := max(1, c.Keys/10)
	if need := workload.MinKeySize(c.Keys + backlog); c.KeySize < need {
		return cli.Usagef("--key-size %d: a queue of %d items needs %d bytes", c.KeySize, c.Keys, need)
	}
	insert := func(w *runner.Worker, i int64) error {
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, i, false)
		w.Values.Fill(w.Value, i, 0)
		w.UserBytes += int64(len(w.Key) + len(w.Value))
		return w.Timed(workload.ActionPut, func() error { return s.Engine.Put(w.Key, w.Value) })
	}
	if _, err := s.RunStep(ctx, runner.Step{Name: "queue-fill", Ops: backlog, Threads: 1, Do: insert}); err != nil {
		return err
	}
	s.LiveBytes = backlog * (int64(c.KeySize) + int64(c.ValueSize))
	pass := func(name string, from, to int64) (report.Phase, error) {
		return s.RunStep(ctx, runner.Step{Name: name, Ops: to - from, Threads: 1, Do: func(w *runner.Worker, i int64) error {
			i += from
			if err := insert(w, backlog+i); err != nil {
				return err
			}
			w.Key = workload.AppendKey(w.Key[:0], c.KeySize, i, false)
			var head string
			if err := w.Timed(workload.ActionFirst, func() error {
				_, err := s.Engine.Scan(nil, 1, func(key, _ []byte) { head = string(key) })
				return err
			}); err != nil {
				return err
			}
			if head != string(w.Key) {
				w.Wrongf("the head of the queue is %q, want %q", head, w.Key)
			}
			w.UserBytes += int64(len(w.Key))
			return w.Timed(workload.ActionDelete, func() error { return s.Engine.Delete(w.Key) })
		}})
	}
	tenth := max(1, c.Keys/10)
	begin, err := pass("queue-begin", 0, tenth)
	if err != nil {
		return err
	}
	if _, err := pass("queue-middle", tenth, c.Keys-tenth); err != nil {
		return err
	}
	end, err := pass("queue-end", max(tenth, c.Keys-tenth), c.Keys)
	if err != nil {
		return err
	}
	first, last := begin.LatencyOf(workload.ActionFirst).P99, end.LatencyOf(workload.ActionFirst).P99
	s.addDuration("p99 of seeking to the head, first tenth", first)
	s.addDuration("p99 of seeking to the head, last tenth", last)
	slower := float64(last) / float64(max(1, first))
	s.add(report.Finding{Name: "last / first", Value: fmt.Sprintf("%.2f", slower), Number: slower, Target: "at most 3", Met: slower <= 3, Timed: true})
	s.addRatio("space at the end / live", float64(end.Space.End)/float64(max(1, s.LiveBytes)), 0)
	return nil
}

// defaultBurstDuration is the length of the burst if --duration is not set.
const defaultBurstDuration = time.Minute

// burstProbeDuration is how long the device's own latency is measured before the run.
const burstProbeDuration = 2 * time.Second

// burst measures the overwrite rate that compaction can sustain, and then offers twice that rate.
func burst(ctx context.Context, s *session, _ Params) error {
	device, err := host.ProbeSyncLatency(ctx, s.Dir, burstProbeDuration)
	if err != nil {
		return fmt.Errorf("probe the device: %w", err)
	}
	s.StartCounters = host.ReadCounters() // do not attribute the probe's writes to the engine
	if _, err := s.RunWorkload(ctx, "fillrandom", func(c *workload.Config) { c.Rate, c.Duration = 0, 0 }); err != nil {
		return err
	}
	c := s.Config()
	duration := c.Duration
	if duration == 0 {
		duration = defaultBurstDuration
	}
	steady, err := s.RunWorkload(ctx, "overwrite", func(c *workload.Config) { c.Rate, c.Duration = 0, duration/3 })
	if err != nil {
		return err
	}
	sustained := float64(steady.Ops) / (steady.Elapsed + steady.Settle).Seconds()
	p, err := s.RunWorkload(ctx, "overwrite", func(c *workload.Config) { c.Rate, c.Duration = workload.Rate(2*sustained), duration })
	if err != nil {
		return err
	}
	rate := func(name string, v float64) {
		s.add(report.Finding{Name: name, Value: cli.Count(int64(v)) + " writes/s", Number: v, Met: true})
	}
	rate("sustainable rate, including compaction", sustained)
	rate("offered rate in the burst", 2*sustained)
	rate("achieved rate in the burst", p.Throughput)
	s.add(report.Finding{
		Name: "device baseline: slowest 4 KiB write + sync", Number: device.Longest.Seconds(), Met: true,
		Value: fmt.Sprintf("%s (%s writes by %s before the run)", cli.Seconds(device.Longest), cli.Count(device.Writes), device.Tool),
	})
	limit := device.Longest + 100*time.Millisecond
	s.add(report.Finding{
		Name: "slowest single write", Value: cli.Seconds(p.Slowest), Number: p.Slowest.Seconds(),
		Target: "at most the device baseline + 100 ms = " + cli.Seconds(limit), Met: p.Slowest <= limit, Timed: true,
	})
	s.addDuration("total stall time", p.Stalls.Total)
	s.addDuration("time to settle after the burst", p.Settle)
	f := report.Finding{Name: "peak memory", Value: cli.Bytes(p.Process.PeakRSS), Number: float64(p.Process.PeakRSS), Met: true}
	if c.Memory > 0 {
		f.Target, f.Met = "at most --memory "+c.Memory.String(), p.Process.PeakRSS <= int64(c.Memory)
	}
	s.add(f)
	return nil
}

// largeValues loads values of the size that Measurements chose, and then performs twice as many
// overwrites as there are keys.
func largeValues(ctx context.Context, s *session, _ Params) error {
	load, err := s.RunWorkload(ctx, "fillrandom", nil)
	if err != nil {
		return err
	}
	over, err := s.RunWorkload(ctx, "overwrite", func(c *workload.Config) { c.Ops = 2 * c.Keys })
	if err != nil {
		return err
	}
	c := s.Config()
	size := cli.Bytes(int64(c.ValueSize))
	s.addRatio(size+": write amplification of the load", load.Settled.Factor, 2.1)
	all := float64(load.Settled.Total+over.Settled.Total) / float64(load.Settled.UserBytes+over.Settled.UserBytes)
	s.addRatio(size+": write amplification after two overwrites", all, 2.7)
	s.addRatio(size+": settled space / live", float64(over.Space.End)/float64(over.Space.Live), 1.5)
	s.addRatio(size+": peak space / live", float64(over.Space.Peak)/float64(over.Space.Live), 0)
	rss := max(load.Process.PeakRSS, over.Process.PeakRSS)
	f := report.Finding{Name: size + ": peak memory", Value: cli.Bytes(rss), Number: float64(rss), Met: true}
	if c.Memory > 0 {
		limit := c.EngineBudget() + 64<<20
		f.Target, f.Met = "at most the engine's budget + 64 MiB = "+cli.Bytes(limit), rss <= limit
	}
	s.add(f)
	return nil
}

// largeSizes lists the value sizes of the large-values scenario.
var largeSizes = []cli.Size{64 << 10, 1 << 20, 10 << 20}

// policyStages lists the compaction policies of the policy-switch scenario. Each stage reopens the
// directory of the previous stage.
var policyStages = []string{"leveled", "tiered", "lazy", "leveled"}

// policyStage overwrites the data of the previous stages under one policy and verifies every key.
func policyStage(ctx context.Context, s *session, _ Params) error {
	c := s.Config()
	if c.Engine != workload.Cambium {
		return unsupportedError{"cannot switch its compaction policy"}
	}
	if !s.HasKeys() {
		if _, err := s.RunWorkload(ctx, "fillrandom", nil); err != nil {
			return err
		}
	} else {
		s.LiveBytes = c.LiveBytes()
	}
	if _, err := s.RunWorkload(ctx, "overwrite", nil); err != nil {
		return err
	}
	checked, err := s.RunStep(ctx, runner.Step{Name: "check", Ops: c.Keys, Do: func(w *runner.Worker, i int64) error {
		w.Key = workload.AppendKey(w.Key[:0], c.KeySize, i, false)
		var wrong error
		var found bool
		err := w.Timed(workload.ActionGet, func() (err error) {
			found, err = s.Engine.Get(w.Key, func(v []byte) {
				if wrong = w.Values.Check(v, i); wrong == nil && len(v) != int(c.ValueSize) {
					wrong = fmt.Errorf("the value has %d bytes, want %d", len(v), int(c.ValueSize))
				}
			})
			return err
		})
		switch {
		case err != nil:
			return err
		case !found:
			w.Wrongf("get %q: not found, but it was written", w.Key)
		case wrong != nil:
			w.Wrongf("get %q: %v", w.Key, wrong)
		}
		return nil
	}})
	if err != nil {
		return err
	}
	s.add(report.Finding{
		Name: c.Compaction + ": keys verified", Number: float64(checked.Ops), Value: cli.Count(checked.Ops),
		Target: "none wrong", Met: len(checked.Problems) == 0,
	})
	return nil
}
