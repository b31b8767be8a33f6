package transport

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestLinkReplacedWhileWaiting covers a caller that wakes up after the connection it waited for has
// already broken, when the route has neither a link nor an error.
func TestLinkReplacedWhileWaiting(t *testing.T) {
	finished := make(chan struct{})
	close(finished)
	c := &Client{routes: map[endpoint]*route{{node: 2}: {connecting: finished}}}
	c.opts.Node = newFakeNode(1, "")
	_, err := c.link(t.Context(), 2)
	require.ErrorIs(t, err, core.ErrRefused)
}
