package service

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

func TestSiblingsWarning(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	var log strings.Builder
	c.server.opts.Logger = slog.New(slog.NewTextHandler(&log, nil))
	write := func(context []byte) []byte {
		r, err := c.server.Put(t.Context(), &api.PutRequest{Key: []byte("k"), Context: context})
		require.NoError(t, err)
		return r.Context
	}
	old := write(nil)
	for range distrib.SiblingWarningThreshold - 1 {
		write(old)
	}
	require.Empty(t, log.String())
	write(old)
	require.Contains(t, log.String(), "key=k siblings=25 limit=100")
	write(old)
	require.NotContains(t, log.String(), "siblings=26")
	c.advance(2 * siblingWarningInterval)
	write(old)
	require.Contains(t, log.String(), "siblings=27")
}
