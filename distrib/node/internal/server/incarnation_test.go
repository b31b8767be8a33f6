package server

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

// startEmpty starts n1 without its store and without etcd. Its peer reports known.
func startEmpty(t *testing.T, known uint64, now time.Time) *Server {
	peer := fakeNetwork{hello: func(context.Context, *api.HelloRequest) (*api.HelloResponse, error) {
		return &api.HelloResponse{KnownId: 1, KnownIncarnation: known, NowMs: now.UnixMilli()}, nil
	}}
	s := New(Options{
		Self: n1, Store: memStore{storetest.NewMem()}, Network: peer, Metadata: downMetadata{cached: twoNodes()},
		Now: func() time.Time { return now },
	})
	s.view.Store(newView(twoNodes(), 0))
	require.NoError(t, s.startIncarnation(t.Context()))
	require.NoError(t, s.openStorage())
	return s
}

func TestSecondLossSupersedesUnknownFirst(t *testing.T) {
	first := startEmpty(t, 1, time.Unix(1e9, 0))
	restart, err := replica.NextIncarnation(first.Store(), 0)
	require.NoError(t, err)
	second := startEmpty(t, 1, time.Unix(1e9+60, 0))
	stored, err := recovery.Inspect(second.Store())
	require.NoError(t, err)
	require.False(t, stored.IsStale(recovery.ClusterInfo{Incarnation: restart.Incarnation()}), "the node would discard its current store")
}

func TestThirdLossSupersedesUnknownSecond(t *testing.T) {
	first := startEmpty(t, 1, time.Unix(1e9, 0)).Self().Incarnation
	second := startEmpty(t, first, time.Unix(1e9+60, 0)).Self().Incarnation
	third := startEmpty(t, 1, time.Unix(1e9+120, 0)).Self().Incarnation
	require.IsIncreasing(t, []uint64{first, second, third})
}

func TestLossSupersedesUnknownFirstStart(t *testing.T) {
	s := startEmpty(t, 0, time.Unix(1e9, 0))
	require.False(t, s.Decision.Lost, "no peer knows of a start")
	require.Greater(t, s.Self().Incarnation, uint64(1e9))
}

func TestRepeatedIncarnationHasNewBallots(t *testing.T) {
	first := startEmpty(t, 1, time.Unix(1e9, 0))
	second := startEmpty(t, 1, time.Unix(1e9, 1))
	require.Equal(t, first.Self().Incarnation, second.Self().Incarnation)
	require.NotEqual(t, first.actorEpochs.StartID(), second.actorEpochs.StartID())
}

// latePeers has n2, which knows of no start of n1, and n3, which is down until n3Up.
type latePeers struct {
	Network
	n3Up      time.Time
	knownToN3 uint64
	noClocks  bool // as in release 0.2.0
}

func (p latePeers) Hello(_ context.Context, addr string, _ *api.HelloRequest) (*api.HelloResponse, string, error) {
	h := &api.HelloResponse{Self: &api.Member{Name: "n2"}, KnownId: 1}
	if !p.noClocks {
		h.NowMs = time.Now().UnixMilli()
	}
	if addr == n2.Addr {
		return h, "", nil
	}
	if time.Now().Before(p.n3Up) {
		return nil, "", errors.New("down")
	}
	h.Self.Name = "n3"
	h.KnownIncarnation = p.knownToN3
	return h, "", nil
}

// freshMetadata confirms a view that has a revision.
type freshMetadata struct{ downMetadata }

func (freshMetadata) Stale() error { return nil }

func (freshMetadata) Load(context.Context) (*core.Topology, int64, error) {
	return nil, 0, errors.New("timeout")
}

func TestLossWithoutUsableTime(t *testing.T) {
	const (
		afterOneMinute = 946_684_800 + 60 // synctest starts in the year 2000
		future         = 2_000_000_000
	)
	for name, c := range map[string]struct {
		clockError time.Duration
		inEtcd     uint64 // n1's incarnation, or 0 if etcd is down
		peers      latePeers
		want       uint64 // 0 if the node must not start
	}{
		"slow clock":              {clockError: -time.Hour, peers: latePeers{knownToN3: 7}, want: afterOneMinute + 1},
		"fast clock":              {clockError: time.Hour, peers: latePeers{knownToN3: 7}, want: afterOneMinute + 1},
		"only its own clock":      {clockError: time.Hour, inEtcd: 1, peers: latePeers{knownToN3: 7, noClocks: true}, want: 8},
		"neither clocks nor etcd": {peers: latePeers{knownToN3: 7, noClocks: true}},
		"future incarnation":      {inEtcd: future, peers: latePeers{knownToN3: future + 5000}, want: future + 5001},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := topology.AddNode(twoNodes(), core.Member{Name: "n3", Addr: "n3:1", Weight: n2.Weight})
				cluster.Members[0].Incarnation = c.inEtcd
				c.peers.n3Up = time.Now().Add(time.Minute)
				s := New(Options{
					Self: n1, Store: memStore{storetest.NewMem()}, Network: c.peers, Metadata: freshMetadata{downMetadata{cached: cluster}},
					Now: func() time.Time { return time.Now().Add(c.clockError) },
				})
				s.view.Store(newView(cluster, int64(c.inEtcd)))
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				err := s.startIncarnation(ctx)
				if c.want == 0 {
					require.ErrorIs(t, err, errNoAgreedTime)
					return
				}
				require.NoError(t, err)
				require.Equal(t, c.want, s.Self().Incarnation)
				require.True(t, s.Decision.Lost, "n3 knows of an earlier start")
			})
		})
	}
}
