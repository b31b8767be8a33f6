package proc

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestParseStat(t *testing.T) {
	got, err := parseStat([]byte("42 (a) b (c) S 1 42 42 0 -1 4194560 1 2 3 4 250 50 7 8 20 0 1 0 100 1 1"))
	require.NoError(t, err)
	require.Equal(t, 3*time.Second, got)
	_, err = parseStat([]byte("42 (a) S 1"))
	require.ErrorContains(t, err, "2 fields")
}

func TestUsageSurvivesRestart(t *testing.T) {
	testenv.Linux(t, "/proc")
	s := startShell(t, serveScript)
	require.NoError(t, s.Stop(t.Context()))
	first, err := s.Usage()
	require.NoError(t, err)
	require.Positive(t, first.CPU)

	require.NoError(t, s.Start(t.Context(), shell(serveScript)))
	both, err := s.Usage()
	require.NoError(t, err)
	require.GreaterOrEqual(t, both.CPU, first.CPU)
}
