package antientropy

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// nodes are replicas in one process, by number from 1 on, and the transport between them.
type nodes []*replica.Replica

func newNodes(t *testing.T, n int) nodes {
	var ns nodes
	for i := range n {
		s := storetest.NewMem()
		births, err := replica.NextIncarnation(s, 0)
		require.NoError(t, err)
		ns = append(ns, replica.New(replica.Options{Store: s, Prefix: core.DataPrefix(), Node: uint64(i + 1), ActorEpochs: births}))
	}
	return ns
}

func (ns nodes) ids() (ids []uint64) {
	for i := range ns {
		ids = append(ids, uint64(i+1))
	}
	return ids
}

func (ns nodes) Put(_ context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	w, err := ns[to-1].Put(r.Key, replica.Write{Past: r.Past, Value: r.Value})
	return &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}, err
}

func (ns nodes) Merge(_ context.Context, to uint64, r *core.MergeRequest) error {
	_, err := ns[to-1].Merge(r.Key, r.Record, r.Sync)
	return err
}

func (ns nodes) Read(_ context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	if !r.AllowIncomplete { // as a node that is being refilled
		return nil, core.ErrRefused
	}
	record, err := ns[to-1].Read(r.Key)
	return &core.ReadReply{Record: record}, err
}

func (ns nodes) RangeHashes(_ context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return ns[to-1].RangeHashes(r)
}

func (ns nodes) Keys(_ context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	return ns[to-1].Keys(r)
}

const whole uint64 = 1<<64 - 1

func value(i int) distrib.Value { return distrib.Value{Data: fmt.Append(nil, i)} }

// requireSame checks that all nodes hold the same, by reading everything.
func requireSame(t *testing.T, ns nodes) {
	t.Helper()
	var first []core.KeyDots
	for i, n := range ns {
		list, err := n.Keys(&core.KeysRequest{Last: whole, Limit: 1 << 30})
		require.NoError(t, err)
		if i == 0 {
			first = list
		}
		require.Equal(t, first, list, "node %d", i+1)
	}
}

// TestExchange: three nodes with many keys of which few differ come to hold the same, and little more than what
// differs is listed.
func TestExchange(t *testing.T) {
	ns := newNodes(t, 3)
	rng := rand.New(rand.NewPCG(1, 1))
	const keys, differ = 10_000, 30
	for i := range keys {
		w, err := ns[0].Put(fmt.Appendf(nil, "k%d", i), replica.Write{Value: value(i)})
		require.NoError(t, err)
		for _, n := range ns[1:] {
			_, err := n.Merge(fmt.Appendf(nil, "k%d", i), core.Record{w.Sibling}, core.SyncLater)
			require.NoError(t, err)
		}
	}
	report, err := Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{})
	require.NoError(t, err)
	held := int64(0)
	for i := range keys {
		held += int64(len(fmt.Appendf(nil, "k%d", i)) + len(value(i).Data))
	}
	require.Equal(t, Report{InitialKeys: keys, InitialBytes: held, Compared: fanOut}, report, "nothing differs")

	for i := range differ {
		at, key := ns[rng.IntN(3)], fmt.Appendf(nil, "k%d", rng.IntN(keys+1000))
		p := replica.Write{Value: value(keys + i)}
		if i%2 == 0 {
			record, err := at.Read(key)
			require.NoError(t, err)
			p.Past = vclock.Context(record)
		}
		_, err := at.Put(key, p)
		require.NoError(t, err)
	}
	report, err = Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{})
	require.NoError(t, err)
	require.Equal(t, 2*differ, report.Sent, "each to the two others")
	require.Less(t, report.Listed, differ*leafKeys)
	require.Less(t, report.Compared, fanOut*(1+differ))
	requireSame(t, ns)
	report, err = Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{})
	require.NoError(t, err)
	require.Zero(t, report.Sent+report.Listed)
}

// lists counts how often keys are listed.
type lists struct {
	nodes
	n atomic.Int32
}

func (l *lists) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	l.n.Add(1)
	return l.nodes.Keys(ctx, to, r)
}

