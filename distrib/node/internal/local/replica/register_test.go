package replica

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func ballot(epoch, time uint64) register.Ballot {
	return register.Ballot{Epoch: epoch, Time: distrib.Timestamp(time), Node: 9, Incarnation: 1}
}

// firstValue returns the value of a new register that has merged the given eventual writes.
func firstValue(r core.Record) register.Value { return register.Value{ActorEpoch: 1, Record: r} }

// mustStep runs a request and requires it to succeed.
func mustStep(t *testing.T, r *Replica, key string, q register.Request) *register.Reply {
	t.Helper()
	reply, err := step(r, key, 1, 0, q)
	require.NoError(t, err)
	require.True(t, reply.OK)
	return reply
}

// step runs a request and syncs if the reply requires it.
func step(r *Replica, key string, fence, since uint64, q register.Request) (*register.Reply, error) {
	reply, durable, err := r.Step([]byte(key), fence, since, &q)
	if err == nil && !durable {
		err = r.Sync()
	}
	return &reply, err
}

// learn tells the replica that the value of a ballot is decided.
func learn(t *testing.T, r *Replica, key string, at register.Ballot) {
	t.Helper()
	lagging, err := r.Learn([]register.Decision{{Key: []byte(key), Ballot: at}})
	require.NoError(t, err)
	require.Empty(t, lagging)
}

// decide runs prepare, accept and learn for a value at the given ballot.
func decide(t *testing.T, r *Replica, key string, at register.Ballot, value []byte) {
	t.Helper()
	accept(t, r, key, at, value)
	learn(t, r, key, at)
}

// accept is like decide, but does not announce the decision.
func accept(t *testing.T, r *Replica, key string, at register.Ballot, value []byte) {
	t.Helper()
	promise := mustStep(t, r, key, register.Request{Kind: register.Prepare, Ballot: at})
	v, _, _ := register.Apply(firstValue(promise.Data), at.Time, []register.Operation{
		{ID: distrib.OpID{7}, Kind: register.Put, Value: distrib.Value{Data: value}},
	})
	mustStep(t, r, key, register.Request{Kind: register.Accept, Ballot: at, Next: at.Next(), Value: v})
}

// The state in a reply survives a crash, and the acceptor still rejects lower ballots afterwards.
func TestStepIsDurable(t *testing.T) {
	s := storetest.NewMem()
	r := start(t, s, 1)
	crash := func() {
		s = s.Crash(0)
		r = start(t, s, 1)
	}
	mustStep(t, r, "k", register.Request{Kind: register.Prepare, Ballot: ballot(1, 5)})
	crash()
	reply, err := step(r, "k", 1, 0, register.Request{Kind: register.Prepare, Ballot: ballot(1, 4)})
	require.NoError(t, err)
	require.False(t, reply.OK)
	require.Equal(t, ballot(1, 5), reply.Promised)

	decide(t, r, "k", ballot(1, 6), []byte("v"))
	require.Equal(t, []string{"v"}, texts(t, r, "k"))
	crash()
	require.Empty(t, texts(t, r, "k"), "a learned record need not be durable, because the register is")
	reply = mustStep(t, r, "k", register.Request{Kind: register.Query, Ballot: ballot(1, 7), Decided: ballot(1, 6)})
	require.Equal(t, ballot(1, 6), reply.Accepted)
	require.Equal(t, "v", string(reply.Value.Record[0].Value.Data))
	require.Equal(t, []string{"v"}, texts(t, r, "k"), "learned from the Query")
	crash()
	mustStep(t, r, "k", register.Request{Kind: register.Prepare, Ballot: ballot(1, 8), Decided: ballot(1, 6)})
	crash()
	require.Equal(t, []string{"v"}, texts(t, r, "k"), "learned together with a promise, which is durable")

	reply, err = step(r, "k", 2, 0, register.Request{Kind: register.Prepare, Ballot: ballot(1, 9)})
	require.NoError(t, err)
	require.False(t, reply.OK, "the request's epoch is below the fence")
	require.EqualValues(t, 2, reply.Fence)
}

