package topology

import (
	"context"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/hint"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
)

// reapEnv is a one-node cluster with one tombstone, and a reaping round that the test advances
// stage by stage.
type reapEnv struct {
	t *testing.T
	*Rebalancer
}

// inSyncTransport is a transport on which an exchange never finds a difference.
type inSyncTransport struct{ core.Transport }

func (inSyncTransport) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, nil
}

var tombstone = []byte("k")

func newReapEnv(t *testing.T) *reapEnv {
	s := storetest.NewMem()
	epochs, err := replica.NextIncarnation(s, 0)
	require.NoError(t, err)
	o := Options{Self: 1, Node: readyNode{}, Store: s, Meta: meta.NewMemory(), Transport: inSyncTransport{}}
	o.Liveness = func(uint64) core.Liveness { return core.Up }
	o.Replica = replica.New(replica.Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs})
	o.Hints, err = hint.Open(hint.Options{Store: s, Node: 1, ActorEpochs: epochs})
	require.NoError(t, err)
	deleted := concurrentWrite(1)
	deleted[0].Value.Deleted = true
	_, err = o.Replica.Merge(tombstone, deleted, core.SyncLater)
	require.NoError(t, err)
	first := beginReaping(Bootstrap("c", nil, 1, nil, core.Member{Name: "n1"}), time.Now().UnixMilli())
	_, err = o.Meta.Update(t.Context(), first, 0)
	require.NoError(t, err)
	l := &reapEnv{t: t}
	l.boot(o, first)
	return l
}

func (l *reapEnv) boot(o Options, t *core.Topology) {
	var err error
	l.Rebalancer, err = New(o)
	require.NoError(l.t, err)
	require.NoError(l.t, l.Adopt(t))
}

// runUntil advances the round until it reaches stage or is blocked. It returns the current stage,
// or "" if the round is over.
func (l *reapEnv) runUntil(stage core.Stage) core.Stage {
	for range reapStages {
		if l.topology().Reaping.Stage != stage {
			_ = l.attemptTask(l.t.Context(), l.views.current.Load().placement) // an error only blocks the round
			require.NoError(l.t, l.driveReaping(l.t.Context()))
		}
	}
	return l.topology().Reaping.Stage
}

// reaped runs the round to its end and reports whether the tombstone was removed.
func (l *reapEnv) reaped() bool {
	require.Empty(l.t, l.runUntil(""))
	record, err := l.opts.Replica.Read(tombstone)
	require.NoError(l.t, err)
	return len(record) == 0
}

func TestReapingWaitsForOperations(t *testing.T) {
	l := newReapEnv(t)
	l.runUntil(reapShare)
	old := l.OldestEpoch()
	_, release := l.View()
	require.Equal(t, reapSettle, l.runUntil(""))
	release()
	l.runUntil(reapDrain)
	_, err := l.Admit(1, old)
	require.ErrorIs(t, err, core.ErrRefused)
	require.True(t, l.reaped())
	require.Greater(t, l.topology().Reaping.MinStoreEpochs[1], old)
	require.Zero(t, MinStoreEpoch(l.topology(), 1), "a store must never be discarded if it is the only replica")
}

func TestReapingWaitsForHints(t *testing.T) {
	for _, read := range []bool{false, true} {
		l := newReapEnv(t)
		hints := l.opts.Hints
		_, err := hints.Merge(&core.MergeRequest{Key: tombstone, Record: concurrentWrite(2), HintFor: 2})
		require.NoError(t, err)
		require.Equal(t, reapDrain, l.runUntil(""))
		if read {
			_, err = hints.Read(&core.ReadRequest{Key: tombstone, HintFor: 2})
			require.NoError(t, err)
		}
		_, err = hints.Drain(t.Context(), 2, l, nil, func([]core.PageEntry) error { return nil })
		require.NoError(t, err)
		require.Equal(t, !read, l.reaped(), "hint served during the round: %v", read)
	}
}

// failingTransport calls during in every exchange, and then fails it.
type failingTransport struct {
	core.Transport
	during func()
}

func (f failingTransport) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	f.during()
	return nil, errLost
}

