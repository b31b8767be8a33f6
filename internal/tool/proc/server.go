package proc

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"
)

// State is the state of a server's process.
type State string

// The states of a server.
const (
	Running State = "running"
	Paused  State = "paused"  // frozen by Pause
	Killed  State = "killed"  // terminated by Kill
	Stopped State = "stopped" // shut down by Stop, or not yet started
	Exited  State = "exited"  // exited without being asked to
)

// Alive reports whether a process exists in this state.
func (s State) Alive() bool { return s == Running || s == Paused }

// Command describes how to start a server.
type Command struct {
	Path string
	Args []string
	Env  []string // added to the environment of this process
	// Ready reports whether a line of standard output announces that the server is ready. The
	// default accepts a line that starts with "ready ".
	Ready func(line string) bool
	// Timeout limits the wait for the ready line. The default is 30 seconds.
	Timeout time.Duration
}

// Server is a named program that can be started many times, with at most one process at a time.
type Server struct {
	Name       string
	log        string
	supervisor *Supervisor

	mu          sync.Mutex // guards the fields below
	state       State
	process     *process // the latest process, or nil before the first Start
	readyLine   string
	exitedUsage Usage // of the processes that have exited
}

// process is one execution of a server.
type process struct {
	cmd    *exec.Cmd
	stdin  io.Closer     // never written; the child reads EOF once this process has died
	ready  chan string   // receives the first ready line
	exited chan struct{} // closed once the child has exited and its output is in the log
}

// Start starts the server and waits until it prints its ready line. If the server exits first, or
// the timeout or ctx expires, Start leaves no process and returns an error with the end of the log.
func (s *Server) Start(ctx context.Context, c Command) error {
	if state := s.State(); state.Alive() {
		return fmt.Errorf("%s is %s", s.Name, state)
	}
	p, err := s.spawn(c)
	if err != nil {
		return fmt.Errorf("start %s: %w", s.Name, err)
	}
	timeout := cmp.Or(c.Timeout, 30*time.Second)
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("not ready after %s", timeout))
	defer cancel()
	select {
	case line := <-p.ready:
		s.mu.Lock()
		defer s.mu.Unlock()
		s.readyLine = line
		return nil
	case <-p.exited:
		err = fmt.Errorf("exited before it was ready: %s", p.cmd.ProcessState)
	case <-ctx.Done():
		err = context.Cause(ctx)
		s.Kill()
	}
	return s.withLog(fmt.Errorf("start %s: %w", s.Name, err))
}

// spawn starts a process and the goroutine that copies its output to the log and then reaps it.
func (s *Server) spawn(c Command) (*process, error) {
	log, err := os.OpenFile(s.log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o666)
	if err != nil {
		return nil, err
	}
	cmd := exec.Command(c.Path, c.Args...)
	cmd.Env, cmd.Stderr = append(os.Environ(), c.Env...), log
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	stdout, err := cmd.StdoutPipe()
	if err == nil {
		err = s.supervisor.Spawn(cmd)
	}
	if err != nil {
		return nil, errors.Join(err, log.Close())
	}
	if c.Ready == nil {
		c.Ready = func(line string) bool { return strings.HasPrefix(line, "ready ") }
	}
	p := &process{cmd: cmd, stdin: stdin, ready: make(chan string, 1), exited: make(chan struct{})}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.state, s.process = Running, p
	go func() {
		p.copyOutput(stdout, log, c.Ready)
		_ = cmd.Wait() // the exit status is in cmd.ProcessState
		_ = log.Close()
		s.recordUsage(cmd.ProcessState)
		s.transition(Exited)
		close(p.exited)
	}()
	return p, nil
}

// copyOutput copies stdout to log until EOF and sends the first ready line to p.ready.
func (p *process) copyOutput(stdout io.Reader, log io.Writer, isReady func(string) bool) {
	lines, ready := bufio.NewReader(stdout), false
	for {
		line, err := lines.ReadString('\n')
		_, _ = io.WriteString(log, line) // keep draining on a full disk, or the server would block
		if !ready && isReady(line) {
			ready = true
			p.ready <- line
		}
		if err != nil {
			return
		}
	}
}

// transition sets the state if the server is alive. It returns the latest process and the previous
// state.
func (s *Server) transition(to State) (p *process, from State) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if from = s.state; from.Alive() {
		s.state = to
	}
	return s.process, from
}

// Kill sends SIGKILL and waits for the process to exit. It does nothing if the server is not alive.
func (s *Server) Kill() {
	if p, from := s.transition(Killed); from.Alive() {
		p.kill()
	}
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // fails only if the process has already exited
	<-p.exited
}

// Stop sends SIGTERM, resumes the process if it is paused, and waits for it to exit. It kills the
// process when ctx expires. Stop returns an error if it had to kill the process or if the exit
// status is not 0, even if the process had already exited. After Kill or Stop it does nothing.
func (s *Server) Stop(ctx context.Context) error {
	p, from := s.transition(Stopped)
	if from == Killed || from == Stopped {
		return nil
	}
	_ = p.cmd.Process.Signal(syscall.SIGTERM) // fails only if the process has already exited
	_ = p.cmd.Process.Signal(syscall.SIGCONT)
	select {
	case <-p.exited:
	case <-ctx.Done():
		p.kill()
		return s.withLog(fmt.Errorf("stop %s: did not shut down in time and was killed: %w", s.Name, context.Cause(ctx)))
	}
	if !p.cmd.ProcessState.Success() {
		return s.withLog(fmt.Errorf("stop %s: %s", s.Name, p.cmd.ProcessState))
	}
	return nil
}

// Pause freezes the process with SIGSTOP. It returns an error if the server is not alive.
func (s *Server) Pause() error { return s.signal(syscall.SIGSTOP, Paused) }

// Resume unfreezes the process with SIGCONT. It returns an error if the server is not alive.
func (s *Server) Resume() error { return s.signal(syscall.SIGCONT, Running) }

func (s *Server) signal(sig syscall.Signal, to State) error {
	p, from := s.transition(to)
	if !from.Alive() {
		return fmt.Errorf("%s is %s", s.Name, from)
	}
	return p.cmd.Process.Signal(sig)
}

// State returns the current state.
func (s *Server) State() State {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.state
}

// Err returns an error with the exit status and the end of the log if the state is Exited, and nil
// otherwise.
func (s *Server) Err() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.state != Exited {
		return nil
	}
	return s.withLog(fmt.Errorf("%s exited unexpectedly: %s", s.Name, s.process.cmd.ProcessState))
}

// PID returns the ID of the latest process. The server must have been started.
func (s *Server) PID() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.process.cmd.Process.Pid
}

// ReadyLine returns the ready line of the latest successful Start.
func (s *Server) ReadyLine() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.readyLine
}
