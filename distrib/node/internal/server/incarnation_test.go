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

// dyingStore fails all writes after the first few.
type dyingStore struct {
	memStore
	writesLeft *int
}

func (s dyingStore) Apply(ops []core.Op, sync core.Sync) error {
	*s.writesLeft--
	if *s.writesLeft < 0 {
		return errors.New("crashed")
	}
	return s.memStore.Apply(ops, sync)
}

// TestInterruptedStartKeepsNewStore crashes a node after each write with which it replaces an old
// copy. The next start must keep the new store, and must still know where the old copy is.
func TestInterruptedStartKeepsNewStore(t *testing.T) {
	peer := fakeNetwork{hello: func(context.Context, *api.HelloRequest) (*api.HelloResponse, error) {
		return &api.HelloResponse{KnownId: 1, KnownIncarnation: 9, NowMs: time.Now().UnixMilli()}, nil
	}}
	start := func(store Store) (*Server, error) {
		s := New(Options{Self: n1, Store: store, Network: peer, Metadata: downMetadata{cached: twoNodes()}})
		s.opts.ReplaceStore = func(uint64) (Store, error) { return nil, errors.New("the new store was moved aside") }
		s.view.Store(newView(twoNodes(), 0))
		var err error
		s.stored, err = recovery.Inspect(store)
		require.NoError(t, err)
		return s, s.startIncarnation(t.Context())
	}
	for writes := range 5 {
		store := memStore{storetest.NewMem()}
		require.NoError(t, recovery.MarkLoss(store, &recovery.Loss{StaleIncarnation: 3}))
		_, _ = start(dyingStore{store, new(writes)}) // may fail
		s, err := start(store)
		require.NoError(t, err, "after %d writes", writes)
		require.Equal(t, &recovery.Loss{StaleIncarnation: 3}, s.Recovery.State().Loss)
	}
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

// peerState is what a fake peer reports in Hello.
type peerState struct {
	down       bool
	known      uint64
	clockError time.Duration
}

// changingPeers has n2 and n3, whose states change at one moment.
type changingPeers struct {
	Network
	change        time.Time
	before, after [2]peerState
}

func (p changingPeers) Hello(_ context.Context, addr string, _ *api.HelloRequest) (*api.HelloResponse, string, error) {
	states := p.after
	if time.Now().Before(p.change) {
		states = p.before
	}
	name, state := "n2", states[0]
	if addr != n2.Addr {
		name, state = "n3", states[1]
	}
	if state.down {
		return nil, "", errors.New("down")
	}
	now := time.Now().Add(state.clockError)
	return &api.HelloResponse{Self: &api.Member{Name: name}, KnownId: 1, KnownIncarnation: state.known, NowMs: now.UnixMilli()}, "", nil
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
		century        = 100 * 365 * 24 * time.Hour
	)
	type peers = [2]peerState
	down := peerState{down: true}
	wrong := func(known uint64) peerState {
		return peerState{known: known, clockError: time.Duration(known) * time.Hour}
	} // no two agree
	past := peerState{known: 7, clockError: -century}
	ahead := peerState{known: 7, clockError: century}
	for name, c := range map[string]struct {
		clockError    time.Duration
		revision      int64 // 0 if etcd is down
		expelN3       bool
		before, after peers  // the peers change after one minute
		want          uint64 // 0 if the node must not start
	}{
		"slow clock":               {clockError: -time.Hour, before: peers{{}, down}, after: peers{{}, {known: 7}}, want: afterOneMinute + 1},
		"fast clock":               {clockError: time.Hour, before: peers{{}, down}, after: peers{{}, {known: 7}}, want: afterOneMinute + 1},
		"only its own clock":       {revision: 1, before: peers{wrong(1), down}, after: peers{wrong(1), wrong(7)}, want: 8},
		"forced recovery":          {revision: 1, expelN3: true, before: peers{wrong(1), down}, want: 2},
		"neither clocks nor etcd":  {before: peers{wrong(1), down}, after: peers{wrong(1), wrong(7)}},
		"time before 1970":         {revision: 1, before: peers{past, past}, want: 8},
		"time too far ahead":       {revision: 1, before: peers{ahead, ahead}, want: 8},
		"future incarnation":       {revision: 1, before: peers{{known: future}, down}, after: peers{{}, {known: future + 5000}}, want: future + 5001},
		"record of a stopped peer": {before: peers{{known: future}, down}, after: peers{down, {known: 1}}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				cluster := topology.AddNode(twoNodes(), core.Member{Name: "n3", Addr: "n3:1", Weight: n2.Weight})
				if c.expelN3 {
					var err error
					cluster, err = topology.ForceRecovery(cluster, []uint64{3}, 1, time.Now())
					require.NoError(t, err)
				}
				s := New(Options{
					Self: n1, Store: memStore{storetest.NewMem()}, Metadata: freshMetadata{downMetadata{cached: cluster}},
					Network: changingPeers{change: time.Now().Add(time.Minute), before: c.before, after: c.after},
					Now:     func() time.Time { return time.Now().Add(c.clockError) },
				})
				s.view.Store(newView(cluster, c.revision))
				ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
				defer cancel()
				err := s.startIncarnation(ctx)
				if c.want == 0 {
					require.ErrorIs(t, err, errNoUsableTime)
					return
				}
				require.NoError(t, err)
				require.Equal(t, c.want, s.Self().Incarnation)
				require.True(t, s.Decision.Lost, "a peer knows of an earlier start")
			})
		})
	}
}

