package loadgen

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/internal/proc"
)

// Process are the process that puts load on the servers of an engine.
type Process struct {
	engine    string
	cmd       *exec.Cmd
	requests  *json.Encoder
	stdin     io.Closer
	responses *json.Decoder
	stderr    *bytes.Buffer // not to be read before the process has ended
	closed    bool
}

// Start starts the process and returns when it is connected. It ends with ctx.
func Start(ctx context.Context, s *proc.Supervisor, program []string, job Job) (*Process, error) {
	job.Protocol = Protocol
	c := &Process{engine: job.Engine, stderr: &bytes.Buffer{}}
	c.cmd = exec.CommandContext(ctx, program[0], Subcommand)
	c.cmd.Args[0] = program[len(program)-1]
	c.cmd.Stderr = c.stderr
	c.cmd.WaitDelay = time.Second
	stdin, err := c.cmd.StdinPipe()
	if err != nil {
		return nil, err
	}
	stdout, err := c.cmd.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if err := s.Spawn(c.cmd); err != nil {
		return nil, fmt.Errorf("start %s: %w", program[0], err)
	}
	c.stdin, c.requests, c.responses = stdin, json.NewEncoder(stdin), json.NewDecoder(stdout)
	if _, err := c.call(ctx, job); err != nil {
		return nil, errors.Join(err, c.Close())
	}
	return c, nil
}

// Run has the clients perform a step.
func (c *Process) Run(ctx context.Context, s Step) (Result, error) {
	load, err := c.call(ctx, s)
	if err == nil && load == nil {
		err = fmt.Errorf("%s: no figures came of a step", c.engine)
	}
	if err != nil {
		return Result{}, err
	}
	return *load, nil
}

func (c *Process) call(ctx context.Context, order any) (*Result, error) {
	_ = c.requests.Encode(order) // a process that has ended says why by its answer, or by its end
	var a response
	err := c.responses.Decode(&a)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		why := c.Close()
		return nil, fmt.Errorf("%s: the process of its clients (%s) ended without an answer: %w", c.engine, filepath.Base(c.cmd.Path), errors.Join(err, why))
	case a.Error != "":
		return nil, fmt.Errorf("%s: %s", c.engine, a.Error)
	}
	return a.Result, nil
}

// Close lets the process end.
func (c *Process) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	_ = c.stdin.Close()
	if err := c.cmd.Wait(); err != nil && c.cmd.ProcessState != nil && c.cmd.ProcessState.Exited() {
		return fmt.Errorf("%s: the process of its clients: %w: %s", c.engine, err, lastLine(c.stderr.String()))
	}
	return nil
}

func lastLine(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return lines[len(lines)-1]
}
