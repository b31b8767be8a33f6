package gossip

import (
	"math"
	"strings"
	"testing"

	"github.com/hashicorp/memberlist"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// FuzzMeta checks that node metadata is either rejected or survives a round trip.
func FuzzMeta(f *testing.F) {
	state := core.NodeState{Epoch: 7, Incarnation: 2, DataBytes: 1 << 40, HintBytes: 5, Release: "1.0.0", RESP: "db1:6379", Problems: "2 disk_full \n"}
	f.Add(encodeMeta(core.Peer{Node: 3, State: state, Versions: version.Supported()}))
	f.Add([]byte{metaVersion, 0, 0, 0, 0, 0})
	f.Add([]byte{metaVersion + 1})
	f.Fuzz(func(t *testing.T, b []byte) {
		p, err := parseMeta(b)
		if err != nil || len(p.State.Release) > maxReleaseBytes || len(p.State.Problems)+len(p.State.RESP) > core.MaxProblemBytes {
			return
		}
		require.NotZero(t, p.Node)
		again, err := parseMeta(encodeMeta(p))
		require.NoError(t, err)
		require.Equal(t, p, again)
	})
}

// TestMetaFits checks the size limit, beyond which memberlist panics.
func TestMetaFits(t *testing.T) {
	const most = math.MaxUint64
	long := strings.Repeat("x", 1000)
	state := core.NodeState{Epoch: most, Incarnation: most, DataBytes: most, HintBytes: most, Release: long, Problems: long}
	state.WriteDelay, state.Slow = math.MaxInt64, true
	for size := range len(long) {
		state.RESP = long[:size]
		b := encodeMeta(core.Peer{Node: most, State: state, Versions: version.Window{Min: math.MaxUint32 - 1, Max: math.MaxUint32}})
		require.LessOrEqual(t, len(b), memberlist.MetaMaxSize)
	}
}

func TestPeerVersions(t *testing.T) {
	filter, last := aliveFilter{&Gossip{opts: Options{Node: 1, Name: "n1"}}}, version.Supported().Max
	alive := func(w version.Window) error {
		meta := append(encodeMeta(core.Peer{Node: 2, Versions: w}), "a later field"...)
		return filter.NotifyAlive(&memberlist.Node{Name: "n2", Meta: meta})
	}
	require.NoError(t, alive(version.Window{Min: last, Max: last + 1}))
	require.ErrorIs(t, alive(version.Window{Min: last + 1, Max: last + 2}), version.ErrIncompatible)
}
