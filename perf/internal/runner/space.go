package runner

import (
	"context"
	"fmt"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// trickleRate is the number of puts per second in the last phase of Space.
const trickleRate = 10

// Space records disk use and live data in dir, which must be empty. It loads the keys, overwrites
// them twice, deletes three quarters of them, and then writes slowly for Config.Duration. No phase
// settles the engine, because an application would not do that either.
func (b *Bench) Space(ctx context.Context, dir string) (report.Run, error) {
	if used := host.DiskUsage(dir); used > 0 {
		return report.Run{}, cli.Usagef("%s already contains %s: space needs an empty directory", dir, cli.Bytes(used))
	}
	own := *b // runSpace changes the rate
	s, err := own.begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	return s.end(s.runSpace(ctx))
}

func (s *session) runSpace(ctx context.Context) error {
	c := s.bench.Config
	fill, err := workload.Find("fillrandom")
	if err != nil {
		return err
	}
	overwrite := *workload.Overwrite
	overwrite.FixedOps = 2 * c.Keys
	remove, trickle := workload.Shrink(c.Keys * 3 / 4)
	pairBytes := c.LiveBytes() / c.Keys
	var live int64
	for round, step := range []struct {
		workload.Workload
		rate      workload.Rate
		livePerOp int64
	}{
		{*fill[0], c.Rate, pairBytes},
		{overwrite, c.Rate, 0},
		{*remove, c.Rate, -pairBytes},
		{*trickle, trickleRate, 0},
	} {
		step.Writes = false // keeps the phase from settling
		s.bench.Config.Rate = step.rate
		p, err := s.phase(ctx, &step.Workload, round)
		if err != nil {
			return fmt.Errorf("%s: %w", step.Name, err)
		}
		for i, point := range p.Series {
			p.Series[i].Live = live + point.Ops*step.livePerOp
		}
		live += p.Ops * step.livePerOp
		p.Space.Live = live
		s.addPhase(p)
	}
	_, err = s.settle(ctx) // some engines count the writes of a compaction only at its end
	return err
}