// TestExchangeManyApart: what differs in many small parts is listed in few large ones, since one waits for another.
func TestExchangeManyApart(t *testing.T) {
	l := &lists{nodes: newNodes(t, 2)}
	const keys = 6 * leafKeys
	for i := range keys {
		key := fmt.Appendf(nil, "k%d", i)
		w, err := l.nodes[0].Put(key, replica.Write{Value: value(i)})
		require.NoError(t, err)
		if i%4 != 0 {
			_, err = l.nodes[1].Merge(key, core.Record{w.Sibling}, core.SyncLater)
			require.NoError(t, err)
		}
	}
	report, err := Exchange(t.Context(), l, l.ids(), 0, whole, Options{})
	require.NoError(t, err)
	require.Equal(t, keys/4, report.Sent)
	require.LessOrEqual(t, int(l.n.Load()), 2*2*keys/leafKeys, "two nodes, and lists that are half full at least")
	requireSame(t, l.nodes)
}

// TestExchangeEmptyNode: a node that lost everything gets it all back, siblings included; a range alone is
// mended alone.
func TestExchangeEmptyNode(t *testing.T) {
	ns := newNodes(t, 2)
	for i := range 3000 {
		_, err := ns[0].Put(fmt.Appendf(nil, "k%d", i/2), replica.Write{Value: value(i)})
		require.NoError(t, err)
	}
	const half = 1<<63 - 1
	report, err := Exchange(t.Context(), ns, ns.ids(), 0, half, Options{})
	require.NoError(t, err)
	for i := range 1500 {
		key := fmt.Appendf(nil, "k%d", i)
		record, err := ns[1].Read(key)
		require.NoError(t, err)
		if ring.TokenOf(key).Hi <= half {
			require.Len(t, record, 2)
		} else {
			require.Empty(t, record)
		}
	}
	again, err := Exchange(t.Context(), ns, ns.ids(), half+1, whole, Options{})
	require.NoError(t, err)
	require.Equal(t, 1500, report.Sent+again.Sent)
	requireSame(t, ns)
}

// TestExchangeForgotten: a write was tried at two nodes, and overwritten at a third so often that its name is forgotten there.
// The old value may come back, but then all hold it.
func TestExchangeForgotten(t *testing.T) {
	ns, key, again := newNodes(t, 3), []byte("a"), replica.Write{Op: distrib.OpID{1}, Value: value(0)}
	first, err := ns[0].Put(key, again)
	require.NoError(t, err)
	_, err = ns[1].Put(key, again)
	require.NoError(t, err)
	_, err = ns[2].Merge(key, core.Record{first.Sibling}, core.SyncLater)
	require.NoError(t, err)
	for i := range byte(vclock.MaxRecentOps + 1) {
		record, err := ns[2].Read(key)
		require.NoError(t, err)
		_, err = ns[2].Put(key, replica.Write{Op: distrib.OpID{2, i}, Past: vclock.Context(record), Value: value(1)})
		require.NoError(t, err)
	}
	_, err = Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{})
	require.NoError(t, err)
	requireSame(t, ns)
}

// failing is a transport of which one call fails.
type failing struct {
	nodes
	left atomic.Int32
}

func (f *failing) Merge(ctx context.Context, to uint64, r *core.MergeRequest) error {
	if f.left.Add(-1) == 0 {
		return errors.New("cut off")
	}
	return f.nodes.Merge(ctx, to, r)
}

func TestExchangeFails(t *testing.T) {
	ns := newNodes(t, 2)
	for i := range 10 {
		_, err := ns[0].Put(fmt.Appendf(nil, "k%d", i), replica.Write{Value: value(i)})
		require.NoError(t, err)
	}
	f := &failing{nodes: ns}
	f.left.Store(4)
	report, err := Exchange(t.Context(), f, ns.ids(), 0, whole, Options{})
	require.ErrorContains(t, err, "node 2: cut off")
	got, err := ns[1].Keys(&core.KeysRequest{Last: whole, Limit: 100})
	require.NoError(t, err)
	require.Len(t, got, report.Sent, "what was sent stands")
	require.Less(t, report.Sent, 10)
	_, err = Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{})
	require.NoError(t, err)
	requireSame(t, ns)
}

