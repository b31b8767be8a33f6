// Package proc supervises local server processes for the demo, the chaos tests and the cluster
// benchmark. It starts a server, waits until the server is ready, and kills, pauses or restarts it.
//
//	sup := proc.NewSupervisor()
//	defer sup.Close()
//	n1 := sup.Add("n1", filepath.Join(dir, "n1.log"))
//	err := n1.Start(ctx, proc.Command{Path: kvnode, Args: args})
//	addr := proc.Field(n1.ReadyLine(), "grpc")
//	n1.Kill()
//
// On Linux the kernel kills the servers when the supervising process dies. On other systems a
// server must exit when its standard input is closed.
//
// All methods are safe for concurrent use, except that calls that change the state of one Server
// must not overlap, and Close must not overlap with a Start.
package proc

import (
	"context"
	"errors"
	"os/exec"
	"runtime"
	"slices"
	"sync"
)

// Supervisor owns a set of servers.
type Supervisor struct {
	// Linux sends the parent-death signal when the thread that forked a child exits, and the Go
	// runtime may end a thread at any time. So one goroutine, locked to its thread, starts all
	// children. It receives its work from calls.
	calls  chan func()
	thread sync.WaitGroup

	mu      sync.Mutex // guards servers
	servers []*Server
}

// NewSupervisor returns a supervisor with no servers. The caller must call Close.
func NewSupervisor() *Supervisor {
	s := &Supervisor{calls: make(chan func())}
	s.thread.Go(func() {
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		for call := range s.calls {
			call()
		}
	})
	return s
}

// Add registers a server in state Stopped. Its standard output and standard error will be appended
// to the file log.
func (s *Supervisor) Add(name, log string) *Server {
	server := &Server{Name: name, log: log, supervisor: s, state: Stopped}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.servers = append(s.servers, server)
	return server
}

// Spawn starts a helper process that is not a server. The caller must wait for cmd before it calls
// Close. Like a server, the process dies with this one and does not receive the terminal's Ctrl-C.
func (s *Supervisor) Spawn(cmd *exec.Cmd) error {
	cmd.SysProcAttr = attributes()
	result := make(chan error)
	s.calls <- func() { result <- cmd.Start() }
	return <-result
}

// StopAll calls Stop concurrently on every server that is running or paused.
func (s *Supervisor) StopAll(ctx context.Context) error {
	return Parallel(s.list(), func(server *Server) error {
		if !server.State().Alive() {
			return nil
		}
		return server.Stop(ctx)
	})
}

// KillAll kills all servers concurrently and waits for them to exit.
func (s *Supervisor) KillAll() {
	var wg sync.WaitGroup
	for _, server := range s.list() {
		wg.Go(server.Kill)
	}
	wg.Wait()
}

// Close kills all servers and releases the supervisor's thread.
func (s *Supervisor) Close() {
	s.KillAll()
	close(s.calls)
	s.thread.Wait()
}

func (s *Supervisor) list() []*Server {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Clone(s.servers)
}

// Parallel calls f concurrently for every item, waits for all calls and joins their errors.
func Parallel[T any](items []T, f func(T) error) error {
	errs := make([]error, len(items))
	var wg sync.WaitGroup
	for i, item := range items {
		wg.Go(func() { errs[i] = f(item) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
