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

	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// Process is a handle to a load generator that runs as a child process. It is not safe for
// concurrent use.
type Process struct {
	engine    string
	cmd       *exec.Cmd
	requests  *json.Encoder
	stdin     io.Closer
	responses *json.Decoder
	stderr    *bytes.Buffer // may be read only after the process has exited
	closed    bool
}

// Start starts a load generator and waits until it has connected to the servers. program holds the
// executable's path, optionally followed by its argv[0]. The process is killed when ctx ends.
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

// Run sends a step to the load generator and waits for the result.
func (c *Process) Run(ctx context.Context, s Step) (Result, error) {
	result, err := c.call(ctx, s)
	if err == nil && result == nil {
		err = fmt.Errorf("%s: the load generator returned no result for a step", c.engine)
	}
	if err != nil {
		return Result{}, err
	}
	return *result, nil
}

func (c *Process) call(ctx context.Context, request any) (*Result, error) {
	_ = c.requests.Encode(request) // if the process has exited, the read below reports why
	var a response
	err := c.responses.Decode(&a)
	switch {
	case ctx.Err() != nil:
		return nil, context.Cause(ctx)
	case err != nil:
		exitErr := c.Close()
		return nil, fmt.Errorf("%s: load generator %s exited without responding: %w", c.engine, filepath.Base(c.cmd.Path), errors.Join(err, exitErr))
	case a.Error != "":
		return nil, fmt.Errorf("%s: %s", c.engine, a.Error)
	}
	return a.Result, nil
}

// Close closes the standard input of the process and waits for it to exit.
func (c *Process) Close() error {
	if c.closed {
		return nil
	}
	c.closed = true
	_ = c.stdin.Close()
	if err := c.cmd.Wait(); err != nil && c.cmd.ProcessState != nil && c.cmd.ProcessState.Exited() {
		return fmt.Errorf("%s: load generator failed: %w: %s", c.engine, err, lastLine(c.stderr.String()))
	}
	return nil
}

func lastLine(s string) string {
	lines := strings.Split(strings.TrimSpace(s), "\n")
	return lines[len(lines)-1]
}