// reads counts who is asked for records.
type reads struct {
	nodes
	of [4]atomic.Int32
}

func (r *reads) Read(ctx context.Context, to uint64, q *core.ReadRequest) (*core.ReadReply, error) {
	r.of[to].Add(1)
	return r.nodes.Read(ctx, to, q)
}

// TestExchangeMeasured: a node that lacks all is given as many bytes as a range holds, each record is read from one
// node, and the pace is asked before each is sent.
func TestExchangeMeasured(t *testing.T) {
	ns := newNodes(t, 3)
	for i := range 500 {
		w, err := ns[0].Put(fmt.Appendf(nil, "k%d", i), replica.Write{Value: distrib.Value{Data: make([]byte, i*20)}})
		require.NoError(t, err)
		_, err = ns[1].Merge(fmt.Appendf(nil, "k%d", i), core.Record{w.Sibling}, core.SyncLater)
		require.NoError(t, err)
	}
	parts, err := ns[0].RangeHashes(&core.RangeHashesRequest{Last: whole, Count: 1})
	require.NoError(t, err)
	require.Greater(t, parts[0].Bytes, int64(500*499*10))
	var paced, sent atomic.Int64
	r := &reads{nodes: ns}
	report, err := Exchange(t.Context(), r, []uint64{3, 1, 2}, 0, whole, Options{
		Throttle: func(_ context.Context, bytes int) error { paced.Add(int64(bytes)); return nil },
		OnSend: func(node uint64, bytes int) {
			require.Equal(t, uint64(3), node)
			sent.Add(int64(bytes))
		},
	})
	require.NoError(t, err)
	require.Equal(t, 500, report.Sent)
	require.Equal(t, parts[0].Bytes, report.Bytes)
	require.Equal(t, report.Bytes, paced.Load())
	require.Equal(t, report.Bytes, sent.Load())
	require.Equal(t, [3]int32{500, 0, 0}, [3]int32{r.of[1].Load(), r.of[2].Load(), r.of[3].Load()})
	requireSame(t, ns)

	_, err = ns[0].Put([]byte("k1"), replica.Write{Value: value(1)})
	require.NoError(t, err)
	stop := errors.New("not now")
	_, err = Exchange(t.Context(), ns, ns.ids(), 0, whole, Options{Throttle: func(context.Context, int) error { return stop }})
	require.ErrorIs(t, err, stop)
}

func TestParts(t *testing.T) {
	n := newNodes(t, 1)[0]
	for _, c := range []core.RangeHashesRequest{{First: 0, Last: whole, Count: 64}, {First: 0, Last: whole, Count: 1}, {First: 5, Last: 5, Count: 10}, {First: 0, Last: 2, Count: 64}, {First: whole - 3, Last: whole, Count: 3}, {First: 100, Last: 1 << 40, Count: 1000}} {
		parts, err := n.RangeHashes(&c)
		require.NoError(t, err)
		next := c.First
		for _, p := range parts {
			require.Equal(t, next, p.First, "%+v", c)
			require.GreaterOrEqual(t, p.Last, p.First)
			next = p.Last + 1
		}
		require.Equal(t, c.Last+1, next)
		require.LessOrEqual(t, len(parts), c.Count)
	}
	for _, bad := range []core.RangeHashesRequest{{First: 2, Last: 1, Count: 1}, {First: 0, Last: 1, Count: 0}, {First: 0, Last: 1, Count: core.MaxRangeHashes + 1}} {
		_, err := n.RangeHashes(&bad)
		require.Error(t, err)
	}
}

