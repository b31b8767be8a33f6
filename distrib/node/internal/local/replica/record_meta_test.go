package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math/rand/v2"
	"testing"
	"unsafe"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func startRapid(t *rapid.T, s core.Store, node uint64) *Replica {
	epochs, err := NextIncarnation(s, 0)
	require.NoError(t, err)
	return New(Options{Store: s, Prefix: core.DataPrefix(), Node: node, ActorEpochs: epochs})
}

// recordMeta must stay small enough for a Go map to store it inline.
func TestRecordMetaSize(t *testing.T) {
	require.LessOrEqual(t, unsafe.Sizeof(recordMeta{}), uintptr(128))
}

// requireSame runs do on both replicas, after clearing the key from the cache of uncached. It
// requires equal results and returns them.
func requireSame(t *rapid.T, key []byte, cached, uncached *Replica, label string, do func(*Replica) (any, error)) any {
	uncached.metasOf(key).invalidate(key)
	cached.StoredBytes(key) // prefetches the head
	got, err := do(cached)
	want, wantErr := do(uncached)
	require.Equal(t, fmt.Sprint(wantErr), fmt.Sprint(err), label)
	require.Equal(t, want, got, label)
	return got
}

func digest(key []byte) func(*Replica) (any, error) {
	return func(r *Replica) (any, error) {
		reply, err := r.Answer(&core.ReadRequest{Key: key, Digest: true, Acceptor: core.AcceptorWanted})
		return fmt.Sprint(reply), err
	}
}

// For any series of register requests, a replica that caches stores and returns the same data as
// one that always reads its store. The accepted value is always that of its ballot.
func TestRegistersMatchModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key, runs := []byte("k"), uint64(0)
		cached, uncached := startRapid(t, storetest.NewMem(), 1), startRapid(t, storetest.NewMem(), 1)
		both := func(what string, do func(*Replica) (any, error)) any {
			return requireSame(t, key, cached, uncached, what, do)
		}
		value, at := register.Value{}, ballot(1, 0)
		proposed := map[register.Ballot]register.Value{}
		var delayed []register.Decision // a later accept may overtake them
		for i := range rapid.IntRange(1, 30).Draw(t, "steps") {
			at.Time += 2
			data := bytes.Repeat([]byte{byte(i)}, rapid.SampledFrom([]int{0, 1, 100, core.MaxInlineBytes, core.MaxInlineBytes + 1}).Draw(t, "bytes"))
			v := distrib.Value{Data: data}
			if rapid.IntRange(0, 9).Draw(t, "deletes") == 0 {
				v = distrib.Value{Deleted: true}
			}
			switch rapid.SampledFrom([]string{"change", "change", "change", "change", "change", "query", "unmerged", "other"}).Draw(t, "action") {
			case "change":
				if value.ActorEpoch == 0 {
					value = firstValue(nil)
				}
				before := value
				value, _, _ = register.Apply(value, at.Time, []register.Operation{{ID: distrib.OpID{byte(i + 1)}, Kind: register.Put, Value: v}})
				proposed[at] = value
				decision := register.Decision{Key: key, Ballot: at, Value: value}
				if rapid.Bool().Draw(t, "asked") {
					decision.Value = register.Value{}
					q := &register.Request{Kind: register.Accept, Ballot: at, Next: at.Next(), Value: value}
					both("accept", func(r *Replica) (any, error) {
						reply, _, err := r.Step(key, 1, 0, q)
						return reply, err
					})
				}
				if rapid.IntRange(0, 9).Draw(t, "undecided") == 0 {
					value = before
					continue
				}
				delayed = append(delayed, decision)
				for len(delayed) > 0 && rapid.IntRange(0, 2).Draw(t, "delay") < 2 {
					both("learn", func(r *Replica) (any, error) { return r.Learn(delayed[:1]) })
					delayed = delayed[1:]
				}
			case "query":
				q := &register.Request{Kind: register.Query, Ballot: at, Digest: rapid.Bool().Draw(t, "digest")}
				state, err := uncached.Register(key)
				require.NoError(t, err)
				q.Decided = rapid.SampledFrom([]register.Ballot{{}, state.Accepted}).Draw(t, "decided")
				query := func(r *Replica) (any, error) {
					reply, _, err := r.Step(key, 1, 0, q)
					return reply, err
				}
				both("first query", query) // fills the cache
				both("second query", query)
			case "unmerged":
				runs++
				w, err := startRapid(t, storetest.NewMem(), 1+runs).put(key, write{Value: v})
				require.NoError(t, err)
				both("merge", func(r *Replica) (any, error) { return r.Merge(key, core.Record{w.Sibling}, core.SyncLater) })
			case "other":
				other := at
				other.Node = 8
				q := &register.Request{Kind: register.Prepare, Ballot: other, Have: at}
				both("prepare", func(r *Replica) (any, error) {
					reply, _, err := r.Step(key, 1, 0, q)
					return reply, err
				})
			}
			state, err := cached.Register(key)
			require.NoError(t, err)
			require.Equal(t, core.AppendRecord(nil, proposed[state.Accepted].Record), core.AppendRecord(nil, state.Value.Record))
			both("digest", digest(key))
			both("get", func(r *Replica) (any, error) {
				reply, err := r.Answer(&core.ReadRequest{Key: key, Acceptor: core.AcceptorWanted})
				return reply, errors.Unwrap(err)
			})
			require.Equal(t, uncached.SizeDelta(), cached.SizeDelta())
		}
	})
}

