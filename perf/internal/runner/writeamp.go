package runner

import (
	"context"

	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// sampleGets is the maximum number of gets in a phase that only samples the keys.
const sampleGets = 20_000

// writeAmpSequence returns the four phases of writeamp: a load in random order, sampled reads, as
// many overwrites as there are keys, and sampled reads again.
func writeAmpSequence(c workload.Config, over string) ([]*workload.Workload, error) {
	steps, err := workload.Find("fillrandom", "readrandom", over)
	if err != nil {
		return nil, err
	}
	sample := *steps[1]
	sample.FixedOps = min(sampleGets, c.Keys)
	return []*workload.Workload{steps[0], &sample, steps[2], &sample}, nil
}

// WriteAmp measures write amplification, space amplification and the cost of a get in dir. over is
// the name of the overwrite workload. WriteAmp rejects a directory that contains data, because that
// data would distort the results.
func (b *Bench) WriteAmp(ctx context.Context, dir, over string) (report.Run, error) {
	one := *b
	one.Config.Ops = 0
	one.Config.Duration = 0
	if err := one.Config.Validate(); err != nil {
		return report.Run{}, err
	}
	if used := host.DiskUsage(dir); used > 0 {
		return report.Run{}, cli.Usagef("%s already contains %s: writeamp needs an empty directory", dir, cli.Bytes(used))
	}
	steps, err := writeAmpSequence(one.Config, over)
	if err != nil {
		return report.Run{}, err
	}
	return one.Run(ctx, dir, steps)
}
