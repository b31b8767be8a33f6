package gossip

import (
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestUnknownPeer checks that an unknown peer counts as Up, and that request outcomes apply to it.
func TestUnknownPeer(t *testing.T) {
	o := newFailureDetector(1, nil)
	require.Equal(t, core.Up, o.status(2).Liveness)
	now := time.Now()
	o.observe(2, core.ErrRefused, now)
	require.Equal(t, core.Down, o.status(2).Liveness, "a refused connection marks the peer down")
	o.observe(3, errors.New("lost"), now)
	require.Equal(t, core.Up, o.status(3).Liveness)
	o.markGone(4, "it left", now)
	require.Equal(t, core.PeerStatus{Liveness: core.Down, Since: now, Reason: "it left"}, o.status(4))
	o.markAlive(core.Peer{Node: 4, Name: "n4"}, now)
	require.Equal(t, core.Up, o.status(4).Liveness)
}

// TestPrune checks that removed nodes are pruned unless they are still gossiping.
func TestPrune(t *testing.T) {
	o, now := newFailureDetector(1, nil), time.Now()
	for id := uint64(2); id <= 4; id++ {
		o.markAlive(core.Peer{Node: id, Name: "n"}, now)
	}
	o.markGone(2, "it left", now)
	o.markGone(3, "it left", now)
	o.observe(5, core.ErrRefused, now)
	o.prune(func(node uint64) bool { return node != 3 })
	var left []uint64
	for _, m := range o.members() {
		left = append(left, m.Node)
	}
	require.ElementsMatch(t, []uint64{3, 4}, left)
}
