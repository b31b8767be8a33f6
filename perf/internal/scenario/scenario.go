package scenario

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os/exec"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/cli"
	"github.com/cambiumdb/cambium/perf/internal/host"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// Params holds the parameters that only scenarios use.
type Params struct {
	// Stage is the zero-based stage of policy-switch. Each stage writes different values.
	Stage int `json:"stage,omitempty"`
	// TTL is the time to live of the values in ttl-churn.
	TTL time.Duration `json:"ttl_ns,omitempty"`
	// Idle is the maximum time to wait for an idle engine to reclaim space.
	Idle time.Duration `json:"idle_ns,omitempty"`
}

// session adds helpers for findings to a run in progress.
type session struct{ *runner.Session }

// Scenario is a usage pattern that stresses an engine, together with checks of the outcome.
type Scenario struct {
	Name  string
	About string // one-line description for help texts
	run   func(ctx context.Context, s *session, params Params) error
}

// All returns all scenarios in the order in which the help text lists them.
func All() []*Scenario {
	return []*Scenario{
		{"ttl-churn", "write every key with --ttl; check that expired keys are never read and their space is reclaimed", ttlChurn},
		{"queue", "insert at the tail, delete at the head; check that seeking to the head stays fast", queue},
		{"delete-all", "delete every key; check that the idle engine reclaims the space", deleteAll},
		{"snapshot-pinned", "overwrite keys under an open snapshot; check its reads, and that closing it reclaims space", snapshotPinned},
		{"burst", "write at twice the sustainable rate for --duration (60s); report stalls and recovery", burst},
		{"large-values", "load --keys x --value-size bytes as 64 KiB, 1 MiB and 10 MiB values, and overwrite them twice", largeValues},
		{"policy-switch", "reopen one directory as leveled, tiered, lazy and leveled; write and verify each time", policyStage},
	}
}

// Find looks up scenarios by name. Each argument may be a comma-separated list.
func Find(names ...string) ([]*Scenario, error) {
	var out []*Scenario
	for _, list := range names {
		for _, name := range workload.SplitList(list) {
			found := false
			var known []string
			for _, s := range All() {
				known = append(known, s.Name)
				if s.Name == name {
					out, found = append(out, s), true
				}
			}
			if !found {
				return nil, cli.Usagef("unknown scenario %q: want one of %s", name, strings.Join(known, ", "))
			}
		}
	}
	if out == nil {
		return nil, cli.Usagef("no scenario given: try queue,delete-all")
	}
	return out, nil
}

// unsupportedError reports that the engine lacks a feature that the scenario needs.
type unsupportedError struct{ reason string }

func (e unsupportedError) Error() string { return e.reason }

// Run runs one measurement of the scenario in dir. If the engine lacks a required feature, Run
// reports that as a finding and not as an error.
func (sc *Scenario) Run(ctx context.Context, b *runner.Bench, dir string, params Params) (report.Run, error) {
	started, err := b.Begin(dir)
	if err != nil {
		return report.Run{}, err
	}
	s := &session{started}
	s.Run.Scenario = sc.Name
	s.RoundOffset = params.Stage << 8
	err = sc.run(ctx, s, params)
	var unsupported unsupportedError
	if errors.As(err, &unsupported) {
		s.add(report.Finding{Name: "not supported", Value: b.Config.Engine + " " + unsupported.reason, Met: true})
		err = nil
	}
	run, err := s.End(err)
	if err == nil {
		run.Findings = append(run.Findings, checkWithLDB(ctx, b.Config.Engine, dir)...)
	}
	return run, err
}

// checkWithLDB runs RocksDB's "ldb checkconsistency" on a Cambium directory. It returns nil for
// other engines or if ldb is not installed.
func checkWithLDB(ctx context.Context, engine, dir string) []report.Finding {
	ldb, err := exec.LookPath("ldb")
	if engine != workload.Cambium || err != nil {
		return nil
	}
	out, err := exec.CommandContext(ctx, ldb, "--db="+dir, "checkconsistency").CombinedOutput()
	f := report.Finding{Name: "ldb checkconsistency", Value: "OK", Target: "no error", Met: err == nil, Number: 1}
	if err != nil {
		f.Value, f.Number = fmt.Sprintf("%v: %.200s", err, out), 0
	}
	return []report.Finding{f}
}

func (s *session) add(f report.Finding) { s.Run.Findings = append(s.Run.Findings, f) }

// addRatio adds a finding whose target is at most limit. A limit of 0 means no target.
func (s *session) addRatio(name string, value, limit float64) {
	f := report.Finding{Name: name, Value: fmt.Sprintf("%.2f", value), Number: value, Met: true}
	if limit > 0 {
		f.Target = fmt.Sprintf("at most %g", limit)
		f.Met = value <= limit
	}
	s.add(f)
}

// addDuration adds a finding that is a duration and has no target.
func (s *session) addDuration(name string, took time.Duration) {
	s.add(report.Finding{Name: name, Value: cli.Seconds(took), Number: took.Seconds(), Met: true})
}

// addSpaceLeft adds a finding whose target is that less than 2% of the peak disk usage remains.
func (s *session) addSpaceLeft(left, peak int64, after time.Duration) {
	share := float64(left) / float64(max(1, peak))
	s.add(report.Finding{
		Name: "space left", Number: share, Target: "below 2 % of the peak", Met: share < 0.02,
		Value: fmt.Sprintf("%s of a peak of %s (%.2f %%), after %s idle", cli.Bytes(left), cli.Bytes(peak), 100*share, cli.Seconds(after)),
	})
}

// waitForSpace waits, without calling the engine, until disk usage falls below 2% of peak or idle
// has elapsed. It returns the remaining disk usage and the time waited.
func (s *session) waitForSpace(ctx context.Context, peak int64, idle time.Duration) (left int64, took time.Duration, err error) {
	startTime := time.Now()
	for {
		left, took = host.DiskUsage(s.Dir), time.Since(startTime)
		if float64(left) < 0.02*float64(peak) || took >= idle {
			return left, took, nil
		}
		select {
		case <-time.After(100 * time.Millisecond):
		case <-ctx.Done():
			return left, took, ctx.Err()
		}
	}
}

// checkEmpty records a problem if a full scan finds any key.
func (s *session) checkEmpty() error {
	n, err := s.Engine.Scan(nil, math.MaxInt, func(_, _ []byte) {})
	if err == nil && n > 0 {
		s.Run.Problems = append(s.Run.Problems, fmt.Sprintf("full scan: found %s keys, but all keys were deleted or have expired", cli.Count(int64(n))))
	}
	return err
}
