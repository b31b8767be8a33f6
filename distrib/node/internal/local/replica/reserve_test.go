package replica

import (
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func reserve(t *testing.T, r *Replica, q core.ReserveRequest, text string) distrib.Sibling {
	t.Helper()
	reserved, err := r.Reserve(&q)
	require.NoError(t, err)
	return distrib.Sibling{Dot: reserved.Dot, Past: reserved.Past, Value: data(text)}
}

func mustMerge(t *testing.T, r *Replica, key string, v distrib.Sibling) {
	t.Helper()
	_, err := r.Merge([]byte(key), core.Record{v}, core.SyncLater)
	require.NoError(t, err)
}

// neighbors returns a function that generates long keys, which share the reservation table of key.
func neighbors(r *Replica) func() []byte {
	padding, n := strings.Repeat("x", distrib.MaxKeyBytes-10), 0
	return func() []byte {
		for {
			n++
			if other := fmt.Append(nil, padding, n); r.writer.reservationsOf(other) == r.writer.reservationsOf(key) {
				return other
			}
		}
	}
}

// evict abandons reservations of other keys until the table has evicted that of key.
func evict(t *testing.T, r *Replica) {
	table, next := r.writer.reservationsOf(key), neighbors(r)
	for table.get(key).last.Counter != 0 {
		reserve(t, r, core.ReserveRequest{Key: next()}, "")
		require.Less(t, table.bytes, reservationBytes/shards+2*distrib.MaxKeyBytes)
	}
}

func TestReserveStoresNothing(t *testing.T) {
	s := storetest.NewMem()
	reserve(t, start(t, s, 1), core.ReserveRequest{Key: key, Overwrite: true}, "v")
	require.Zero(t, entries(t, s))
}

// Overwrites that overlap on one node are ordered by their reservations, in whatever order they are
// stored. A write with a context replaces only what its writer has seen.
func TestOverlappingReservations(t *testing.T) {
	for _, order := range [][]int{{0, 1, 2}, {2, 1, 0}, {1, 2, 0}, {2, 0, 1}} {
		r := start(t, storetest.NewMem(), 1)
		elsewhere := reserve(t, start(t, storetest.NewMem(), 2), core.ReserveRequest{Key: key}, "elsewhere")
		versions := []distrib.Sibling{
			reserve(t, r, core.ReserveRequest{Key: key, Past: elsewhere.Context()}, "first"),
			reserve(t, r, core.ReserveRequest{Key: key, Overwrite: true}, "second"),
			reserve(t, r, core.ReserveRequest{Key: key}, "sibling"),
		}
		require.True(t, versions[1].Past.Contains(elsewhere.Dot), "a past must contain the pasts of its dots")
		for _, i := range order {
			mustMerge(t, r, "key", versions[i])
		}
		require.Equal(t, []string{"second", "sibling"}, texts(t, r, "key"), "order %v", order)
		require.Zero(t, r.writer.reservationsOf(key).bytes, "a stored reservation must leave the table")
	}
}

// A dot that the replica has reserved but never stored may be on another node. No event that
// removes or rewrites the key's state may lead to that dot again.
func TestReservedDotIsNotReissued(t *testing.T) {
	type node struct {
		*Replica
		store *storetest.Mem
	}
	foreign := func(t *testing.T, n *node) {
		mustMerge(t, n.Replica, "key", reserve(t, start(t, storetest.NewMem(), 2), core.ReserveRequest{Key: key}, "foreign"))
	}
	events := map[string]func(*testing.T, *node){
		"nothing":  func(*testing.T, *node) {},
		"eviction": func(t *testing.T, n *node) { evict(t, n.Replica) },
		"restart": func(t *testing.T, n *node) {
			n.store = n.store.Crash(0)
			n.Replica = start(t, n.store, 1)
		},
		"merge":              foreign,
		"linearizable write": func(t *testing.T, n *node) { decide(t, n.Replica, "key", ballot(2, 1), []byte("v")) },
		"range deletion":     func(t *testing.T, n *node) { require.NoError(t, n.DeleteRange(0, math.MaxUint64)) },
		"removal": func(t *testing.T, n *node) {
			record, err := n.Read(key)
			require.NoError(t, err)
			require.NoError(t, n.Copier.RemovePage([]core.PageEntry{{Key: key, Record: record}}))
		},
	}
	for name, event := range events {
		t.Run(name, func(t *testing.T) {
			for _, stored := range []bool{false, true} {
				for _, thenEvict := range []bool{false, true} {
					n := &node{store: storetest.NewMem()}
					n.Replica = start(t, n.store, 1)
					if stored {
						_, err := n.put(key, write{Value: data("stored")})
						require.NoError(t, err)
					}
					var issued vclock.Clock
					for range 2 {
						issued = issued.With(reserve(t, n.Replica, core.ReserveRequest{Key: key}, "").Dot)
					}
					event(t, n)
					if thenEvict {
						evict(t, n.Replica)
					}
					next := reserve(t, n.Replica, core.ReserveRequest{Key: key}, "")
					require.False(t, issued.Contains(next.Dot), "%s is in %s; stored %v, evicted %v", next.Dot, issued, stored, thenEvict)
				}
			}
		})
	}
}

// Eviction keeps the key's actor epoch, so that the vector gains no actor, and keeps its values.
func TestEvictionKeepsRecord(t *testing.T) {
	r, large := start(t, storetest.NewMem(), 1), strings.Repeat("x", core.MaxInlineBytes+1)
	mustMerge(t, r, "key", reserve(t, r, core.ReserveRequest{Key: key}, large))
	abandoned, size := reserve(t, r, core.ReserveRequest{Key: key}, ""), r.SizeDelta()
	evict(t, r)
	require.Equal(t, []string{large}, texts(t, r, "key"))
	require.Equal(t, size, r.SizeDelta())
	require.Equal(t, vclock.Dot{Actor: abandoned.Dot.Actor, Counter: 3}, reserve(t, r, core.ReserveRequest{Key: key}, "").Dot)
}

// damagedStore cannot read the entries of one token.
type damagedStore struct {
	core.Store
	token uint64
	hits  int
}

func (s *damagedStore) Get(at []byte) ([]byte, error) {
	if token, _, _, err := core.ParseKey(core.DataPrefix(), at); err == nil && token == s.token {
		s.hits++
		return nil, core.ErrDamaged
	}
	return s.Store.Get(at)
}

// A reservation that cannot be evicted, because its key is damaged, does not fail other keys.
func TestEvictionOfDamagedKey(t *testing.T) {
	s := &damagedStore{Store: storetest.NewMem()}
	r := start(t, s, 1)
	abandoned, next := reserve(t, r, core.ReserveRequest{Key: key}, ""), neighbors(r)
	s.token = ring.TokenOf(key).Hi
	for s.hits == 0 {
		reserve(t, r, core.ReserveRequest{Key: next()}, "")
	}
	require.Equal(t, abandoned.Dot, r.writer.reservationsOf(key).get(key).last)
}

// Three nodes reserve versions, store them at any time, repeatedly or never, and restart. They must
// end up with exactly the stored versions that no stored version has in its past.
func TestStoresAtAnyDelay(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(200)) {
		rng, w := rand.New(rand.NewPCG(seed, 1)), newWorld(t, seed, false)
		var versions []distrib.Sibling
		var issued, overwritten vclock.Clock
		stored := map[int]bool{}
		for range 60 {
			at := rng.IntN(3)
			switch action := rng.IntN(10); {
			case action < 4 || len(versions) == 0:
				q := core.ReserveRequest{Key: key, Overwrite: rng.IntN(2) == 0}
				record, err := w.anyRecord()
				if rng.IntN(2) == 0 {
					require.NoError(t, err)
					q.Past = vclock.Context(record)
				}
				v := reserve(t, w.nodes[at], q, fmt.Sprint(len(versions)))
				require.False(t, issued.Contains(v.Dot), "seed %d", seed)
				for _, earlier := range versions {
					if v.Past.Contains(earlier.Dot) {
						require.Equal(t, vclock.Ancestor, earlier.Past.Compare(v.Past), "seed %d: a past is not transitive", seed)
					}
				}
				versions, issued = append(versions, v), issued.With(v.Dot)
			case action < 9:
				n := rng.IntN(len(versions))
				mustMerge(t, w.nodes[at], "key", versions[n])
				stored[n], overwritten = true, overwritten.Union(versions[n].Past)
			default:
				w.nodes[at] = start(t, w.stores[at], uint64(at+1))
			}
		}
		want := map[int]bool{}
		for n := range stored {
			if !overwritten.Contains(versions[n].Dot) {
				want[n] = true
			}
		}
		for _, other := range w.nodes[1:] {
			record, err := other.Read(key)
			require.NoError(t, err)
			_, err = w.nodes[0].Merge(key, record, core.SyncLater)
			require.NoError(t, err)
		}
		record, err := w.nodes[0].Read(key)
		require.NoError(t, err)
		require.Equal(t, want, numbers(record), "seed %d", seed)
	}
}

