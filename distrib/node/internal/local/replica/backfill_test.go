package replica

import (
	"context"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// tailDropper crashes at the end of a backfill. Like the engine, it keeps the backfill although it
// drops the last fsync of its WAL.
type tailDropper struct{ *storetest.Mem }

func (s *tailDropper) Backfill(_ context.Context, prepare func() ([]core.Op, error)) error {
	ops, err := prepare()
	if err == nil {
		err = s.Apply(nil, core.SyncNow)
	}
	if err != nil {
		return err
	}
	s.Mem = s.DropLastSync()
	return s.Apply(ops, core.SyncNow)
}

func TestBackfilledRegisterSurvivesDroppedTail(t *testing.T) {
	s := &tailDropper{storetest.NewMem()}
	epochs, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	opts := Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs, BackfillBytes: 1}
	at := register.Ballot{Epoch: 1, Time: 1, Node: 2, Incarnation: 1}
	_, err = New(opts).Copier.Backfill(t.Context(), []core.PageEntry{{
		Key:      []byte("k"),
		Record:   core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{ActorEpoch: 1}, Counter: 1}, Value: data("v")}},
		Register: register.AppendState(nil, &register.State{Promised: at, Accepted: at}),
	}})
	require.NoError(t, err)
	require.True(t, s.DroppedTail)

	page, err := New(opts).Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 10, Content: core.ListRegisters})
	require.NoError(t, err)
	require.Len(t, page.Entries, 1, "a copy to another node must find the register")
}

// An unsynced write has already deleted the digest, so the backfill depends on that write.
func TestDroppedTailRestoresNoDigestOverBackfill(t *testing.T) {
	s := &tailDropper{storetest.NewMem()}
	epochs, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	key := []byte("a")
	leaf := &digestNode{shift: rootShift - gridBits, state: leafKnown}
	leaf.first = ring.TokenOf(key).Hi >> leaf.shift << leaf.shift
	require.NoError(t, s.Apply([]core.Op{leaf.op()}, core.SyncNow))
	r := New(Options{Store: s, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs, BackfillBytes: 1})
	require.NoError(t, r.Digests.Load(1<<20))
	r.Digests.forgetRange(0, math.MaxUint64)

	neighbor := []byte("b")
	for ring.TokenOf(neighbor).Hi>>leaf.shift != leaf.first>>leaf.shift {
		neighbor = append(neighbor, 'b')
	}
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 2, ActorEpoch: 1}, Counter: 1}, Value: data("v")}}
	_, err = r.Merge(neighbor, record, core.SyncLater)
	require.NoError(t, err)
	_, err = r.Copier.Backfill(t.Context(), []core.PageEntry{{Key: key, Record: record}})
	require.NoError(t, err)
	require.True(t, s.DroppedTail)
	_, err = s.Get(leaf.op().Key)
	require.ErrorIs(t, err, core.ErrNotFound, "the digest lacks the backfilled record")
}
