package replica

import (
	"bytes"
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func requireDrops(t *testing.T, r *Replica, now int64, want int) {
	t.Helper()
	dropped := 0
	require.NoError(t, r.Reclaimer.DropExpired(Drop{Now: now, Pace: noPace, OnDrop: func(changed int) { dropped += changed }}))
	require.Equal(t, want, dropped)
	require.Empty(t, checkIndex(t, r))
}

// stores reports whether any entry of s contains text.
func stores(t *testing.T, s core.Store, text string) (found bool) {
	t.Helper()
	require.NoError(t, s.Scan([]byte{0}, nil, func(_, value []byte) error {
		found = found || bytes.Contains(value, []byte(text))
		return nil
	}))
	return found
}

// DropExpired drops each sibling at its own time, and keeps its version.
func TestDropExpired(t *testing.T) {
	for _, size := range []int{1, core.MaxInlineBytes} {
		s := &hookedStore{Mem: storetest.NewMem()}
		r, key := startWithDigests(t, s, 1), []byte("k")
		first, second, lives := strings.Repeat("first", size), strings.Repeat("second", size), strings.Repeat("lives", size)
		for i, text := range []string{lives, first, second} {
			_, err := r.put(key, write{Value: distrib.Value{Data: []byte(text), Expires: int64(100 * i)}})
			require.NoError(t, err)
		}
		requireComplete(t, r, s)
		before, err := r.Read(key)
		require.NoError(t, err)
		total := r.SizeDelta()

		requireDrops(t, r, 99, 0)
		requireDrops(t, r, 100, 1)
		require.Equal(t, []string{lives, "", second}, texts(t, r, "k"))
		requireDrops(t, r, 199, 0)
		requireDrops(t, r, 200, 1)
		require.Equal(t, []string{lives, "", ""}, texts(t, r, "k"))
		require.False(t, stores(t, s, first) || stores(t, s, second))
		require.Equal(t, total-int64(len(first)+len(second)), r.SizeDelta())
		requireComplete(t, r, s)

		after, err := r.Read(key)
		require.NoError(t, err)
		require.Equal(t, vclock.Dots(before), vclock.Dots(after))
		current, live := core.AsOf(after, 0)
		require.Equal(t, 1, live, "a dropped value has expired for any clock")
		require.True(t, current[1].Value.Deleted && !current[1].Value.Dropped)
	}
}

// A dropped and an intact copy are the same version, so neither replaces the other.
func TestMergeDroppedAndIntactCopy(t *testing.T) {
	for _, size := range []int{1, core.MaxInlineBytes + 1} {
		dropped, intact, empty := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2), start(t, storetest.NewMem(), 3)
		text := strings.Repeat("v", size)
		w, err := dropped.put([]byte("k"), write{Value: distrib.Value{Data: []byte(text), Expires: 100}})
		require.NoError(t, err)
		mustMerge(t, intact, "k", w.Sibling)
		requireDrops(t, dropped, 100, 1)
		sibling, err := empty.put([]byte("k"), write{Value: data("sibling")})
		require.NoError(t, err)
		without, err := dropped.Read([]byte("k"))
		require.NoError(t, err)

		for r, c := range map[*Replica]struct {
			other distrib.Sibling
			want  string
		}{dropped: {w.Sibling, ""}, intact: {without[0], text}} {
			merged, err := r.Merge([]byte("k"), core.Record{c.other}, core.SyncLater)
			require.NoError(t, err)
			require.False(t, merged.Changed)
			_, err = r.Copier.MergePage([]core.PageEntry{{Key: []byte("k"), Record: core.Record{c.other, sibling.Sibling}}})
			require.NoError(t, err)
			require.Equal(t, []string{c.want, "sibling"}, texts(t, r, "k"))
		}
		mustMerge(t, empty, "k", without[0])
		requireDrops(t, empty, 100, 0)
		requireDrops(t, dropped, 100, 0)
		requireDrops(t, intact, 100, 1)
		for _, r := range []*Replica{dropped, intact, empty} {
			record, err := r.Read([]byte("k"))
			require.NoError(t, err)
			require.Equal(t, without[0], record[0])
			require.Equal(t, 1, entries(t, r.store.Store))
		}
	}
}

