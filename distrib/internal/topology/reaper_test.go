package topology

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hint"
	"github.com/cambiumdb/cambium/distrib/internal/meta"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
)

// lone is a cluster of one node with a tombstone, in a round of reaping that the test takes from stage to stage.
type lone struct {
	t *testing.T
	*Rebalancer
}

// sameEverywhere are owners that hold the same.
type sameEverywhere struct{ core.Transport }

func (sameEverywhere) RangeHashes(context.Context, uint64, *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return nil, nil
}

var tombstone = []byte("k")

func newLone(t *testing.T) *lone {
	s := storetest.NewMem()
	births, err := replica.NextIncarnation(s, 0)
	require.NoError(t, err)
	o := Options{Self: 1, Store: s, Meta: meta.NewMemory(), Transport: sameEverywhere{}}
	o.Replica = replica.New(replica.Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: births})
	o.Hints, err = hint.Open(hint.Options{Store: s, Node: 1, ActorEpochs: births})
	require.NoError(t, err)
	_, err = o.Replica.Put(tombstone, replica.Write{Value: distrib.Value{Deleted: true}})
	require.NoError(t, err)
	first := beginReaping(Bootstrap("c", nil, 1, nil, core.Member{Name: "n1"}), time.Now().UnixMilli())
	_, err = o.Meta.Update(t.Context(), first, 0)
	require.NoError(t, err)
	l := &lone{t: t}
	l.boot(o, first)
	return l
}

func (l *lone) boot(o Options, t *core.Topology) {
	var err error
	l.Rebalancer, err = New(o)
	require.NoError(l.t, err)
	require.NoError(l.t, l.Adopt(t))
}

// until goes on up to a stage, or as far as it can, and returns where the round is; empty: it is over.
func (l *lone) until(stage core.Stage) core.Stage {
	for range reapStages {
		if l.topology().Reaping.Stage != stage {
			_ = l.RunTask(l.t.Context()) // then it waits
			require.NoError(l.t, l.DriveReaping(l.t.Context()))
		}
	}
	return l.topology().Reaping.Stage
}

// reaped ends the round, and reports whether the tombstone is gone.
func (l *lone) reaped() bool {
	require.Empty(l.t, l.until(""))
	record, err := l.opts.Replica.Read(tombstone)
	require.NoError(l.t, err)
	return len(record) == 0
}

func TestReapingWaitsForOperations(t *testing.T) {
	l := newLone(t)
	l.until(reapShare)
	old := l.OldestEpoch()
	_, release := l.View()
	require.Equal(t, reapSettle, l.until(""))
	release()
	l.until(reapDrain)
	_, err := l.Admit(1, old)
	require.ErrorIs(t, err, core.ErrRefused)
	require.True(t, l.reaped())
	require.Greater(t, l.topology().Reaping.Floor, old)
	require.Zero(t, ReapFloor(l.topology()), "the only copy is never put aside")
}

func TestReapingWaitsForHints(t *testing.T) {
	for _, read := range []bool{false, true} {
		l := newLone(t)
		hints := l.opts.Hints
		_, err := hints.Put(&core.PutRequest{Key: tombstone, HintFor: 2})
		require.NoError(t, err)
		require.Equal(t, reapDrain, l.until(""))
		if read {
			_, err = hints.Read(&core.ReadRequest{Key: tombstone, HintFor: 2})
			require.NoError(t, err)
		}
		_, err = hints.Drain(t.Context(), 2, func([]byte, core.Record) error { return nil })
		require.NoError(t, err)
		require.Equal(t, !read, l.reaped(), "the hint was read: %v", read)
	}
}

func TestReapingIsGivenUpBehindAStart(t *testing.T) {
	for _, stage := range reapStages {
		l := newLone(t)
		l.until(stage)
		l.boot(l.opts, l.topology())
		require.Equal(t, stage == reapMark, l.reaped(), "started in %s", stage)
	}
}

// TestAbandonedJoinerLeaves: reaping would wait for it for ever.
func TestAbandonedJoinerLeaves(t *testing.T) {
	top := AddNode(Bootstrap("c", nil, 1, nil, core.Member{Name: "n1"}), core.Member{Name: "n2"})
	p, err := NewPlan(top, []Change{{Kind: Leave, Node: "n2"}}, func(node uint64) bool { return node == 2 })
	require.NoError(t, err)
	for top = p.Commit(1); top.Change != nil; top = advance(top) {
		require.Len(t, participants(top), 1)
	}
	require.Equal(t, "n1", names(everybody(top)))
}
