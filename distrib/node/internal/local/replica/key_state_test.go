package replica

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

// spyStore counts writes. If fails is set, Apply performs the write but returns that error.
type spyStore struct {
	core.Store
	applies int
	fails   error
}

func (w *spyStore) Apply(ops []core.Op, sync core.Sync) error {
	w.applies++
	return errors.Join(w.Store.Apply(ops, sync), w.fails)
}

// A register stays consistent with the store across all kinds of writes.
func TestRegisterAcrossWrites(t *testing.T) {
	mem := storetest.NewMem()
	s := &spyStore{Store: mem}
	r := start(t, mem, 1)
	r.store.Store = s
	key := []byte("k")
	query := func() *register.Reply {
		t.Helper()
		return mustStep(t, r, "k", register.Request{Kind: register.Query, Ballot: ballot(1, 100)})
	}
	text := func(reply *register.Reply) string { return string(reply.Value.Record[0].Value.Data) }

	value := []byte("v")
	decide(t, r, "k", ballot(1, 2), value)
	require.Equal(t, "v", text(query()))
	before := r.ValuesLoaded()
	r.StoredBytes(key)
	require.Equal(t, "v", text(query()))
	require.Equal(t, before+1, r.ValuesLoaded(), "admitting and answering a get must load the value once")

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
	require.Equal(t, next.Ballot, query().Accepted, "a failed write may have been applied")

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
	require.Zero(t, copiesOf(t, mem, large), "overwritten large values must be deleted")
}

// copiesOf counts the occurrences of value in a store.
func copiesOf(t *testing.T, s core.Store, value []byte) (n int) {
	require.NoError(t, s.Scan(nil, nil, func(_, v []byte) error {
		n += bytes.Count(v, value)
		return nil
	}))
	return n
}

// A decided value is stored once, in whichever order a replica gets its register and its record.
func TestDecidedValueIsStoredOnce(t *testing.T) {
	key := []byte("k")
	for _, size := range []int{100, 2 * core.MaxInlineBytes} {
		value := append([]byte("unique"), make([]byte, size)...)
		source := start(t, storetest.NewMem(), 1)
		decide(t, source, "k", ballot(1, 2), value)
		require.Equal(t, 1, copiesOf(t, source.store.Store, value))
		mustStep(t, source, "k", register.Request{Kind: register.Prepare, Ballot: ballot(1, 50)})
		require.Equal(t, 1, copiesOf(t, source.store.Store, value), "after a promise")

		list := func(content core.Content) []core.PageEntry {
			page, err := source.Keys(&core.KeysRequest{Last: math.MaxUint64, Content: content, Limit: 9})
			require.NoError(t, err)
			return page.Entries
		}
		want, err := source.Register(key)
		require.NoError(t, err)
		want.Copied = true
		for _, registersFirst := range []bool{true, false} {
			r := start(t, storetest.NewMem(), 2)
			if registersFirst {
				require.NoError(t, r.Copier.AdoptPage(list(core.ListRegisters)))
			}
			_, err := r.Copier.MergePage(list(core.ListRecords))
			require.NoError(t, errors.Join(err, r.Copier.AdoptPage(list(core.ListRegisters))))
			require.Equal(t, 1, copiesOf(t, r.store.Store, value))
			got, err := r.Register(key)
			require.NoError(t, err)
			require.Equal(t, register.AppendState(nil, &want), register.AppendState(nil, &got))
		}
	}
}

// An accepted value must not be replaced by a decided one that has the same dot.
func TestReissuedDotIsNotInlined(t *testing.T) {
	for _, size := range []int{100, 2 * core.MaxInlineBytes} {
		r, key, at := start(t, storetest.NewMem(), 1), []byte("k"), ballot(1, 2)
		write := func(fill byte) register.Value {
			put := register.Operation{ID: distrib.OpID{1}, Kind: register.Put, Value: distrib.Value{Data: bytes.Repeat([]byte{fill}, size)}}
			v, _, _ := register.Apply(firstValue(nil), at.Time, []register.Operation{put})
			return v
		}
		_, err := r.Merge(key, write('d').Record, core.SyncLater)
		require.NoError(t, err)
		mustStep(t, r, "k", register.Request{Kind: register.Accept, Ballot: at, Value: write('u')})
		state, err := r.Register(key)
		require.NoError(t, err)
		require.Equal(t, byte('u'), state.Value.Record[0].Value.Data[0])
		require.Equal(t, byte('d'), texts(t, r, "k")[0][0])
	}
}

// A node that regains a range after an interrupted DeleteRange must list the range's registers.
func TestAdoptRestoresListing(t *testing.T) {
	r := start(t, storetest.NewMem(), 1)
	decide(t, r, "k", ballot(1, 2), []byte("v"))
	q := &core.KeysRequest{Last: math.MaxUint64, Content: core.ListRegisters, Limit: 9}
	want, err := r.Keys(q)
	require.NoError(t, err)
	require.NoError(t, r.store.Apply([]core.Op{{Key: registerKey([]byte("k")), Delete: true}}, core.SyncLater))
	require.NoError(t, r.Copier.AdoptPage(want.Entries))
	got, err := r.Keys(q)
	require.NoError(t, err)
	require.Len(t, got.Entries, 1)
}