func TestDropExpiredRegister(t *testing.T) {
	for _, size := range []int{1, core.MaxInlineBytes} {
		s := storetest.NewMem()
		r, at := start(t, s, 1), ballot(1, 1)
		put := register.Operation{Kind: register.Put, Value: distrib.Value{Data: bytes.Repeat([]byte("secret"), size), Expires: 100}}
		v, _, _ := register.Apply(firstValue(nil), at.Time, []register.Operation{put})
		mustStep(t, r, "k", register.Request{Kind: register.Accept, Ballot: at, Next: at.Next(), Value: v})
		learn(t, r, "k", at)
		requireDrops(t, r, 100, 1)
		require.False(t, stores(t, s, "secret"))

		reply := mustStep(t, r, "k", register.Request{Kind: register.Prepare, Ballot: ballot(1, 5)})
		require.Equal(t, at, reply.Accepted)
		require.Equal(t, v.Version, reply.Value.Version)
		require.Empty(t, reply.Data, "the record has no version that the register lacks")
		require.True(t, reply.Value.Record[0].Value.Dropped, "the register must not keep the value")
		next, _, _ := register.Apply(reply.Value, 0, []register.Operation{{Kind: register.Get}})
		require.True(t, next.Record[0].Value.Deleted && !next.Record[0].Value.Dropped, "a proposer with any clock writes a tombstone")
		reapRound(t, []*Replica{r}, 100, func() {})
		require.Zero(t, entries(t, s))
	}
}

func TestDeleteOrphans(t *testing.T) {
	s := &hookedStore{Mem: storetest.NewMem()}
	r, key := startWithDigests(t, s, 1<<10), []byte("orphan")
	decide(t, r, "kept", ballot(1, 1), []byte("v"))
	kept := r.SizeDelta()
	decide(t, r, "orphan", ballot(1, 1), make([]byte, core.MaxInlineBytes+1))
	mustStep(t, r, "orphan with only a promise", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	for i := range 2 * duePageKeys {
		_, err := r.put(fmt.Append(key, i), write{Value: distrib.Value{Data: []byte("v"), Expires: 100}})
		require.NoError(t, err)
	}
	requireComplete(t, r, s)
	record, err := r.Read(key)
	require.NoError(t, err)
	registers, err := r.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 9, Content: core.ListRegisters})
	require.NoError(t, err)

	r.store.orphans = func(k []byte) bool { return bytes.HasPrefix(k, []byte("orphan")) }
	require.Equal(t, []string{"kept"}, listKeys(t, r, core.KeysRequest{Limit: 9}))
	_, err = r.Answer(&core.ReadRequest{Key: key})
	require.ErrorIs(t, err, core.ErrRefused)
	freed, err := r.Reclaimer.DeleteOrphans(ring.Span{Last: math.MaxUint64}, noPace)
	require.NoError(t, err)
	require.Greater(t, freed, int64(core.MaxInlineBytes))

	// Late requests bring nothing back.
	_, err = r.Merge(key, record, core.SyncLater)
	require.ErrorIs(t, err, core.ErrRefused)
	_, err = step(r, "orphan", 1, 0, register.Request{Kind: register.Prepare, Ballot: ballot(1, 9)})
	require.ErrorIs(t, err, core.ErrRefused)
	changed, err := r.Copier.MergePage([]core.PageEntry{{Key: key, Record: record}})
	require.NoError(t, err)
	require.Zero(t, changed)
	require.NoError(t, r.Copier.AdoptPage(registers.Entries))
	_, err = r.Learn([]register.Decision{{Key: key, Ballot: ballot(1, 9), Value: register.Value{Record: record}}})
	require.NoError(t, err)

	r.store.orphans = nil
	for _, content := range []core.Content{core.ListDots, core.ListRegisters} {
		require.Equal(t, []string{"kept"}, listKeys(t, r, core.KeysRequest{Limit: 9, Content: content}))
	}
	require.Equal(t, kept, r.SizeDelta())
	require.Empty(t, checkIndex(t, r))
	requireComplete(t, r, s)
}
