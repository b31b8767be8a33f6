package replica

import (
	"math"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Reap deletes only records that were entirely dead at the cutoff, are unchanged and have no recent
// promise. It leaves no store entries behind, and their dots are not reissued.
func TestReap(t *testing.T) {
	s := storetest.NewMem()
	r := start(t, s, 1)
	put := func(key string, v distrib.Value) vclock.Dot {
		w, err := r.put([]byte(key), write{Value: v})
		require.NoError(t, err)
		return w.Sibling.Dot
	}
	deleted := distrib.Value{Deleted: true, Time: 100 << 16}
	dot := put("deleted", deleted)
	put("expired", distrib.Value{Data: make([]byte, 2*core.MaxInlineBytes), Expires: 100})
	deadEntries := entries(t, s)
	put("lives", data("v"))
	put("expires later", distrib.Value{Data: []byte("v"), Expires: 101})
	put("deleted later", distrib.Value{Deleted: true, Time: 101 << 16})
	put("has a sibling", data("v"))
	for _, key := range []string{"has a sibling", "written again", "promised"} {
		put(key, deleted)
	}
	mustStep(t, r, "promised", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	all := entries(t, s)

	found, err := r.Reaper.MarkDead(100, noPace, func([]byte) {})
	require.NoError(t, err)
	require.Equal(t, 5, found.Count, "four records and a promise")
	put("written again", deleted)
	var reaped []string
	require.NoError(t, r.Reaper.Reap(t.Context(), ring.Floor{Epoch: 1}, anyKey, func(key []byte, _ core.Record) { reaped = append(reaped, string(key)) }))
	require.ElementsMatch(t, []string{"deleted", "expired"}, reaped)
	require.Equal(t, all-deadEntries, entries(t, s))
	require.Empty(t, checkIndex(t, r), "stale entries")
	require.NotEqual(t, dot.Actor, put("deleted", data("v")).Actor)
}

// reapRound runs the steps of a reaping round in epoch 2 on the owners of all keys. It calls
// between before the owners compare their registers.
func reapRound(t *testing.T, owners []*Replica, by int64, between func()) ring.Floor {
	unpaced := func(int) error { return nil }
	var dead Dead
	for _, r := range owners {
		found, err := r.Reaper.MarkDead(by, unpaced, func([]byte) {})
		require.NoError(t, err)
		dead.Add(found)
	}
	f := ring.Floor{Epoch: 2, Time: dead.Time, Version: dead.Version}
	eachMarked := func(visit func(*Reaper, core.PageEntry) error) {
		for i, r := range owners {
			for _, other := range slices.Concat(owners[:i], owners[i+1:]) {
				list, err := other.Keys(&core.KeysRequest{Last: math.MaxUint64, Limit: 99, Bytes: 1 << 20, Content: core.ListMarked})
				require.NoError(t, err)
				for _, k := range list.Entries {
					require.NoError(t, visit(r.Reaper, k))
				}
			}
		}
	}
	for _, r := range owners {
		require.NoError(t, r.Reaper.MarkRegisters(f, unpaced))
	}
	eachMarked((*Reaper).ShareMark)
	between()
	eachMarked(func(r *Reaper, k core.PageEntry) error { return r.CompareMark(k, f) })
	for _, r := range owners {
		require.NoError(t, r.Reaper.Reap(t.Context(), f, anyKey, func([]byte, core.Record) {}))
	}
	return f
}

// The owners remove every kind of dead register completely, and keep all others.
func TestReapRegisters(t *testing.T) {
	stores := []*storetest.Mem{storetest.NewMem(), storetest.NewMem(), storetest.NewMem()}
	var all []*Replica
	for i, s := range stores {
		all = append(all, start(t, s, uint64(i+1)))
	}
	values, time := map[string]register.Value{}, uint64(0)
	accept := func(key string, o register.Operation, owners []*Replica) register.Ballot {
		time++
		at := ballot(1, time)
		o.ID = distrib.OpID{byte(time)}
		values[key], _, _ = register.Apply(values[key], at.Time, []register.Operation{o})
		for _, r := range owners {
			mustStep(t, r, key, register.Request{Kind: register.Accept, Ballot: at, Next: at.Next(), Value: values[key]})
		}
		return at
	}
	decided := func(key string, v distrib.Value, owners []*Replica) {
		at := accept(key, register.Operation{Kind: register.Put, Value: v}, owners)
		for _, r := range all {
			_, err := r.Learn([]register.Decision{{Key: []byte(key), Ballot: at, Value: values[key]}})
			require.NoError(t, err)
		}
	}
	prepare := func(r *Replica, key string, epoch uint64) {
		mustStep(t, r, key, register.Request{Kind: register.Prepare, Ballot: ballot(epoch, 99)})
	}
	deleted, expired := distrib.Value{Deleted: true}, distrib.Value{Data: make([]byte, 2*core.MaxInlineBytes), Expires: 100}
	decided("lives", data("v"), all)
	decided("expires later", distrib.Value{Data: []byte("v"), Expires: 101}, all)
	decided("promised during the round", deleted, all)
	kept := entries(t, stores[0])

	decided("expired", expired, all)
	decided("an owner missed the delete", data("v"), all)
	decided("an owner missed the delete", deleted, all[:2])
	prepare(all[1], "only promised", 1)
	accept("only cancelled", register.Operation{Kind: register.OpStatus}, all[1:])
	accept("never learned", register.Operation{Kind: register.Put, Value: expired}, all[2:])
	f := reapRound(t, all, 100, func() { prepare(all[2], "promised during the round", 2) })
	require.Equal(t, ring.Floor{Epoch: 2, Time: 100 << 16, Version: 2}, f)
	reapRound(t, all, 100, func() {}) // removes the record that "never learned" has become
	for i, r := range all {
		require.Equal(t, kept, entries(t, stores[i]), "owner %d", i)
		require.Empty(t, checkIndex(t, r), "stale entries")
		reply := mustStep(t, r, "expired", register.Request{Kind: register.Query, Ballot: ballot(3, 1)})
		require.True(t, reply.Promised.Zero() && len(reply.Data) == 0, "the register must be gone")
	}

	// An owner that receives a tombstone after the mark stage removes it with the others.
	w, err := all[0].put([]byte("k"), write{Value: deleted})
	require.NoError(t, err)
	_, err = all[1].Merge([]byte("k"), core.Record{w.Sibling}, core.SyncLater)
	require.NoError(t, err)
	require.NoError(t, all[1].Reaper.ShareMark(core.PageEntry{
		Key: []byte("k"), Dots: []vclock.Dot{w.Sibling.Dot}, Register: register.AppendState(nil, &register.State{}),
	}))
	require.NoError(t, all[1].Reaper.Reap(t.Context(), f, anyKey, func([]byte, core.Record) {}))
	require.Equal(t, kept, entries(t, stores[1]))
}

// MarkDead asks to update a register only if an eventual write has killed the key without it.
func TestMarkDeadUpdatesRegisters(t *testing.T) {
	r, deleted := start(t, storetest.NewMem(), 1), distrib.Value{Deleted: true}
	overwrite := func(key string, v distrib.Value) {
		version := reserve(t, r, core.ReserveRequest{Key: []byte(key), Overwrite: true}, "")
		version.Value = v
		mustMerge(t, r, key, version)
	}
	overwrite("no register", deleted)
	for key, v := range map[string]distrib.Value{"deleted": deleted, "lives": data("w"), "register knows": deleted} {
		decide(t, r, key, ballot(1, 1), []byte("v"))
		overwrite(key, v)
	}
	record, err := r.Read([]byte("register knows"))
	require.NoError(t, err)
	mustStep(t, r, "register knows", register.Request{Kind: register.Accept, Ballot: ballot(1, 5), Value: firstValue(record)})

	var updated []string
	_, err = r.Reaper.MarkDead(100, noPace, func(key []byte) { updated = append(updated, string(key)) })
	require.NoError(t, err)
	require.Equal(t, []string{"deleted"}, updated)
}

func anyKey([]byte) bool { return true }