// A replica stores eventual writes whether or not the key has a register, and reports them as
// unmerged.
func TestEventualWritesOfKeyWithRegister(t *testing.T) {
	r, other := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2)
	key, large := []byte("k"), bytes.Repeat([]byte("x"), core.MaxInlineBytes+1)
	before, err := r.put(key, write{Value: distrib.Value{Data: large}})
	require.NoError(t, err)
	held, err := r.Get(key)
	require.NoError(t, err)
	require.False(t, held.HasRegister)

	reply := mustStep(t, r, "k", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	require.Equal(t, large, reply.Data[0].Value.Data, "the reply must include the value bytes")
	decide(t, r, "k", ballot(1, 2), []byte("v"))
	held, err = r.Get(key)
	require.NoError(t, err)
	require.True(t, held.HasRegister)
	require.Equal(t, []string{"v"}, texts(t, r, "k"), "an unconditional register put replaces all versions")
	digest, err := r.Answer(&core.ReadRequest{Key: key, Digest: true})
	require.NoError(t, err)
	require.True(t, digest.HasRegister)

	mustMerge(t, r, "k", before.Sibling)
	require.Equal(t, []string{"v"}, texts(t, r, "k"), "a repeated store must not bring back the old value")

	w, err := other.put(key, write{Value: distrib.Value{Data: large}})
	require.NoError(t, err)
	_, err = r.Merge(key, core.Record{w.Sibling}, core.SyncNow)
	require.NoError(t, err, "a merge from another replica must not be rejected")
	reply = mustStep(t, r, "k", register.Request{Kind: register.Query, Ballot: ballot(1, 4), Digest: true})
	require.Len(t, reply.Data, 1)
	require.Equal(t, w.Sibling.Dot, reply.Data[0].Dot)
	require.Equal(t, large, reply.Data[0].Value.Data)
	held, err = r.Get(key)
	require.NoError(t, err)
	require.True(t, held.HasRegister, "a merge must keep HasRegister")

	mustMerge(t, r, "k", reserve(t, r, core.ReserveRequest{Key: key, Overwrite: true}, "w"))
	require.Equal(t, []string{"w"}, texts(t, r, "k"))
}

// Learn stores the decisions of many keys in one batch, and reports those that this replica has not
// accepted.
func TestLearn(t *testing.T) {
	mem := storetest.NewMem()
	s := &spyStore{Store: mem}
	r := start(t, mem, 1)
	r.store.Store = s
	var list []register.Decision
	for i := range 600 {
		key, at := fmt.Appendf(nil, "k%d", i), ballot(1, uint64(i+1))
		v, _, _ := register.Apply(firstValue(nil), at.Time,
			[]register.Operation{{ID: distrib.OpID{7}, Kind: register.Put, Value: data("v")}})
		if i == 5 {
			at = ballot(1, 1000) // a ballot that this replica has not accepted
		}
		mustStep(t, r, string(key), register.Request{Kind: register.Accept, Ballot: ballot(1, uint64(i+1)), Value: v})
		list = append(list, register.Decision{Key: key, Ballot: at})
	}
	list = append(list, register.Decision{Key: []byte("unheard"), Ballot: ballot(1, 1)})
	for again := range 2 { // the second time there is nothing to do
		s.applies = 0
		lagging, err := r.Learn(list)
		require.NoError(t, err)
		require.Equal(t, []int{5, 600}, lagging)
		require.Equal(t, 1-again, s.applies)
		for i, d := range list {
			want := []string{"v"}
			if slices.Contains(lagging, i) {
				want = nil
			}
			require.Equal(t, want, texts(t, r, string(d.Key)))
		}
	}
}

// blockingStore is a store whose synced writes block until they are released.
type blockingStore struct {
	core.Store
	entered, leave chan struct{}
}

func (s *blockingStore) Apply(ops []core.Op, sync core.Sync) error {
	if sync == core.SyncNow {
		s.entered <- struct{}{}
		<-s.leave
	}
	return s.Store.Apply(ops, sync)
}

// A slow write to one key blocks neither the other keys in the same Learn call nor writes to those
// keys.
func TestLearnHoldsNoLockWhileWaiting(t *testing.T) {
	mem := storetest.NewMem()
	r := start(t, mem, 1)
	var list []register.Decision
	has := map[uint64]bool{}
	for i := 0; len(list) < 3; i++ { // three keys in different stripes
		key := fmt.Sprint("k", i)
		if stripe := r.locks.hash([]byte(key)) % stripes; !has[stripe] {
			has[stripe] = true
			at := ballot(1, 1)
			v, _, _ := register.Apply(firstValue(nil), at.Time,
				[]register.Operation{{ID: distrib.OpID{7}, Kind: register.Put, Value: data("v")}})
			mustStep(t, r, key, register.Request{Kind: register.Accept, Ballot: at, Value: v})
			list = append(list, register.Decision{Key: []byte(key), Ballot: at})
		}
	}
	s := &blockingStore{mem, make(chan struct{}, 2), make(chan struct{})}
	r.store.Store = s
	var all errgroup.Group
	all.Go(func() error {
		_, err := r.Merge(list[1].Key, core.Record{}, core.SyncNow)
		return err
	})
	<-s.entered
	all.Go(func() error {
		_, err := r.Learn(list)
		return err
	})
	for _, d := range []register.Decision{list[0], list[2]} {
		require.Eventually(t, func() bool { return slices.Equal([]string{"v"}, texts(t, r, string(d.Key))) }, 10*time.Second, time.Millisecond)
		_, err := r.Merge(d.Key, core.Record{}, core.SyncLater)
		require.NoError(t, err, "the key's lock must be free")
	}
	require.Empty(t, texts(t, r, string(list[1].Key)))
	close(s.leave)
	require.NoError(t, all.Wait())
	require.Equal(t, []string{"v"}, texts(t, r, string(list[1].Key)))
}