func TestDirty(t *testing.T) {
	s := storetest.NewMem()
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	_, ok := d.Next(0)
	require.False(t, ok)
	for _, token := range []uint64{5, 7, 1 << 63, whole} {
		require.NoError(t, d.Mark(token))
	}
	require.Equal(t, 3, d.Count(), "5 and 7 are in one")
	d, err = OpenDirty(s, nil)
	require.NoError(t, err)
	slot, ok := d.Next(0)
	require.True(t, ok)
	require.Equal(t, TokenRange{0, 1<<48 - 1}, slot)
	d.BeginRepair(slot)
	require.NoError(t, d.EndRepair(true, slot))
	slot, ok = d.Next(slot.Last + 1)
	require.True(t, ok)
	require.Equal(t, TokenRange{1 << 63, 1<<63 | 1<<48 - 1}, slot)
	slot, ok = d.Next(slot.Last + 1)
	require.True(t, ok)
	require.Equal(t, whole, slot.Last)
	require.NoError(t, d.MarkRange(TokenRange{3 << 48, 5 << 48}))
	slot, ok = d.Next(0)
	require.True(t, ok)
	require.Equal(t, TokenRange{3 << 48, slotRange(5 << 48).Last}, slot, "three side by side")
	d.BeginRepair(slotRange(4 << 48))
	slot, _ = d.Next(0)
	require.Equal(t, slotRange(3<<48), slot)
	require.NoError(t, d.MarkAll())
	d, err = OpenDirty(s, nil)
	require.NoError(t, err)
	require.Equal(t, 1<<slotBits, d.Count())
	require.NoError(t, s.Apply([]core.Op{{Key: dirtyKey, Value: []byte("x")}}, core.SyncNow))
	_, err = OpenDirty(s, nil)
	require.ErrorContains(t, err, "dirty slots")
}

// TestDirtyWhileCompared: slots are dirty until they were compared with success, also after a crash meanwhile, and what is marked
// while they are compared stands.
func TestDirtyWhileCompared(t *testing.T) {
	s := storetest.NewMem()
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	two := TokenRange{1 << 48, slotRange(2 << 48).Last}
	require.NoError(t, d.MarkRange(two))
	requireCount := func(n int) {
		t.Helper()
		stored, err := OpenDirty(s, nil)
		require.NoError(t, err)
		require.Equal(t, [2]int{n, n}, [2]int{d.Count(), stored.Count()})
	}
	requireNext := func(want TokenRange, any bool) {
		t.Helper()
		next, ok := d.Next(0)
		require.Equal(t, any, ok)
		require.Equal(t, want, next)
	}
	d.BeginRepair(two)
	requireNext(TokenRange{}, false)
	require.NoError(t, d.Mark(9<<48))
	requireCount(3)
	require.NoError(t, d.EndRepair(false, two))
	requireNext(two, true)

	d.BeginRepair(two)
	d.BeginRepair(slotRange(2 << 48)) // by another
	require.NoError(t, d.Mark(1<<48))
	require.NoError(t, d.EndRepair(true, two))
	requireNext(slotRange(1<<48), true)
	requireCount(3)
	require.NoError(t, d.EndRepair(true, slotRange(2<<48)))
	requireCount(2)
}

// TestDirtyOnceMore: a key that was marked is compared until that was begun some time later, since what was on its way then may come behind
// the first comparison.
func TestDirtyOnceMore(t *testing.T) {
	now := time.Unix(0, 0)
	d, err := OpenDirty(storetest.NewMem(), func() time.Time { return now })
	require.NoError(t, err)
	compare := func() {
		s, ok := d.Next(0)
		require.True(t, ok)
		d.BeginRepair(s)
		require.NoError(t, d.EndRepair(true, s))
	}
	now = now.Add(settled / 2)
	require.NoError(t, d.Mark(0))
	marked := now
	for d.Count() > 0 {
		now = now.Add(settled / 10)
		compare()
	}
	require.Greater(t, now.Sub(marked), settled)
	require.LessOrEqual(t, now.Sub(marked), 2*settled)
}

// TestMissed: a write is missed by who has compared long enough after it was sent, or has started again and compared since.
func TestMissed(t *testing.T) {
	var c RepairTracker
	at := func(run uint64, since time.Duration) core.NodeTime {
		return core.NodeTime{Incarnation: run, Uptime: since}
	}
	key := []byte("key")
	token := ring.TokenOf(key).Hi
	require.False(t, c.MayHaveMissed(1, at(1, 0), key))
	c.RecordRepair(1, at(2, 5*settled), token, token)
	c.RecordRepair(1, at(2, 4*settled), 0, whole) // they may overtake each other
	require.True(t, c.MayHaveMissed(1, at(2, 4*settled), key))
	require.False(t, c.MayHaveMissed(1, at(2, 4*settled+1), key), "it is waited for")
	require.True(t, c.MayHaveMissed(1, at(1, 9*settled), key))
	require.False(t, c.MayHaveMissed(1, at(3, 0), key))
	require.False(t, c.MayHaveMissed(2, at(1, 0), key), "another node")
	c.RecordRepair(1, at(2, 9*settled), token+1<<(64-pieceBits), token+1<<(64-pieceBits))
	require.False(t, c.MayHaveMissed(1, at(2, 5*settled), key), "another range")
}

