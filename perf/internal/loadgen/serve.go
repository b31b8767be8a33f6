package loadgen

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
)

// Subcommand is the argument that Start passes to the executable, which must then call Serve.
const Subcommand = "@load"

// Protocol is the version of the messages that Start and Serve exchange. It detects a kvbench and a
// kvbench-peers from incompatible builds.
const Protocol = 6

// gcPercent is the load generator's GOGC. Its live heap is small, so the default would collect many
// times a second, and the pauses would be measured as server latency.
const gcPercent = 1000

// response is the message that Serve writes for the job and for each step.
type response struct {
	Result *Result `json:"load,omitempty"`
	Error  string  `json:"error,omitempty"`
}

// Serve is the main function of a load generator process. It reads a Job and then Steps from in as
// JSON, and writes one response for each to out. It returns at the end of the input or at the first
// error, which it also writes to out. It raises the process's GC percentage while it runs.
func Serve(ctx context.Context, targets Targets, in io.Reader, out io.Writer) (err error) {
	defer debug.SetGCPercent(debug.SetGCPercent(gcPercent))
	responses := json.NewEncoder(out)
	defer func() {
		if err != nil {
			err = errors.Join(err, responses.Encode(response{Error: err.Error()}))
		}
	}()
	requests := json.NewDecoder(in)
	var job Job
	if err := requests.Decode(&job); err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	if job.Protocol != Protocol {
		return fmt.Errorf("kvbench uses protocol %d, but this load generator uses %d: rebuild both with make build and make peers", job.Protocol, Protocol)
	}
	open := targets[job.Engine]
	if open == nil {
		return fmt.Errorf("engine %q is not supported by this load generator", job.Engine)
	}
	target, err := open(ctx, job)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, target.Close()) }()
	if err := responses.Encode(response{}); err != nil {
		return err
	}
	l := newGenerator(job, target)
	for {
		var s Step
		if err := requests.Decode(&s); err == io.EOF {
			return nil
		} else if err != nil {
			return fmt.Errorf("read a step: %w", err)
		}
		result, err := l.run(ctx, s)
		if err != nil {
			return err
		}
		if err := responses.Encode(response{Result: &result}); err != nil {
			return err
		}
	}
}