// Concurrent calls of Learn, Step and DeleteRange do not deadlock.
func TestLearnDoesNotDeadlock(t *testing.T) {
	r := start(t, storetest.NewMem(), 1)
	var list []register.Decision
	for i := range 300 {
		list = append(list, register.Decision{Key: fmt.Appendf(nil, "k%d", i), Ballot: ballot(1, 1)})
	}
	var all errgroup.Group
	for g := range 4 {
		rng := rand.New(rand.NewPCG(1, uint64(g)))
		all.Go(func() error {
			for range 50 {
				mine := slices.Clone(list)
				rng.Shuffle(len(mine), func(i, j int) { mine[i], mine[j] = mine[j], mine[i] })
				if _, err := r.Learn(mine); err != nil {
					return err
				}
				d := mine[0]
				if _, err := step(r, string(d.Key), 1, 0, register.Request{
					Kind:   register.Accept,
					Ballot: d.Ballot,
					Value:  firstValue(nil),
				}); err != nil {
					return err
				}
				if err := r.DeleteRange(rng.Uint64(), math.MaxUint64); err != nil {
					return err
				}
			}
			return nil
		})
	}
	require.NoError(t, all.Wait())
}

// A node that has lost its store does not answer for a register until it has copied it. Afterwards
// it has the same state as the source.
func TestAdopt(t *testing.T) {
	a, b := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2)
	want := map[string]bool{}
	for i := range 50 {
		key := fmt.Sprintf("k%d", i)
		decide(t, a, key, ballot(1, 5), []byte(key))
		want[key] = true
	}
	mustStep(t, a, "promised", register.Request{Kind: register.Prepare, Ballot: ballot(1, 5)})
	const since = 3
	stepped := func(key string, q register.Request) error {
		_, err := step(b, key, 1, since, q)
		return err
	}
	require.ErrorIs(t, stepped("k0", register.Request{Kind: register.Prepare, Ballot: ballot(since, 1)}), ErrRegisterRebuilding)
	require.ErrorIs(t, stepped("k0", register.Request{Kind: register.Query, Ballot: ballot(since, 1)}), ErrRegisterRebuilding)
	require.ErrorIs(t, ErrRegisterRebuilding, core.ErrRefused)
	reply, err := step(b, "k0", 1, since, register.Request{Kind: register.Accept, Ballot: ballot(1, 9)})
	require.NoError(t, err)
	require.False(t, reply.OK, "the ballot predates the loss")
	require.NoError(t,
		stepped("k1", register.Request{Kind: register.Accept, Ballot: ballot(since, 9), Value: firstValue(core.Record{{
			Dot: vclock.Dot{Actor: vclock.Actor{Node: 1}, Counter: 1}, Value: data("newer"),
		}})}))
	require.NoError(t, stepped("k1", register.Request{Kind: register.Query, Ballot: ballot(since, 10)}),
		"the node may report a value that it accepted after the loss")

	got, pages := map[string]bool{}, 0
	for list, err := range core.Pages(core.KeysRequest{Last: math.MaxUint64, Limit: 7, Content: core.ListRegisters}, a.Keys) {
		require.NoError(t, err)
		pages++
		for _, k := range list {
			got[string(k.Key)] = true
		}
		require.NoError(t, b.Copier.AdoptPage(list))
		require.NoError(t, b.Sync())
		require.NoError(t, b.Copier.AdoptPage(list))
		require.Zero(t, b.store.Store.(*storetest.Mem).Unsynced(), "the same page must change nothing")
	}
	require.True(t, got["promised"])
	delete(got, "promised")
	reply = mustStep(t, b, "promised", register.Request{Kind: register.Query, Ballot: ballot(since, 11)})
	require.Equal(t, ballot(1, 5), reply.Promised)
	h, err := b.store.readHead([]byte("promised"))
	require.NoError(t, err)
	require.False(t, h.HasRegister, "a promise alone does not affect eventual reads")
	require.Equal(t, want, got)
	require.Greater(t, pages, 5)
	for key := range want {
		reply := mustStep(t, b, key, register.Request{Kind: register.Query, Ballot: ballot(since, 11)})
		if key == "k1" {
			require.Equal(t, ballot(since, 9), reply.Accepted)
			continue
		}
		require.Equal(t, ballot(1, 5), reply.Accepted)
		require.Equal(t, key, string(reply.Value.Record[0].Value.Data))
	}
	err = b.Copier.AdoptPage([]core.PageEntry{{Key: []byte("k"), Register: []byte{9}}})
	require.ErrorContains(t, err, `copy register state of "k"`)
}

// DeleteRange deletes the registers in the range together with the records.
func TestDeleteRangeDeletesRegisters(t *testing.T) {
	s := storetest.NewMem()
	r := start(t, s, 1)
	decide(t, r, "k", ballot(1, 5), []byte("v"))
	require.Equal(t, 2, entries(t, s), "a record and a register")
	token := ring.TokenOf([]byte("k")).Hi
	require.NoError(t, r.DeleteRange(token+1, 1<<64-1))
	require.Equal(t, 2, entries(t, s))
	require.NoError(t, r.DeleteRange(token, token))
	require.Zero(t, entries(t, s))
}
