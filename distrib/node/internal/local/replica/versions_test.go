package replica

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// requireSame runs do on both replicas. It requires equal results and returns them.
func requireSame(t *rapid.T, key []byte, withIndex, withoutIndex *Replica, label string, do func(*Replica) (any, error)) any {
	require.Equal(t, withoutIndex.StoredBytes(key), withIndex.StoredBytes(key))
	got, err := do(withIndex)
	want, wantErr := do(withoutIndex)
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

// For any series of register requests, a replica with an index stores and returns the same data as
// one that always reads its heads. The accepted value is always that of its ballot.
func TestRegistersMatchModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key, runs := []byte("k"), uint64(0)
		withIndex, withoutIndex := indexed(t, startUnindexed(t, storetest.NewMem(), 1)), startUnindexed(t, storetest.NewMem(), 1)
		both := func(what string, do func(*Replica) (any, error)) any {
			return requireSame(t, key, withIndex, withoutIndex, what, do)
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
			switch rapid.SampledFrom([]string{"change", "change", "change", "change", "change", "query", "unmerged", "overwrite", "other"}).Draw(t, "action") {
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
				state, err := withoutIndex.Register(key)
				require.NoError(t, err)
				q.Decided = rapid.SampledFrom([]register.Ballot{{}, state.Accepted}).Draw(t, "decided")
				q.Have = rapid.SampledFrom([]register.Ballot{{}, state.Accepted, at}).Draw(t, "have")
				query := func(r *Replica) (any, error) {
					reply, _, err := r.Step(key, 1, 0, q)
					return reply, err
				}
				both("query", query)
			case "unmerged":
				runs++
				w, err := startUnindexed(t, storetest.NewMem(), 1+runs).put(key, write{Value: v})
				require.NoError(t, err)
				both("merge", func(r *Replica) (any, error) { return r.Merge(key, core.Record{w.Sibling}, core.SyncLater) })
			case "overwrite":
				both("overwrite", func(r *Replica) (any, error) { return nil, r.overwrite(key) })
			case "other":
				other := at
				other.Node = 8
				q := &register.Request{Kind: register.Prepare, Ballot: other, Have: at}
				both("prepare", func(r *Replica) (any, error) {
					reply, _, err := r.Step(key, 1, 0, q)
					return reply, err
				})
			}
			state, err := withIndex.Register(key)
			require.NoError(t, err)
			require.Equal(t, core.AppendRecord(nil, proposed[state.Accepted].Record), core.AppendRecord(nil, state.Value.Record))
			both("digest", digest(key))
			both("get", func(r *Replica) (any, error) {
				reply, err := r.Answer(&core.ReadRequest{Key: key, Acceptor: core.AcceptorWanted})
				return reply, errors.Unwrap(err)
			})
			require.Equal(t, withoutIndex.SizeDelta(), withIndex.SizeDelta())
		}
	})
}

// For any series of eventual writes, with any contexts and repeated stores, a replica with an
// index stores and returns the same data as one that always reads its heads.
func TestWritesMatchModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		key := []byte("k")
		withIndex, withoutIndex := indexed(t, startUnindexed(t, storetest.NewMem(), 1)), startUnindexed(t, storetest.NewMem(), 1)
		other := startUnindexed(t, storetest.NewMem(), 2)
		both := func(what string, do func(*Replica) (any, error)) any {
			return requireSame(t, key, withIndex, withoutIndex, what, do)
		}
		contexts, sent := []vclock.Clock{{}}, []core.Record{}
		for i := range rapid.IntRange(1, 40).Draw(t, "steps") {
			data := bytes.Repeat([]byte{byte(i + 1)},
				rapid.SampledFrom([]int{0, 1, 100, 100, 100, core.MaxInlineBytes, core.MaxInlineBytes + 1}).Draw(t, "bytes"))
			at := len(contexts) - 1 - rapid.SampledFrom([]int{0, 0, 0, 0, 1, 2}).Draw(t, "seen")
			p := write{Past: contexts[max(0, at)], Value: distrib.Value{Data: data}}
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
			require.Equal(t, withoutIndex.SizeDelta(), withIndex.SizeDelta())
		}
	})
}

func TestVersionsNeedNoValue(t *testing.T) {
	r := startUnindexed(t, storetest.NewMem(), 1)
	require.NoError(t, r.Digests.Load(1<<20))
	_, err := r.put([]byte("expiring"), write{Value: distrib.Value{Data: []byte("v"), Expires: 1}})
	require.NoError(t, errors.Join(err, r.overwrite([]byte("plain")), r.overwrite([]byte("orphan"))))
	decide(t, r, "decided", ballot(1, 2), []byte("v"))
	before := indexed(t, r).ValuesLoaded()
	loadsNone := func(_ any, err error) {
		t.Helper()
		require.NoError(t, err)
		require.Equal(t, before, r.ValuesLoaded())
	}
	for _, key := range []string{"plain", "decided"} {
		loadsNone(r.Answer(&core.ReadRequest{Key: []byte(key), Digest: true, Acceptor: core.AcceptorWanted}))
		loadsNone(r.Answer(&core.ReadRequest{Key: []byte(key), OmitValues: true, Acceptor: core.AcceptorWanted}))
		loadsNone(r.StoredBytes([]byte(key)), nil)
	}
	for _, content := range []core.Content{core.ListDots, core.ListVersions, core.ListBallots} {
		loadsNone(r.Keys(&core.KeysRequest{Last: math.MaxUint64, Content: content, Acceptor: core.AcceptorWanted, Limit: 9}))
	}
	loadsNone(mustStep(t, r, "decided", register.Request{Kind: register.Query, Ballot: ballot(1, 9), Digest: true}), nil)
	loadsNone(r.Digests.RangeHashes(&core.RangeHashesRequest{Last: math.MaxUint64, Count: 64}))
	loadsNone(nil, r.overwrite([]byte("plain")))
	pace := func(int) error { return nil }
	loadsNone(nil, r.Digests.Update(pace))
	loadsNone(nil, r.Reclaimer.DropExpired(Drop{Now: 2, Pace: pace}))
	loadsNone(r.Reaper.MarkDead(2, pace, nil))
	r.store.orphans = func(key []byte) bool { return string(key) == "orphan" }
	loadsNone(r.Reclaimer.DeleteOrphans(ring.Span{Last: math.MaxUint64}, pace))
	loadsNone(nil, r.DeleteRange(0, math.MaxUint64))
}

func TestUndecodableEntryFallsBackToHead(t *testing.T) {
	key := []byte("k")
	store := storetest.NewMem()
	r := indexed(t, startUnindexed(t, store, 1))
	require.NoError(t, r.overwrite(key))
	want, err := digest(key)(r)
	require.NoError(t, err)

	require.NoError(t, store.Apply([]core.Op{{Key: versionKey(r.store.headKey(key)), Value: []byte("garbage")}}, core.SyncLater))
	got, err := digest(key)(r)
	require.NoError(t, err)
	require.Equal(t, want, got)
	require.NoError(t, r.overwrite(key))
	_, found, err := r.Versions.readIndex(key)
	require.NoError(t, err)
	require.True(t, found, "a write replaces the entry")
}
