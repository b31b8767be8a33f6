// Package script runs the Lua scripts of EVAL in worker processes.
//
//	pool := script.NewPool([]string{"kvnode", "script-worker"}, 0) // that command calls Serve
//	defer pool.Close()
//	result, err := pool.Run(ctx, &script.Request{Source: source, Keys: keys, Entries: entries}, reserve)
//
// A script is a pure function of its keys' states. The worker receives those states and returns the
// new ones. If the script needs another key, the worker only names it. Its Lua environment has no
// functions for files, processes or the network.
//
// A separate process is needed because gopher-lua cannot limit a script's memory, and cannot
// interrupt a pattern match. A worker exits if a script exceeds a limit, and the pool replaces it.
//
// A Pool is safe for concurrent use.
package script

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Request is a script with its input.
type Request struct {
	Tenant      string // the pool shares its workers between tenants
	Source      []byte
	CompileOnly bool
	Keys, Args  [][]byte
	Entries     Entries // the keys that the script can use
	Now         int64   // as in command.Entry
	Database    int     // as in command.Call
	ReadOnly    bool    // commands that write fail
	Seed        uint64  // for all random choices, so that a rerun asks for the same keys

	used     [][]byte   // the distinct keys of the commands so far
	lacksKey bool       // one of them has no entry
	random   *rand.Rand // for the commands
}

// Entries holds the states of keys.
type Entries map[string]*command.Entry

// Entry implements command.Keyspace.
func (r *Request) Entry(key []byte) *command.Entry {
	if key == nil {
		return &command.Entry{Now: r.Now}
	}
	return r.Entries[string(key)]
}

// Result is the output of a script. As in Redis, a script that raises an error keeps its writes.
type Result struct {
	Reply   command.Reply
	Written Entries
	// Needed, if not empty, means that the script has stopped at a command on a key that
	// Request.Entries lacks. It lists the keys of that command and of all earlier ones. The other
	// fields are then empty.
	Needed [][]byte
}

const (
	// Workers is the most processes that a Pool runs.
	Workers = fastWorkers + slowWorkers
	// MinMemory is the lowest memory limit of a worker, in bytes.
	MinMemory = 32 << 20
	// MaxMemory is the highest one.
	MaxMemory = 128 << 20
)

const (
	fastWorkers, slowWorkers = 3, 2
	// timeSlice and timeLimit are CPU time, so that a busy machine does not affect short scripts.
	timeSlice = 10 * time.Millisecond
	timeLimit = time.Second
	// killAfter is the time after which the pool kills a worker that has not stopped by itself.
	killAfter = 10 * time.Second

	// The exit codes of a worker whose script has exceeded a limit.
	exitTime, exitMemory, exitSlice = 10, 11, 12

	errSlice command.Error = "ERR the script exceeded its time slice" // never reaches a client
	errTime  command.Error = "ERR the script exceeded the time limit of 1 s; nothing was written"
)

// Pool is a bounded set of workers, which it starts on demand.
type Pool struct {
	command    []string
	memory     int64 // of each worker
	fast, slow *lane
}

// NewPool returns a pool whose workers run the given command, which must call Serve. Each may use
// the given bytes of memory, or MaxMemory if that is 0.
func NewPool(command []string, memory int64) *Pool {
	return &Pool{command: command, memory: cmp.Or(memory, MaxMemory), fast: newLane(fastWorkers), slow: newLane(slowWorkers)}
}

// Run executes a script. ctx limits only the waits for a free worker. Run does not retain r.
//
// Before Run allocates the result, it calls reserve with the size of the reply and of the new
// values. It does so at most once, on the caller's goroutine, and reserve must not block. If
// reserve fails, Run returns that error. Any other error is a command.Error. The caller owns the
// reservation, even if Run fails afterwards.
func (p *Pool) Run(ctx context.Context, r *Request, reserve func(bytes int) error) (*Result, error) {
	if len(p.command) == 0 {
		return nil, command.Error("ERR scripts are not supported by this node: the program that embeds it must set node.Config.ScriptWorker")
	}
	runIn := func(l *lane) (*Result, error) {
		return l.withWorker(ctx, r, func(w *worker) (*Result, error) { return w.run(p, r, l == p.fast, reserve) })
	}
	result, err := runIn(p.fast)
	if errors.Is(err, errSlice) {
		return runIn(p.slow)
	}
	return result, err
}

// Close waits for the running scripts and stops the workers. Run must not be called afterwards.
func (p *Pool) Close() {
	for _, l := range []*lane{p.fast, p.slow} {
		for range cap(l.idle) {
			if w := <-l.idle; w.cmd != nil {
				_, _ = w.stop() // it has no state
			}
		}
	}
}

// worker is a worker process. The zero value is not running.
type worker struct {
	cmd    *exec.Cmd
	memory int64
	*pipe
}

func (w *worker) start(p *Pool) error {
	cmd := exec.Command(p.command[0], p.command[1:]...)
	cmd.Env = []string{
		"GOMAXPROCS=2",                        // one for the script, and one to enforce its limits
		fmt.Sprint("GOMEMLIMIT=", p.memory/2), // see memoryLimit
	}
	stdin, inErr := cmd.StdinPipe()
	stdout, outErr := cmd.StdoutPipe()
	if err := errors.Join(inErr, outErr); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	*w = worker{cmd: cmd, memory: p.memory, pipe: newPipe(stdout, stdin)}
	return nil
}

func (w *worker) run(p *Pool, r *Request, sliced bool, reserve func(int) error) (result *Result, err error) {
	fresh := w.cmd == nil
	if fresh {
		if err := w.start(p); err != nil {
			return nil, command.Errorf("ERR start a script worker: %v", err)
		}
	}
	process := w.cmd.Process
	defer time.AfterFunc(killAfter, func() { _ = process.Kill() }).Stop()
	w.sendRequest(r, sliced)
	size := w.receive().Int
	if w.err != nil {
		if exceeded, err := w.stop(); exceeded || fresh {
			return nil, err
		}
		return w.run(p, r, sliced, reserve) // the process may have been killed while it was idle
	}
	if size == sliceExceeded {
		return nil, errSlice
	}
	if size > maxResultBytes { // copies share memory in the worker, but decoding would allocate each
		_, _ = w.stop() // the worker has not failed, so the error is meaningless
		return nil, command.ErrTooManyBytes
	}
	err = reserve(int(size))
	if err == nil {
		result = w.receiveResult()
	} else {
		w.discard()
	}
	if w.err != nil {
		_, reason := w.stop()
		return nil, cmp.Or(err, reason)
	}
	return result, err
}

// stop ends the process. It returns the reason for its exit, and whether that is a script's limit.
func (w *worker) stop() (exceeded bool, reason error) {
	cmd := w.cmd
	memory := w.memory
	*w = worker{}
	_ = cmd.Process.Kill() // fails if the process has exited
	_ = cmd.Wait()         // ProcessState has the details
	switch cmd.ProcessState.ExitCode() {
	case exitSlice:
		return true, errSlice
	case exitTime:
		return true, errTime
	case exitMemory:
		return true, command.Errorf("ERR the script exceeded the memory limit of %d MiB; nothing was written", memory>>20)
	}
	return false, command.Errorf("ERR the script's worker failed, probably for lack of memory (%v); nothing was written", cmd.ProcessState)
}
