package server

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func (t slowTransport) MergePage(ctx context.Context, _ uint64, _ *core.MergePageRequest) (int, error) {
	time.Sleep(*t.delay)
	return 1, ctx.Err()
}

type allDown struct{ allUp }

func (allDown) Liveness(uint64) core.Liveness { return core.Down }

func storeLargeHint(s *Server, key string) (err error) {
	version := distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 1}, Counter: 1}, Value: distrib.Value{Data: make([]byte, 1<<20)}}
	s.Handler.StartMerge(&core.MergeRequest{Key: []byte(key), Record: core.Record{version}, HintFor: 2}, func(_ int, e error) { err = e })
	return err
}

func TestBlockedHandoffIsReportedAndSlowOneIsNot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := connectedServer(t, n1, slowNetwork{delay: new(time.Minute)})
		require.NoError(t, storeLargeHint(s, "a"))
		require.NoError(t, storeLargeHint(s, "b"))
		deliver := s.HintSender.step
		s.HintSender.gossip = allDown{}
		deliver(t.Context())
		require.Empty(t, s.Stalls.List())
		time.Sleep(time.Minute)
		deliver(t.Context())
		require.Equal(t, []string{"hinted handoff to n2 makes no progress: node is down"}, s.Stalls.List())

		s.HintSender.gossip = allUp{}
		for _, backlogs := range []int{1, 0} { // each page takes a whole turn
			deliver(t.Context())
			require.Empty(t, s.Stalls.List())
			require.Len(t, s.Hints.Backlogs(), backlogs)
		}
	})
}

func TestLowSpaceRefusesOnlyBulkWrites(t *testing.T) {
	s := connectedServer(t, n1, slowNetwork{})
	s.opts.Bulk = func(int, func() error) error { return core.ErrDiskFull }
	require.NoError(t, s.openStorage())
	require.NoError(t, s.connectComponents())
	key, record := []byte("k"), core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 1}, Counter: 1}}}
	page := &core.MergePageRequest{Entries: []core.PageEntry{{Key: key, Record: record}}}
	_, err := s.Handler.MergePage(t.Context(), page)
	require.ErrorIs(t, err, core.ErrDiskFull)
	registers := []core.PageEntry{{Key: key, Register: register.AppendState(nil, &register.State{Promised: register.Ballot{Epoch: 1}})}}
	require.ErrorIs(t, s.Data.Copier.AdoptPage(registers), core.ErrDiskFull)
	require.ErrorIs(t, storeLargeHint(s, "k"), core.ErrDiskFull)

	s.Handler.StartMerge(&core.MergeRequest{Key: key, Record: record, Sync: core.SyncLater}, func(_ int, e error) { err = e })
	require.NoError(t, err, "a client's write")
	_, err = s.Handler.MergePage(t.Context(), page)
	require.NoError(t, err, "a record that the node has already")
	registers[0].Register = register.AppendState(nil, &register.State{})
	require.NoError(t, s.Data.Copier.AdoptPage(registers), "a register that changes nothing")
	record[0].Dot.Counter, record[0].Value.Deleted = 2, true
	_, err = s.Handler.MergePage(t.Context(), page)
	require.NoError(t, err, "a tombstone")
}