// A node whose attempts fail slowly is nearly always in an attempt when the driver polls it. It
// must still report its problem, or the driver would never skip it.
func TestReapingReportsProblemDuringRetry(t *testing.T) {
	l := newReapEnv(t)
	l.runUntil(reapShare)
	var problem string
	l.opts.Transport = failingTransport{during: func() { problem = l.report().Problem }}
	p := l.views.current.Load().placement
	require.Error(t, l.attemptTask(t.Context(), p))
	require.Empty(t, problem)
	require.Error(t, l.attemptTask(t.Context(), p))
	require.Contains(t, problem, errLost.Error())
}

func TestRestartAbandonsReaping(t *testing.T) {
	for _, stage := range reapStages {
		l := newReapEnv(t)
		l.runUntil(stage)
		l.boot(l.opts, l.topology())
		require.Equal(t, stage == reapMark, l.reaped(), "restarted in stage %s", stage)
	}
}

// The floor of the writes rises before any register is marked, and the version of absent keys only
// when the registers may be removed.
func TestReapingRaisesFloor(t *testing.T) {
	l := newReapEnv(t)
	at := register.Ballot{Epoch: 1, Time: 7, Node: 1, Incarnation: 1}
	state := register.State{Promised: at, Accepted: at, Value: register.Value{Version: 41, EvictedUpTo: 7}}
	err := l.opts.Replica.Copier.AdoptPage([]core.PageEntry{{Key: []byte("lock"), Register: register.AppendState(nil, &state)}})
	require.NoError(t, err)
	floor := func() ring.Floor {
		view, release := l.View()
		defer release()
		return view.Floor()
	}
	l.runUntil(reapShare)
	want := ring.Floor{Epoch: l.topology().Epoch, Time: 7, Version: 41}
	require.Equal(t, want, floor())
	l.runUntil(reapFence)
	require.Equal(t, want, floor())
	require.True(t, l.reaped())
	want.Absent = 41
	require.Equal(t, want, floor())
	_, left, err := l.firstToken(0, math.MaxUint64)
	require.NoError(t, err)
	require.False(t, left)

	// The floor of a cluster whose clocks were a year ahead comes down once they are corrected.
	top, revision, err := l.opts.Meta.Load(t.Context())
	require.NoError(t, err)
	wrong, now := *top, time.Now()
	wrong.Epoch++
	wrong.Reaping.Floor.Time = distrib.TimestampOf(now.AddDate(1, 0, 0))
	_, err = l.opts.Meta.Update(t.Context(), &wrong, revision)
	require.NoError(t, err)
	require.NoError(t, l.Adopt(&wrong))
	require.NoError(t, l.driveReaping(t.Context()))
	require.GreaterOrEqual(t, floor().Time, distrib.TimestampOf(now))
	require.Less(t, floor().Time, distrib.TimestampOf(now.Add(maxFloorAhead)))
	require.EqualValues(t, 41, floor().Version)
}

// An owner that stays must copy from the others if its range loses owners.
func TestShrinkingCopiesToRemainingOwner(t *testing.T) {
	top := Bootstrap("c", nil, 3, nil, core.Member{Name: "n1"})
	top = AddNode(AddNode(top, core.Member{Name: "n2"}), core.Member{Name: "n3"})
	require.Len(t, top.Members, 3)
	leave := []Change{{Kind: Leave, Node: "n2"}, {Kind: Leave, Node: "n3"}}
	p, err := NewPlan(top, leave, func(uint64) bool { return false })
	require.NoError(t, err)
	share := 0.0
	for _, g := range p.gains {
		require.EqualValues(t, 1, g.To)
		require.ElementsMatch(t, []uint64{2, 3}, g.From)
		share += g.Share()
	}
	require.InDelta(t, 1, share, 1e-9)
}

// TestAbandonedJoinerLeaves checks that a joining node that is down can be removed. It would
// otherwise block reaping forever.
func TestAbandonedJoinerLeaves(t *testing.T) {
	top := AddNode(Bootstrap("c", nil, 1, nil, core.Member{Name: "n1"}), core.Member{Name: "n2"})
	p, err := NewPlan(top, []Change{{Kind: Leave, Node: "n2"}}, func(node uint64) bool { return node == 2 })
	require.NoError(t, err)
	for top = p.Commit(1); top.Change != nil; top = advance(top) {
		require.Len(t, participants(top), 1)
	}
	require.Equal(t, "n1", joinNames(allNodes(top)))
}
