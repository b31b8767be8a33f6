package gossip

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// TestFollowKey checks that nodes one step apart can talk, and that replaced keys stop working.
func TestFollowKey(t *testing.T) {
	key := func(b byte) []byte { return bytes.Repeat([]byte{b}, 32) }
	start := func(id uint64, key []byte) *Gossip {
		g, err := Start(Options{ClusterID: "c", Node: id, Name: fmt.Sprint("n", id), Bind: "127.0.0.1:0", Key: key})
		require.NoError(t, err)
		t.Cleanup(func() { _ = g.Close() })
		return g
	}
	a, b, now := start(1, key(1)), start(2, key(1)), time.Now()
	requireJoin := func(g *Gossip) {
		require.Eventually(t, func() bool { return g.Join([]string{a.Addr()}) == nil }, time.Minute, time.Millisecond)
	}
	for _, k := range []byte{2, 2, 3, 3, 3} { // the second rotation interrupts the first
		for _, g := range []*Gossip{a, b} {
			require.NoError(t, g.FollowKey(key(k), now))
			requireJoin(b)
		}
		now = now.Add(keyGrace)
	}
	require.Equal(t, [][]byte{key(3)}, a.keyring.GetKeys())
	require.Error(t, start(3, key(1)).Join([]string{a.Addr()}))
	requireJoin(start(4, key(3)))
}
