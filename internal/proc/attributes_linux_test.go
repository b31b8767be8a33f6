package proc

import (
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestLateTimers: a program has the slack that it was started with, and the next one the usual again.
func TestLateTimers(t *testing.T) {
	s := NewSpawner()
	t.Cleanup(s.Close)
	slack := func(start func(*exec.Cmd) error) string {
		out := &strings.Builder{}
		cmd := exec.Command("cat", "/proc/self/timerslack_ns")
		cmd.Stdout = out
		require.NoError(t, start(cmd))
		require.NoError(t, cmd.Wait())
		return out.String()
	}
	usual := slack(s.Spawn)
	require.NotEqual(t, "1000000\n", usual)
	require.Equal(t, "1000000\n", slack(s.SpawnLate))
	require.Equal(t, usual, slack(s.Spawn))
}
