package server

import (
	"context"
	"errors"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/damage"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// directKeys passes key listings to servers in the same process.
type directKeys struct {
	core.Transport
	servers map[uint64]*Server
}

func (d directKeys) Keys(ctx context.Context, id uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	return d.servers[id].Handler.Keys(ctx, r)
}

// TestAcceptedLossKeepsReadableData damages n1 and n2. Only n2 can still read some writes that n3
// has missed. It heals from the other two as soon as n1 has accepted the loss.
func TestAcceptedLossKeepsReadableData(t *testing.T) {
	servers, all := map[uint64]*Server{}, damage.Tokens{damage.Span(wholeRing)}
	for _, m := range threeNodes().Members {
		s := connectedServer(t, m, slowNetwork{})
		s.background, servers[m.ID] = directKeys{servers: servers}, s
		require.NoError(t, errors.Join(s.setView(threeNodes(), 0), s.Rebalancer.Adopt(threeNodes()), s.setRebuildState("")))
	}
	second, dot := servers[2], vclock.Dot{Actor: vclock.Actor{Node: 1}, Counter: 1}
	write := func(key []byte, bytes int) {
		_, err := second.Data.Merge(key, core.Record{{Dot: dot, Value: distrib.Value{Data: make([]byte, bytes)}}}, core.SyncLater)
		require.NoError(t, err)
	}
	const keys = healPageKeys + 10
	for i := range keys {
		write(fmt.Append(nil, i), 1)
	}
	torn, lock, accepted := []byte("torn"), []byte("lock"), register.Ballot{Epoch: 1, Time: 1, Node: 1}
	write(torn, 1<<20)
	head := core.HeadKey(core.DataPrefix(), ring.TokenOf(torn).Hi, torn)
	require.NoError(t, second.Store().Apply([]core.Op{{Key: core.ValueKey(head, dot), Delete: true}}, core.SyncLater))
	require.NoError(t, second.adoptRegister(lock, register.AppendState(nil, &register.State{Promised: accepted, Accepted: accepted})))

	heal := func(s *Server, acceptLoss bool) (err error) {
		for _, space := range []core.Space{core.SpaceRegister, core.SpaceData} {
			r := rangeHealer{
				Server: s, space: space, spans: all, fenced: []uint64{1, 2, 3},
				acceptLoss: acceptLoss, raiseVersions: func() error { return nil },
			}
			err = errors.Join(err, r.run(t.Context()))
		}
		return err
	}
	lost := damage.Lost{Records: all, Registers: all}
	require.NoError(t, errors.Join(servers[1].guard().SetLost(lost), second.guard().SetLost(lost)))
	require.ErrorIs(t, heal(second, false), errTooFewReplicas)
	require.NoError(t, heal(servers[1], true))
	require.NoError(t, heal(second, false))

	for i := range keys {
		record, err := second.Data.Read(fmt.Append(nil, i))
		require.NoError(t, err)
		require.Len(t, record, 1, "key %d", i)
	}
	record, err := second.Data.Read(torn)
	require.NoError(t, err)
	require.Empty(t, record)
	registers, err := second.Data.Keys(&core.KeysRequest{Last: wholeRing.Last, Limit: 2, Bytes: healPageBytes, Registers: true})
	require.NoError(t, err)
	require.Len(t, registers, 1)
}
