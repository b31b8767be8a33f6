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
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/topology"
)

func threeNodes() *core.Topology {
	return topology.AddNode(twoNodes(), core.Member{Name: "n3", Addr: "n3:1", Weight: 1})
}

// recoveryCluster connects n1, n2 and n3, whose background loops do not run. It is also their
// metadata store.
type recoveryCluster struct {
	slowNetwork
	downMetadata
	servers   map[string]*Server // by address
	stored    *core.Topology
	downUntil time.Time
	onUpdate  func()
}

func newRecoveryCluster(t *testing.T) (c *recoveryCluster, s1, s2, s3 *Server) {
	c = &recoveryCluster{servers: map[string]*Server{}, stored: threeNodes(), onUpdate: func() {}}
	for _, m := range c.stored.Members {
		s := connectedServer(t, m, c)
		c.servers[m.Addr] = s
		s.started.Store(true)
		require.NoError(t, s.setView(c.stored, 0))
	}
	return c, c.servers["n1:1"], c.servers["n2:1"], c.servers["n3:1"]
}

func (c *recoveryCluster) Hello(context.Context, string, *api.HelloRequest) (*api.HelloResponse, string, error) {
	return nil, "", errors.New("no answer")
}

func (c *recoveryCluster) Stage(ctx context.Context, addr string, r *api.StageRequest) (*api.StageResponse, error) {
	c.servers[addr].onTopology(c.stored, 0)
	return c.servers[addr].Stage(ctx, r)
}

func (c *recoveryCluster) Member() core.EtcdMember { return core.EtcdMember{} }
func (c *recoveryCluster) Stale() error            { return nil }

func (c *recoveryCluster) Load(context.Context) (*core.Topology, int64, error) {
	if time.Now().Before(c.downUntil) {
		return nil, 0, core.ErrMetaDown
	}
	return c.stored, 1, nil
}

func (c *recoveryCluster) Update(_ context.Context, t *core.Topology, _ int64) (int64, error) {
	c.stored = t
	c.onUpdate()
	return 1, nil
}

// loseDisk puts s into the state that it has after a start with an empty directory.
func loseDisk(t *testing.T, s *Server) {
	err := errors.Join(s.Recovery.SetRebuild(recovery.RebuildFromAll), s.Recovery.Rejoin(s.epoch()), recovery.MarkLoss(s.Store(), &recovery.Loss{}))
	require.NoError(t, err)
	s.Recovery, err = recovery.OpenTracker(s.Store())
	require.NoError(t, err)
}

func TestRecoverReportsCorruptRanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, s1, s2, _ := newRecoveryCluster(t)
		require.NoError(t, s1.guard().SetLost(damage.Lost{Records: damage.Keys{{First: 0, Last: 20}}}))
		require.NoError(t, s2.guard().SetLost(damage.Lost{Registers: damage.Keys{{First: 10, Last: 30}}}))
		_, err := s1.Recoverer.Recover(t.Context(), &api.RecoverRequest{})
		require.ErrorContains(t, err, "corrupt on n1,n2")

		r, err := s1.Recoverer.Recover(t.Context(), &api.RecoverRequest{Lost: []string{"n3"}})
		require.NoError(t, err)
		owners := []string{"n1", "n2", "n3"}
		require.Equal(t, []*api.AffectedRange{
			{First: 0, Last: 9, Owners: owners, Survivors: []string{"n2"}, Corrupt: []string{"n1"}},
			{First: 10, Last: 20, Owners: owners, Corrupt: []string{"n1", "n2"}},
			{First: 21, Last: 30, Owners: owners, Survivors: []string{"n1"}, Corrupt: []string{"n2"}},
		}, r.Ranges)
		progress, err := s1.Recoverer.Progress(t.Context(), nil)
		require.NoError(t, err)
		require.Contains(t, progress.String(), "n2 has corrupt ranges")
	})
}

// TestRecoverAcceptsSecondLoss empties n2 before n1 has rebuilt after an accepted loss. The two may
// have granted a lock that n3 has missed.
func TestRecoverAcceptsSecondLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		_, s1, s2, s3 := newRecoveryCluster(t)
		loseDisk(t, s1)
		require.NoError(t, s1.Recovery.AcceptLoss())
		loseDisk(t, s2)

		r, err := s3.Recoverer.Recover(t.Context(), &api.RecoverRequest{})
		require.NoError(t, err)
		require.Len(t, r.Ranges, 1)
		require.Equal(t, []string{"n3"}, r.Ranges[0].Survivors)
		require.True(t, s2.Recoverer.lossAccepted.Load())
	})
}

// TestRecoverAcceptsOnlyReportedLosses empties n2 just after a recovery has surveyed it.
func TestRecoverAcceptsOnlyReportedLosses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s1, s2, _ := newRecoveryCluster(t)
		c.onUpdate = func() { loseDisk(t, s2) }
		r, err := s1.Recoverer.Recover(t.Context(), &api.RecoverRequest{Lost: []string{"n3"}})
		require.NoError(t, err)
		require.Empty(t, r.Ranges)
		require.False(t, s2.Recoverer.lossAccepted.Load())
	})
}

func TestRecoverWaitsForMetadata(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s1, _, _ := newRecoveryCluster(t)
		c.downUntil = time.Now().Add(metadataGrace / 2)
		r, err := s1.Recoverer.Recover(t.Context(), &api.RecoverRequest{DryRun: true})
		require.NoError(t, err)
		require.False(t, r.Needed)
	})
}

func TestConcurrentRecoveries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, s1, s2, _ := newRecoveryCluster(t)
		request := &api.RecoverRequest{Lost: []string{"n3"}}
		c.onUpdate = func() {
			for _, s := range []*Server{s1, s2} {
				_, err := s.Recoverer.Recover(t.Context(), request)
				require.ErrorContains(t, err, "n1 is already running a recovery")
			}
		}
		r, err := s1.Recoverer.Recover(t.Context(), request)
		require.NoError(t, err)
		require.True(t, r.Needed)
	})
}
