package proc

import (
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testenv"
)

func TestCPUTime(t *testing.T) {
	got, err := parseStat([]byte("42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 250 50 7 8 20 0 1 0 100 1 1"))
	require.NoError(t, err)
	require.Equal(t, 3*time.Second, got)
	_, err = parseStat([]byte("42 (a) S 1"))
	require.ErrorContains(t, err, "2 fields")
	testenv.Linux(t, "/proc")
	_, err = CPUTime(os.Getpid())
	require.NoError(t, err)
}
