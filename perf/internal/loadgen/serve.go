package loadgen

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"runtime/debug"
)

// Subcommand is the argument with which a program is told to put load on servers: it calls Serve.
const Subcommand = "@load"

// Protocol is the version.
const Protocol = 3

// gcPercent is GOGC.
const gcPercent = 1000

// response is a line that Serve writes: of the job, and of each step.
type response struct {
	Result *Result `json:"load,omitempty"`
	Error  string  `json:"error,omitempty"`
}

// Serve reads a job and then steps from in, JSON values all, and writes an answer for each to out. It
// returns when in ends, or at the first error, which it has written.
func Serve(ctx context.Context, targets Targets, in io.Reader, out io.Writer) (err error) {
	defer debug.SetGCPercent(debug.SetGCPercent(gcPercent)) // as usual they would collect garbage ten times a second
	answers := json.NewEncoder(out)
	defer func() {
		if err != nil {
			err = errors.Join(err, answers.Encode(response{Error: err.Error()}))
		}
	}()
	orders := json.NewDecoder(in)
	var job Job
	if err := orders.Decode(&job); err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	if job.Protocol != Protocol {
		return fmt.Errorf("the job has protocol %d, this program %d: make build and make peers make them of one age", job.Protocol, Protocol)
	}
	open := targets[job.Engine]
	if open == nil {
		return fmt.Errorf("engine %q is not in this program", job.Engine)
	}
	target, err := open(ctx, job)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, target.Close()) }()
	if err := answers.Encode(response{}); err != nil {
		return err
	}
	l := newGenerator(job, target)
	for {
		var s Step
		if err := orders.Decode(&s); err == io.EOF {
			return nil
		} else if err != nil {
			return fmt.Errorf("read a step: %w", err)
		}
		load, err := l.run(ctx, s)
		if err != nil {
			return err
		}
		if err := answers.Encode(response{Result: &load}); err != nil {
			return err
		}
	}
}
