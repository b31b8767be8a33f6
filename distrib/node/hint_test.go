package node

import (
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// TestHintsForRemovedNode checks that a node that is down holds back only the hints of its own
// keys. The other hints would otherwise block reaping for as long as any node is down.
func TestHintsForRemovedNode(t *testing.T) {
	t.Parallel()
	const removed = 99
	c := newTestCluster(t, 4)
	c.awaitGossip()
	c.change("n1", "n2", &api.Change{Kind: "join", Node: "n4"})
	c.awaitMember("n4")
	s, down := c.nodes["n1"].server, c.nodes["n4"].server.Self().ID
	c.crashAndDetect("n4", "n1")
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 1}, Counter: 1}, Value: distrib.Value{Data: []byte("v")}}}
	const keys = 100
	blocked := 0
	for i := range keys {
		key := fmt.Append(nil, "k", i)
		_, err := s.Hints.Merge(&core.MergeRequest{Key: key, Record: record, HintFor: removed})
		require.NoError(t, err)
		if slices.Contains(s.ReadRing().IDs(ring.TokenOf(key)), down) {
			blocked++
		}
	}
	require.True(t, 0 < blocked && blocked < keys, "n4 owns %d of %d keys", blocked, keys)
	remaining := func() (n int) {
		assert.NoError(t, s.Hints.Scan(removed, func([]byte) error {
			n++
			return nil
		}))
		return n
	}
	c.eventually("only the hints of n4's keys remain", func() bool { return remaining() == blocked })
	c.start("n4")
	c.eventually("all hints are delivered", func() bool { return remaining() == 0 })
}
