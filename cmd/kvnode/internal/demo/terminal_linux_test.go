package demo

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/cmd/internal/ctl"
)

// openTerminal returns both ends of a new pseudo-terminal.
func openTerminal(t *testing.T) (terminal, keyboard *os.File) {
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = keyboard.Close() })
	require.NoError(t, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0))
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	require.NoError(t, err)
	terminal, err = os.OpenFile(fmt.Sprintf("/dev/pts/%d", number), os.O_RDWR, 0)
	require.NoError(t, err)
	t.Cleanup(func() { _ = terminal.Close() })
	return terminal, keyboard
}

// screen collects the output of a terminal.
type screen struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (s *screen) Write(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.text.Write(b)
}

func (s *screen) String() string {
	s.mu.Lock()
	defer s.mu.Unlock()
	return strings.ReplaceAll(s.text.String(), "\r", "")
}

// runTyped runs the shell on a terminal and types each element of keys at the next prompt. It
// returns the terminal's output.
func runTyped(t *testing.T, keys ...string) (seen string, err error) {
	terminal, keyboard := openTerminal(t)
	var out screen
	var wg sync.WaitGroup
	wg.Go(func() { _, _ = io.Copy(&out, keyboard) }) // fails when the terminal is closed
	wg.Go(func() {
		for i, k := range keys {
			for range 1000 {
				if strings.Count(out.String(), "> ") > i && strings.HasSuffix(out.String(), "> ") {
					break
				}
				time.Sleep(5 * time.Millisecond)
			}
			_, _ = keyboard.WriteString(k) // a failed write shows up in the output
		}
	})
	ctx, cancel := context.WithTimeout(context.Background(), 20*time.Second)
	defer cancel()
	err = newFake(t, 3).shell(terminal).interact(ctx, terminal)
	require.NoError(t, terminal.Close())
	wg.Wait()
	return out.String(), err
}

func TestTypedStatements(t *testing.T) {
	seen, err := runTyped(t, "put a 1; get a\r", "\\kill\r", "\\ki\t2\r", "\x1b[A\r", "\x04")
	require.NoError(t, err)
	require.Contains(t, seen, `n1 runs ["put" "a" "1"]`+"\n"+`n1 runs ["get" "a"]`+"\n> ")
	require.Contains(t, seen, "missing argument N")
	require.Contains(t, seen, "n2 is killed\n> ")
	require.True(t, strings.HasSuffix(seen, "failed: n2 is killed\n> \n"), "the up arrow should recall the last statement: %q", seen)

	seen, err = runTyped(t, "\\quit\r")
	require.NoError(t, err)
	require.True(t, strings.HasSuffix(seen, `\quit`+"\n"), "%q", seen)

	_, err = runTyped(t, "get a\x03")
	require.NoError(t, err, "Ctrl-C should end the shell")
}

// Cancelling the context ends a shell that is waiting for input.
func TestInterruptedTerminal(t *testing.T) {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	terminal, _ := openTerminal(t)
	sh := newFake(t, 3).shell(terminal)
	require.ErrorIs(t, sh.interact(ctx, terminal), context.Canceled)

	ctx, cancel = context.WithCancel(context.Background())
	done := make(chan error)
	go func() { done <- sh.interact(ctx, terminal) }()
	cancel()
	require.ErrorIs(t, <-done, context.Canceled)
}

// SIGINT ends a command that runs until it is interrupted, and skips the rest of its line.
func TestInterruptedLine(t *testing.T) {
	var out bytes.Buffer
	sh := newShell(newFake(t, 3), &out)
	sh.kvctl = func(ctx context.Context, _ []string, _ ctl.Options) int {
		require.NoError(t, unix.Kill(os.Getpid(), unix.SIGINT))
		<-ctx.Done()
		return exitOK
	}
	require.False(t, sh.execLine(t.Context(), `watch a; \quit`))
	require.True(t, sh.execLine(t.Context(), `\quit`))
}
