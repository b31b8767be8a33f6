package main

import (
	"bufio"
	"context"
	"io"
	"net"
	"os"
	"os/exec"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestAwaitStartup(t *testing.T) {
	for name, test := range map[string]struct {
		takes        time.Duration
		result, want error
		started      []time.Duration
	}{
		"serves":         {time.Second, nil, nil, []time.Duration{time.Second}},
		"fails":          {time.Second, io.EOF, io.EOF, nil},
		"heals":          {10 * time.Hour, nil, nil, []time.Duration{startupGrace}},
		"ignores a stop": {48 * time.Hour, nil, context.DeadlineExceeded, []time.Duration{startupGrace}},
	} {
		synctest.Test(t, func(t *testing.T) {
			defer time.Sleep(test.takes) // an abandoned startup must end within the bubble
			ctx, cancel := context.WithTimeout(t.Context(), 24*time.Hour)
			defer cancel()
			began := time.Now()
			var started []time.Duration
			err := awaitStartup(ctx, func() error {
				time.Sleep(test.takes)
				return test.result
			}, func() { started = append(started, time.Since(began)) })
			require.Equal(t, test.want, err, name)
			require.Equal(t, test.started, started, name)
		})
	}
}

// TestUnitRestartsOnlyAfterCrash takes the place of systemd.
func TestUnitRestartsOnlyAfterCrash(t *testing.T) {
	unit, err := os.ReadFile("../../deploy/systemd/kvnode.service")
	require.NoError(t, err)
	directive := func(name string) string {
		match := regexp.MustCompile("(?m)^" + name + "=(.*)").FindSubmatch(unit)
		require.NotNil(t, match, name)
		return string(match[1])
	}
	require.Equal(t, "always", directive("Restart"), "SIGHUP ends a node with exit code 0")
	t.Chdir(t.TempDir())
	command := func(flags string) *exec.Cmd {
		cmd := exec.CommandContext(t.Context(), "sh", "-c", "ulimit -c 0; exec kvnode start --listen 127.0.0.1:0 "+flags)
		cmd.Env = append(os.Environ(), directive("Environment"), "NOTIFY_SOCKET=notify")
		return cmd
	}
	systemd, err := net.ListenPacket("unixgram", "notify")
	require.NoError(t, err)
	defer systemd.Close()

	cmd := command("--name n1 --dir d --bootstrap-expect 1")
	stdout, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	_, err = bufio.NewReader(stdout).ReadString('\n')
	require.NoError(t, err)
	require.NoError(t, systemd.SetReadDeadline(time.Now().Add(time.Minute)))
	message := make([]byte, 64)
	size, _, err := systemd.ReadFrom(message)
	require.NoError(t, err)
	require.Equal(t, "READY=1", string(message[:size]))

	final := strings.Fields(directive("RestartPreventExitStatus"))
	require.NoError(t, cmd.Process.Signal(syscall.SIGSEGV))
	require.Error(t, cmd.Wait())
	require.NotContains(t, final, strconv.Itoa(cmd.ProcessState.ExitCode()))

	for _, flags := range []string{"--name n1 --dir d --memroy 1GiB", "--name n2 --dir d", "--name n1 --dir empty", "--name n1 --dir /dev/null/d"} {
		cmd := command(flags)
		output, _ := cmd.CombinedOutput()
		require.Contains(t, final, strconv.Itoa(cmd.ProcessState.ExitCode()), "%s", output)
	}
}
