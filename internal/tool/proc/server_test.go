package proc

import (
	"context"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// serveScript announces that it is ready, and exits cleanly on SIGTERM.
const serveScript = `trap 'echo bye >&2; exit 0' TERM; echo ready now; while :; do sleep 0.01; done`

func shell(script string) Command { return Command{Path: "sh", Args: []string{"-c", script}} }

func newServer(t *testing.T) *Server {
	log := filepath.Join(t.TempDir(), "log")
	sup := NewSupervisor()
	t.Cleanup(sup.Close)
	return sup.Add("s1", log)
}

func startShell(t *testing.T, script string) *Server {
	s := newServer(t)
	require.NoError(t, s.Start(t.Context(), shell(script)))
	return s
}

func requireGone(t *testing.T, s *Server) {
	t.Helper()
	require.ErrorIs(t, syscall.Kill(s.PID(), 0), syscall.ESRCH)
}

func TestStop(t *testing.T) {
	s := startShell(t, serveScript)
	require.Equal(t, Running, s.State())
	require.NoError(t, s.Stop(t.Context()))
	require.Equal(t, Stopped, s.State())
	require.Equal(t, "  ready now\n  bye", s.LogTail())
	requireGone(t, s)
	require.NoError(t, s.Stop(t.Context()), "a second Stop does nothing")
}

func TestStopKillsOnTimeout(t *testing.T) {
	s := startShell(t, `trap '' TERM; echo ready now; while :; do sleep 0.01; done`)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	require.ErrorContains(t, s.Stop(ctx), "was killed")
	requireGone(t, s)
}

func TestKillPauseAndRestart(t *testing.T) {
	s := startShell(t, serveScript)
	require.EqualError(t, s.Start(t.Context(), shell(serveScript)), "s1 is running")
	require.NoError(t, s.Pause())
	require.Equal(t, Paused, s.State())
	require.NoError(t, s.Resume())
	require.Equal(t, Running, s.State())
	s.Kill()
	requireGone(t, s)
	require.NoError(t, s.Err(), "a kill is not an unexpected exit")
	require.EqualError(t, s.Pause(), "s1 is killed")

	require.NoError(t, s.Start(t.Context(), shell(serveScript)))
	require.NoError(t, s.Pause())
	require.NoError(t, s.supervisor.StopAll(t.Context()), "a paused server shuts down cleanly")
	require.Equal(t, "  ready now\n  ready now\n  bye", s.LogTail())
}

// A server that exits when its standard input closes counts as having exited unexpectedly.
func TestUnexpectedExit(t *testing.T) {
	s := startShell(t, `echo ready now; read line; exit 3`)
	require.NoError(t, s.Err())
	require.NoError(t, s.process.stdin.Close())
	<-s.process.exited
	require.Equal(t, Exited, s.State())
	require.ErrorContains(t, s.Err(), "s1 exited unexpectedly: exit status 3")
	require.ErrorContains(t, s.Stop(t.Context()), "exit status 3")
}

func TestFailedStart(t *testing.T) {
	s := newServer(t)
	err := s.Start(t.Context(), shell(`echo broken >&2; exit 3`))
	require.EqualError(t, err, "start s1: exited before it was ready: exit status 3; last lines of "+s.log+":\n  broken")
	require.Equal(t, Exited, s.State())

	silent := shell(`read line`)
	silent.Timeout = 10 * time.Millisecond
	require.ErrorContains(t, s.Start(t.Context(), silent), "not ready after 10ms")
	require.Equal(t, Killed, s.State())
	requireGone(t, s)

	require.ErrorIs(t, s.Start(t.Context(), Command{Path: s.log + ".missing"}), os.ErrNotExist)
}

func TestReadyLine(t *testing.T) {
	const script = `echo is ready grpc=0; echo; echo ready name=$NAME http=h:2 grpc=h:1; echo ready again; read line`
	s, c := newServer(t), shell(script)
	c.Env = []string{"NAME=n1"}
	require.NoError(t, s.Start(t.Context(), c))
	for key, want := range map[string]string{"name": "n1", "grpc": "h:1", "http": "h:2", "cluster": ""} {
		require.Equal(t, want, Field(s.ReadyLine(), key))
	}
	s.Kill()
	c.Ready = func(line string) bool { return strings.Contains(line, "ready") }
	require.NoError(t, s.Start(t.Context(), c))
	require.Equal(t, "is ready grpc=0\n", s.ReadyLine())
}

func TestLogTail(t *testing.T) {
	s := newServer(t)
	usual := strings.Repeat("time=1 msg=x\n", 20)
	stacks := strings.Repeat("goroutine 7 [running]:\n", 100)
	for text, want := range map[string]string{
		usual:                           "  " + strings.TrimSuffix(strings.ReplaceAll(strings.Repeat("time=1 msg=x\n", 8), "\n", "\n  "), "\n  "),
		usual + "panic: a\n\n" + stacks: "  panic: a\n  \n  goroutine 7 [running]:",
		usual + "panic: old\n" + stacks + usual + "y": "  time=1 msg=x",
	} {
		require.NoError(t, os.WriteFile(s.log, []byte(text), 0o600))
		got := s.LogTail()
		require.True(t, strings.HasPrefix(got, want), got)
		require.NotContains(t, got, "old")
	}
}