// TestCostOfAbandonedReservations measures how much a key's context grows for each reservation that
// is never stored. A run of them leaves one gap, unless the same node's next write is an overwrite.
func TestCostOfAbandonedReservations(t *testing.T) {
	const rounds = 500
	for _, tc := range []struct {
		name          string
		run           int
		overwrite     bool
		bytesPerRound int
	}{
		{"overwrites", 1, true, 0},
		{"writes with a context", 1, false, 2},
		{"writes with a context, after 10 abandoned in a row", 10, false, 2},
	} {
		r := start(t, storetest.NewMem(), 1)
		q := core.ReserveRequest{Key: key, Overwrite: tc.overwrite}
		store := func() (contextBytes int) {
			v := reserve(t, r, q, "v")
			mustMerge(t, r, "key", v)
			q.Past = v.Context()
			return len(q.Past.Append(nil))
		}
		before, after := store(), 0
		for range rounds {
			for range tc.run {
				reserve(t, r, q, "")
			}
			after = store()
		}
		t.Logf("%s: %.2f bytes per abandoned reservation", tc.name, float64(after-before)/float64(rounds*tc.run))
		require.LessOrEqual(t, after-before, rounds*tc.bytesPerRound+1, tc.name) // one count needs a second byte
		require.Len(t, texts(t, r, "key"), 1)
	}
}
