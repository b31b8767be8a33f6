package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
)

// spyStore counts reads and writes. If fails is set, Apply performs the write but returns that
// error.
type spyStore struct {
	core.Store
	gets    int
	applies int
	fails   error
}

func (w *spyStore) Get(key []byte) ([]byte, error) {
	w.gets++
	return w.Store.Get(key)
}

func (w *spyStore) Apply(ops []core.Op, sync core.Sync) error {
	w.applies++
	return errors.Join(w.Store.Apply(ops, sync), w.fails)
}

// The register cache stays consistent with the store across all kinds of writes.
func TestRegisterCache(t *testing.T) {
	mem := storetest.NewMem()
	s := &spyStore{Store: mem}
	r := start(t, mem, 1)
	r.opts.Store = s
	key := []byte("k")
	query := func() *register.Reply {
		t.Helper()
		return mustStep(t, r, "k", register.Request{Kind: register.Query, Ballot: ballot(1, 100)})
	}
	text := func(reply *register.Reply) string { return string(reply.Value.Record[0].Value.Data) }

	value := []byte("v")
	decide(t, r, "k", ballot(1, 2), value)
	copy(value, "x") // the replica must have copied the bytes
	require.Equal(t, "v", text(query()))
	s.gets = 0
	require.Equal(t, "v", text(query()))
	require.Zero(t, s.gets, "a recently used register must be served from the cache")

	other := start(t, storetest.NewMem(), 2)
	w, err := other.put(key, write{Value: data("unmerged")})
	require.NoError(t, err)
	_, err = r.Merge(key, core.Record{w.Sibling}, core.SyncNow)
	require.NoError(t, err)
	require.Len(t, query().Data, 1, "the reply must report another replica's eventual write")

	s.fails = errors.New("disk failed")
	next := register.Request{Kind: register.Accept, Ballot: ballot(1, 9), Value: firstValue(nil)}
	_, _, err = r.Step(key, 1, 0, &next)
	require.ErrorIs(t, err, s.fails)
	s.fails = nil
	require.Equal(t, next.Ballot, query().Accepted, "the cache must not be stale after a failed write")

	require.NoError(t, r.DeleteRange(0, math.MaxUint64))
	require.Zero(t, query().Accepted)

	large := bytes.Repeat([]byte("l"), core.MaxInlineBytes+1)
	var v register.Value
	for i, data := range [][]byte{large, large, large, []byte("small")} {
		at := ballot(2, uint64(10*i+1))
		if i == 0 {
			v = firstValue(nil)
		}
		v, _, _ = register.Apply(v, at.Time, []register.Operation{{ID: distrib.OpID{byte(i + 1)}, Kind: register.Put, Value: distrib.Value{Data: data}}})
		mustStep(t, r, "k", register.Request{Kind: register.Accept, Ballot: at, Value: v})
		learn(t, r, "k", at)
		reply := mustStep(t, r, "k", register.Request{Kind: register.Query, Ballot: ballot(2, 100)})
		require.True(t, bytes.Equal(data, reply.Value.Record[0].Value.Data))
		require.True(t, slices.Equal([]string{string(data)}, texts(t, r, "k")))
	}
	values := 0
	require.NoError(t, mem.Scan(nil, nil, func(k, v []byte) error {
		if len(v) >= len(large) {
			values++
		}
		return nil
	}))
	require.Zero(t, values, "overwritten large values must be deleted")
}

// The register cache stays within its size and keeps the most recently used keys.
func TestRegisterCacheIsBounded(t *testing.T) {
	var k registerCache
	head := core.Head{}
	state := register.State{Value: register.Value{Record: core.Record{{Value: data(string(make([]byte, 1000)))}}}}
	for i := range 1000 {
		k.put(fmt.Append(nil, i), state, head)
		k.get([]byte("0"))
		require.LessOrEqual(t, k.bytes, registerCacheBytes/shards)
		require.Len(t, k.keys, k.order.Len())
	}
	require.NotNil(t, k.get([]byte("0")))
	require.NotNil(t, k.get([]byte("999")))
	require.Nil(t, k.get([]byte("1")))
	for e := k.order.Front(); e != nil; e = k.order.Front() {
		k.invalidate([]byte(e.Value.(*cacheEntry).key))
	}
	require.Zero(t, k.bytes)
	require.Empty(t, k.keys)
}