// For any series of eventual writes, with any contexts and repeated stores, a replica that uses
// recordMeta stores and returns the same data as one that always reads its store.
func TestRecordMetaOfWrites(t *testing.T) {
	hits := 0
	rapid.Check(t, func(t *rapid.T) {
		key := []byte("k")
		cached, uncached := startRapid(t, storetest.NewMem(), 1), startRapid(t, storetest.NewMem(), 1)
		other := startRapid(t, storetest.NewMem(), 2)
		both := func(what string, do func(*Replica) (any, error)) any {
			return requireSame(t, key, cached, uncached, what, do)
		}
		contexts, sent := []vclock.Clock{{}}, []core.Record{}
		for i := range rapid.IntRange(1, 40).Draw(t, "steps") {
			data := bytes.Repeat([]byte{byte(i + 1)},
				rapid.SampledFrom([]int{0, 1, 100, 100, 100, core.MaxInlineBytes, core.MaxInlineBytes + 1}).Draw(t, "bytes"))
			at := len(contexts) - 1 - rapid.SampledFrom([]int{0, 0, 0, 0, 1, 2}).Draw(t, "seen")
			p := write{Past: contexts[max(0, at)], Value: distrib.Value{Data: data}}
			if o, ok := cached.metasOf(key).get(key); ok && p.Past.Contains(o.dot) {
				hits++
			}
			switch rapid.SampledFrom([]string{"put", "put", "put", "elsewhere", "elsewhere", "late", "late", "reserve"}).Draw(t, "action") {
			case "put":
				w := both("put", func(r *Replica) (any, error) { return r.put(key, p) }).(written)
				sent = append(sent, core.Record{w.Sibling})
			case "reserve":
				q := &core.ReserveRequest{Key: key, Past: p.Past, Overwrite: rapid.Bool().Draw(t, "overwrite")}
				v := both("reserve", func(r *Replica) (any, error) { return r.Reserve(q) }).(*core.Reservation)
				sent = append(sent, core.Record{{Dot: v.Dot, Past: v.Past, Value: p.Value}})
			case "elsewhere":
				w, err := other.put(key, p)
				if err == nil {
					sent = append(sent, core.Record{w.Sibling})
					both("merge", func(r *Replica) (any, error) { return r.Merge(key, core.Record{w.Sibling}, core.SyncLater) })
				}
			case "late":
				if len(sent) > 0 {
					late := rapid.SampledFrom(sent).Draw(t, "which")
					both("merge late", func(r *Replica) (any, error) { return r.Merge(key, late, core.SyncLater) })
				}
			}
			both("digest", digest(key))
			held := both("get", func(r *Replica) (any, error) { return r.Get(key) }).(core.Head)
			contexts = append(contexts, vclock.Context(held.Record))
			require.Equal(t, uncached.SizeDelta(), cached.SizeDelta())
		}
	})
	require.Positive(t, hits)
}

// The table returns only a key's latest metadata, and loses no entry until it is full.
func TestMetaTable(t *testing.T) {
	for _, keys := range []int{maxMetaSlots / 4 * 3, 2 * maxMetaSlots} {
		rng := rand.New(rand.NewPCG(1, 1))
		var table metaTable
		want := map[string]int{}
		for i := 1; i < 50_000; i++ {
			key := fmt.Append(nil, rng.IntN(keys))
			if o, ok := table.get(key); ok || keys < maxMetaSlots {
				require.Equal(t, want[string(key)], o.bytes)
			}
			if rng.IntN(4) == 0 {
				table.invalidate(key)
				delete(want, string(key))
			} else {
				table.set(key, recordMeta{bytes: i})
				want[string(key)] = i
			}
		}
		require.Len(t, table.slots, maxMetaSlots)
	}
}
