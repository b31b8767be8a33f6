package ctl

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

func TestUnknownIncrementSuggestsItsRetry(t *testing.T) {
	unknown := &client.Error{Outcome: client.Unknown, Key: []byte("a#b#12"), OpID: distrib.OpID{15: 7}, Since: 98304001}
	code, suggestion := (&app{}).classify(suggestCounterRetry([]byte("a#b"), unknown))
	require.Equal(t, exitUnknown, code)
	require.Contains(t, suggestion, fmt.Sprintf("--shard 12 --op %032x --since 98304001", 7))
}
