// Package script runs the Lua scripts of EVAL in worker processes.
//
//	pool := script.NewPool([]string{"kvnode", "script-worker"}) // that command calls Serve
//	defer pool.Close()
//	result, err := pool.Run(ctx, &script.Request{Source: source, Keys: keys, Entry: entry})
//
// A script is a pure function of one key's state. The worker receives that state and returns the
// new one, so it has no way to reach another key. Its Lua environment has no functions for files,
// processes or the network.
//
// A separate process is needed because gopher-lua cannot limit a script's memory, and cannot
// interrupt a pattern match. A worker exits if a script exceeds a limit, and the pool replaces it.
//
// A Pool is safe for concurrent use.
package script

import (
	"context"
	"encoding/gob"
	"errors"
	"fmt"
	"os/exec"
	"runtime"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

// Request is a script with its input.
type Request struct {
	Source      []byte
	CompileOnly bool
	Keys, Args  [][]byte // all Keys are the key of Entry
	Entry       command.Entry
	ReadOnly    bool // commands that write fail

	raised    string            // the latest error that redis.call has raised in the worker
	selection command.Selection // scripts cannot select, and pcall lets them ignore that
}

// Result is the output of a script. As in Redis, a script that raises an error keeps its writes.
type Result struct {
	Reply command.Reply
	Entry command.Entry // only valid if Entry.Written is set
}

const (
	timeLimit   = time.Second
	memoryLimit = 128 << 20
	// killAfter is the time after which the pool kills a worker that has not stopped by itself.
	killAfter = 10 * time.Second

	// The exit codes of a worker whose script has exceeded a limit.
	exitTime, exitMemory = 10, 11

	errTime   command.Error = "ERR the script exceeded the time limit of 1 s; nothing was written"
	errMemory command.Error = "ERR the script exceeded the memory limit of 128 MiB; nothing was written"
)

// Pool is a bounded set of workers, which it starts on demand.
type Pool struct {
	command []string
	idle    chan *worker // has nil for each worker that is not running
}

// NewPool returns a pool whose workers run the given command, which must call Serve.
func NewPool(command []string) *Pool {
	p := &Pool{command: command, idle: make(chan *worker, min(max(runtime.GOMAXPROCS(0), 2), 4))}
	for range cap(p.idle) {
		p.idle <- nil
	}
	return p
}

// Run executes a script. ctx limits only the wait for a free worker. The error is a command.Error.
func (p *Pool) Run(ctx context.Context, r *Request) (*Result, error) {
	if len(p.command) == 0 {
		return nil, command.Error("ERR scripts are not supported by this node: the program that embeds it must set node.Config.ScriptWorker")
	}
	var w *worker
	select {
	case w = <-p.idle:
	case <-ctx.Done():
		return nil, command.Error("TRYAGAIN all script workers are busy; nothing was written")
	}
	defer func() { p.idle <- w }()
	for {
		fresh := w == nil
		if fresh {
			var err error
			if w, err = startWorker(p.command); err != nil {
				return nil, command.Errorf("ERR start a script worker: %v", err)
			}
		}
		result, err := w.run(r)
		if err == nil {
			return result, nil
		}
		err, w = w.stop(), nil
		if _, exceeded := err.(command.Error); exceeded {
			return nil, err
		}
		if fresh { // otherwise the worker may have been killed while it was idle
			return nil, command.Errorf("ERR the script's worker failed, probably for lack of memory (%v); nothing was written", err)
		}
	}
}

// Close waits for the running scripts and stops the workers. Run must not be called afterwards.
func (p *Pool) Close() {
	for range cap(p.idle) {
		if w := <-p.idle; w != nil {
			_ = w.stop() // it has no state
		}
	}
}

// worker is a running worker process.
type worker struct {
	cmd      *exec.Cmd
	requests *gob.Encoder
	results  *gob.Decoder
}

func startWorker(command []string) (*worker, error) {
	cmd := exec.Command(command[0], command[1:]...)
	cmd.Env = []string{"GOMAXPROCS=2"} // one for the script, and one to enforce its limits
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return nil, err
	}
	return &worker{cmd, gob.NewEncoder(stdin), gob.NewDecoder(stdout)}, cmd.Start()
}

func (w *worker) run(r *Request) (*Result, error) {
	defer time.AfterFunc(killAfter, w.kill).Stop()
	if err := w.requests.Encode(r); err != nil {
		return nil, err
	}
	result := new(Result)
	return result, w.results.Decode(result)
}

func (w *worker) kill() { _ = w.cmd.Process.Kill() } // fails if the process has exited

// stop ends the process, and returns the reason for its exit. That is a command.Error if a script
// has exceeded a limit.
func (w *worker) stop() error {
	w.kill()
	_ = w.cmd.Wait() // ProcessState has the details
	switch w.cmd.ProcessState.ExitCode() {
	case exitTime:
		return errTime
	case exitMemory:
		return errMemory
	}
	return fmt.Errorf("%v", w.cmd.ProcessState)
}
