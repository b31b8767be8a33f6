package repair

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

const registerValueBytes = 1000

// registerAt returns the state of a register that has accepted its nth value.
func registerAt(n uint64) *register.State {
	b := register.Ballot{Epoch: 1, Time: distrib.Timestamp(n), Node: 1}
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1}, Counter: n}, Value: distrib.Value{Data: make([]byte, registerValueBytes)}}}
	return &register.State{Promised: b, Accepted: b, Value: register.Value{Record: record}}
}

// learn stores s as the inline register of key.
func (n *node) learn(t *testing.T, key []byte, s *register.State) {
	_, err := n.Data.Merge(key, s.Value.Record, core.SyncLater)
	require.NoError(t, errors.Join(err, n.Data.Copier.AdoptPage([]core.PageEntry{{Key: key, Register: register.AppendState(nil, s)}})))
}

// valueCounter counts the registers that are listed with their values.
type valueCounter struct {
	core.Transport
	values atomic.Int64
}

func (v *valueCounter) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	page, err := v.Transport.Keys(ctx, to, r)
	for _, k := range page.Entries {
		v.values.Add(int64(k.Bytes() / registerValueBytes))
	}
	return page, err
}

func TestRegisterCopyFetchesOnlyMissingValues(t *testing.T) {
	const keys = 2000
	c := newCluster(t, 3)
	n, second, third := c.start(1), c.start(2), c.start(3)
	latest := registerAt(2)
	latest.Promised.Time++
	for i := range keys {
		key := fmt.Append(nil, i)
		second.learn(t, key, latest)
		third.learn(t, key, latest)
		// The node lacks the key, its latest value, its latest promise, or nothing.
		if own := []*register.State{nil, registerAt(1), registerAt(2), latest}[i%4]; own != nil {
			n.learn(t, key, own)
		}
	}
	counter := &valueCounter{Transport: c}
	n.opts.Transport = counter
	require.NoError(t, n.copyRegisters(t.Context()))
	require.EqualValues(t, keys/2, counter.values.Load())
	for i := range keys {
		got, err := n.Data.Register(fmt.Append(nil, i))
		require.NoError(t, err)
		got.Copied = false
		require.Equal(t, register.AppendState(nil, latest), register.AppendState(nil, &got), "key %d", i)
	}
}
