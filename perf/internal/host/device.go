package host

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"time"
)

// SyncProbe holds the worst latency of a series of synced 4 KiB writes made without an engine. It
// is the baseline for latency that the device causes and that an engine cannot avoid.
type SyncProbe struct {
	Tool    string // "fio", or "kvbench" if fio is not installed
	Longest time.Duration
	Writes  int64
}

// ProbeSyncLatency issues synced writes to a temporary file in dir for the given duration.
func ProbeSyncLatency(ctx context.Context, dir string, duration time.Duration) (SyncProbe, error) {
	f, err := os.CreateTemp(dir, ".kvbench-probe-*")
	if err != nil {
		return SyncProbe{}, err
	}
	defer os.Remove(f.Name())
	defer f.Close()
	if fio, err := exec.LookPath("fio"); err == nil {
		return probeWithFio(ctx, fio, f.Name(), duration)
	}
	return probeWithoutFio(ctx, f, duration)
}

func probeWithoutFio(ctx context.Context, f *os.File, duration time.Duration) (SyncProbe, error) {
	p := SyncProbe{Tool: "kvbench"}
	page := make([]byte, 4096)
	for startTime := time.Now(); time.Since(startTime) < duration && ctx.Err() == nil; p.Writes++ {
		at := time.Now()
		if _, err := f.WriteAt(page, p.Writes%256*4096); err != nil {
			return p, err
		}
		if err := f.Sync(); err != nil {
			return p, err
		}
		p.Longest = max(p.Longest, time.Since(at))
	}
	return p, ctx.Err()
}

// probeWithFio runs fio with O_DIRECT and an fdatasync after each write.
func probeWithFio(ctx context.Context, fio, path string, duration time.Duration) (SyncProbe, error) {
	cmd := exec.CommandContext(ctx, fio, "--name=probe", "--filename="+path, "--rw=randwrite", "--bs=4k", "--size=16m",
		"--direct=1", "--fdatasync=1", "--time_based", "--runtime="+strconv.FormatInt(duration.Milliseconds(), 10)+"ms", "--output-format=json")
	cmd.SysProcAttr = KillWithParent()
	out, err := cmd.Output()
	if err != nil {
		var exit *exec.ExitError
		if errors.As(err, &exit) {
			return SyncProbe{}, fmt.Errorf("fio: %w: %s", err, exit.Stderr)
		}
		return SyncProbe{}, fmt.Errorf("fio: %w", err)
	}
	return parseFioReport(out)
}

// parseFioReport extracts the result from fio's JSON output. It adds the slowest write and the
// slowest sync, because both may belong to the same operation.
func parseFioReport(report []byte) (SyncProbe, error) {
	type latency struct {
		TotalIOs int64 `json:"total_ios"`
		Lat      struct {
			Max int64 `json:"max"`
		} `json:"lat_ns"`
	}
	var r struct {
		Jobs []struct {
			Write latency `json:"write"`
			Sync  latency `json:"sync"`
		} `json:"jobs"`
	}
	if err := json.Unmarshal(report, &r); err != nil {
		return SyncProbe{}, fmt.Errorf("parse fio output: %w", err)
	}
	if len(r.Jobs) != 1 || r.Jobs[0].Write.TotalIOs == 0 {
		return SyncProbe{}, fmt.Errorf("fio output lists %d jobs, want exactly one job with at least one write", len(r.Jobs))
	}
	job := r.Jobs[0]
	return SyncProbe{Tool: "fio", Longest: time.Duration(job.Write.Lat.Max + job.Sync.Lat.Max), Writes: job.Write.TotalIOs}, nil
}
