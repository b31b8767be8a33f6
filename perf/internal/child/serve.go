package child

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"runtime/debug"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/cli"
	"github.com/cambiumdb/cambium/perf/internal/adapter"
	"github.com/cambiumdb/cambium/perf/internal/report"
	"github.com/cambiumdb/cambium/perf/internal/runner"
	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// kvbench passes one of these subcommands as the first argument of a child process.
const (
	// ServeCommand makes the child call Serve. The engine's name follows as a second argument,
	// only so that it shows in process listings.
	ServeCommand = "@serve"
	// ConditionsCommand makes kvbench-peers read a JSON Config from standard input and print the
	// table of conditions for its engines as JSON.
	ConditionsCommand = "conditions"
)

// protocol is the version of the message format. Parent and child must use the same version.
const protocol = 2

// jobMessage is the request that the child reads from standard input.
type jobMessage struct {
	Protocol int             `json:"protocol"`
	Dir      string          `json:"dir"`
	Config   workload.Config `json:"config"`
	Task     Task            `json:"task"`
}

// resultMessage is one line of the child's output. The child sends each phase as it completes, and
// finally either the run or an error.
type resultMessage struct {
	Phase *report.Phase `json:"phase,omitempty"`
	Run   *report.Run   `json:"run,omitempty"`
	Error *remoteError  `json:"error,omitempty"`
}

// remoteError is an error returned by the child. Kind preserves the error's class for errors.Is and
// errors.As.
type remoteError struct {
	Kind string `json:"kind"` // "usage", "corruption", "locked", "interrupted", ""
	Text string `json:"text"`
}

func newRemoteError(err error) *remoteError {
	r := &remoteError{Text: err.Error()}
	var usage *cli.UsageError
	switch {
	case errors.As(err, &usage):
		r.Kind = "usage"
	case errors.Is(err, engine.ErrCorruption):
		r.Kind = "corruption"
	case errors.Is(err, engine.ErrLocked):
		r.Kind = "locked"
	case errors.Is(err, context.Canceled):
		r.Kind = "interrupted"
	}
	return r
}

// Error returns the original error's message.
func (r *remoteError) Error() string { return r.Text }

// Unwrap returns the error that corresponds to Kind, or nil if there is none.
func (r *remoteError) Unwrap() error {
	switch r.Kind {
	case "usage":
		return cli.Usagef("%s", r.Text)
	case "corruption":
		return engine.ErrCorruption
	case "locked":
		return engine.ErrLocked
	case "interrupted":
		return context.Canceled
	}
	return nil
}

// serve reads one job from in, runs it and writes the results to out. It returns only protocol and
// I/O errors. If the job itself fails, serve sends that error to out.
func serve(ctx context.Context, engines adapter.Engines, in io.Reader, out io.Writer, stderr *os.File) error {
	var job jobMessage
	if err := json.NewDecoder(in).Decode(&job); err != nil {
		return fmt.Errorf("read the job: %w", err)
	}
	if job.Protocol != protocol {
		return fmt.Errorf("the job uses protocol %d, but this program uses %d: build kvbench and kvbench-peers from the same source", job.Protocol, protocol)
	}
	lines := json.NewEncoder(out)
	run, err := func() (report.Run, error) {
		open, err := engines.Find(job.Config.Engine)
		if err != nil {
			return report.Run{}, err
		}
		if job.Config.Memory > 0 {
			debug.SetMemoryLimit(int64(job.Config.Memory))
		}
		var lost error
		b := runner.Bench{
			Open: open, Config: job.Config,
			Progress: func(label, unit string, total int64) *cli.Progress {
				return cli.NewProgress(stderr, job.Config.Engine+" "+label, unit, total)
			},
			OnPhase: func(p report.Phase) { lost = errors.Join(lost, lines.Encode(resultMessage{Phase: &p})) },
		}
		run, err := job.Task.Run(ctx, &b, job.Dir)
		return run, errors.Join(err, lost)
	}()
	if err != nil {
		return lines.Encode(resultMessage{Error: newRemoteError(err)})
	}
	return lines.Encode(resultMessage{Run: &run})
}

// Serve reads a job from standard input, runs it with one of the given engines and writes the
// results to file descriptor 3.
func Serve(ctx context.Context, engines adapter.Engines, stderr *os.File) error {
	out := os.NewFile(3, "results")
	if out == nil {
		return cli.Usagef("%s is an internal command: it reads a job from standard input and writes to file descriptor 3", ServeCommand)
	}
	return errors.Join(serve(ctx, engines, os.Stdin, out, stderr), out.Close())
}