// intactPeers answers surveys for nodes that have all of their data.
type intactPeers struct{ changingPeers }

func (intactPeers) Stage(_ context.Context, _ string, r *api.StageRequest) (*api.StageResponse, error) {
	return &api.StageResponse{Epoch: r.Epoch}, nil
}

func TestRecoveryReportsLossOfStartingNode(t *testing.T) {
	cluster := twoNodes()
	cluster.Members = append(cluster.Members, core.Member{ID: 3, Name: "n3", Addr: "n3:1", Weight: n2.Weight})
	oldCopy := recovery.StoredState{Identity: &recovery.Identity{ClusterID: cluster.ClusterID, ID: 1, Name: "n1"}, Incarnation: 6}
	marked := oldCopy
	marked.Stale = true
	for name, c := range map[string]struct {
		stored          recovery.StoredState
		lost, survivors []string
	}{
		"empty store":                {lost: []string{"n3"}, survivors: []string{"n2"}},
		"old copy":                   {stored: oldCopy, lost: []string{"n3"}, survivors: []string{"n2"}},
		"marked store without peers": {stored: marked, lost: []string{"n2", "n3"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := New(Options{
					Self: n1, Store: memStore{storetest.NewMem()}, Metadata: downMetadata{cached: cluster},
					Network: intactPeers{changingPeers{after: [2]peerState{{known: 7, clockError: time.Hour, down: c.survivors == nil}, {down: true}}}},
				})
				s.stored = c.stored
				s.view.Store(newView(cluster, 0))
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				started := make(chan error, 1)
				go func() { started <- s.startIncarnation(ctx) }()
				synctest.Wait()

				report, err := s.Recoverer.Recover(ctx, &api.RecoverRequest{Lost: c.lost, DryRun: true})
				require.NoError(t, err)
				require.Equal(t, []string{"n1"}, report.Emptied)
				require.NotEmpty(t, report.Ranges)
				for _, r := range report.Ranges {
					require.Equal(t, c.survivors, r.Survivors)
				}
				cancel()
				err = <-started
				require.ErrorIs(t, err, context.Canceled)
				if c.survivors != nil {
					require.ErrorIs(t, err, errNoUsableTime)
				}
			})
		})
	}
}