// held is a store whose changes wait until they may go on, or fail.
type held struct {
	core.Store
	entered, leave chan struct{}
	wrong          error
}

func (s *held) Apply(ops []core.Op, sync core.Sync) error {
	s.entered <- struct{}{}
	<-s.leave
	if s.wrong != nil {
		return s.wrong
	}
	return s.Store.Apply(ops, sync)
}

// TestMarksShareASave: what is marked while the slots are stored is stored together behind it, and none is taken for stored before.
func TestMarksShareASave(t *testing.T) {
	const marks = 20
	mem := storetest.NewMem()
	s := &held{mem, make(chan struct{}, 2*marks), make(chan struct{}), nil}
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	var all errgroup.Group
	all.Go(func() error { return d.Mark(0) })
	<-s.entered
	for i := range uint64(marks) {
		for range 2 { // two of a slot
			all.Go(func() error { return d.Mark((i + 1) << 48) })
		}
	}
	require.Eventually(t, func() bool { return d.Count() == marks+1 }, 10*time.Second, time.Millisecond)
	s.leave <- struct{}{}
	<-s.entered
	stored, err := OpenDirty(mem, nil)
	require.NoError(t, err)
	require.Equal(t, 1, stored.Count())
	close(s.leave)
	require.NoError(t, all.Wait())
	require.Empty(t, s.entered, "two saves for all")
	stored, err = OpenDirty(mem, nil)
	require.NoError(t, err)
	require.Equal(t, marks+1, stored.Count())

	s.wrong = errors.New("the device is gone")
	require.ErrorIs(t, d.Mark(whole), s.wrong)
	require.ErrorIs(t, d.Mark(whole), s.wrong, "it is not stored, though it was marked before")
	s.wrong = nil
	require.NoError(t, d.Mark(whole))
	stored, err = OpenDirty(mem, nil)
	require.NoError(t, err)
	require.Equal(t, marks+2, stored.Count())
}

// TestNext finds all runs of slots, beside a model that steps.
func TestNext(t *testing.T) {
	for seed := range uint64(40) {
		rng := rand.New(rand.NewPCG(seed, 3))
		d, err := OpenDirty(storetest.NewMem(), nil)
		require.NoError(t, err)
		dirty := map[uint32]bool{}
		for range rng.IntN(6) {
			first := uint32(rng.IntN(1 << slotBits))
			last := min(first+uint32(rng.IntN(1<<rng.IntN(17))), 1<<slotBits-1)
			remove := rng.IntN(3) == 0
			s := TokenRange{uint64(first) << (64 - slotBits), slotRange(uint64(last) << (64 - slotBits)).Last}
			if remove {
				d.BeginRepair(s)
			} else {
				require.NoError(t, d.MarkRange(s))
			}
			for i := first; i <= last; i++ {
				dirty[i] = !remove
			}
		}
		got := map[uint32]bool{}
		for next := uint64(0); ; {
			s, ok := d.Next(next)
			if !ok {
				break
			}
			require.False(t, s.First>>(64-slotBits) > 0 && dirty[slotOf(s.First)-1] && next < s.First, "a run begins at its begin")
			for i := slotOf(s.First); i <= slotOf(s.Last); i++ {
				got[i] = true
			}
			require.False(t, dirty[slotOf(s.Last)+1], "a run ends at its end")
			if next = s.Last + 1; next == 0 {
				break
			}
		}
		for i := range uint32(1 << slotBits) {
			if got[i] != dirty[i] {
				t.Fatalf("seed %d: slot %d: got %v want %v", seed, i, got[i], dirty[i])
			}
		}
	}
}
