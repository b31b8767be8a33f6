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
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// nodes is a set of in-process replicas, numbered from 1. It implements core.Transport.
type nodes []*handlertest.Node

// startNode returns a node that is rebuilding, because an exchange must work on such nodes too.
func startNode(t *testing.T, id uint64, s core.Store) *handlertest.Node {
	// Spacing the fsyncs would sleep in real time.
	n := handlertest.Start(t, replica.Options{Store: s, Node: id, SyncIntervalLimit: -1})
	n.SetRebuildState(recovery.RebuildFromLive)
	return n
}

func newNodes(t *testing.T, n int) nodes {
	var ns nodes
	for i := range n {
		ns = append(ns, startNode(t, uint64(i+1), storetest.NewMem()))
	}
	return ns
}

func (ns nodes) ids() (ids []uint64) {
	for i := range ns {
		ids = append(ids, uint64(i+1))
	}
	return ids
}

func (ns nodes) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	return ns[to-1].Reserve(ctx, r)
}

func (ns nodes) Merge(_ context.Context, to uint64, r *core.MergeRequest) (int, error) {
	return ns[to-1].Merge(r)
}

func (ns nodes) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return ns[to-1].Read(ctx, r)
}

func (ns nodes) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	return ns[to-1].RangeHashes(ctx, r)
}

func (ns nodes) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	return ns[to-1].Keys(ctx, r)
}

func (ns nodes) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (int, error) {
	return ns[to-1].MergePage(ctx, r)
}

const maxToken uint64 = 1<<64 - 1

func value(i int) distrib.Value { return distrib.Value{Data: fmt.Append(nil, i)} }

// put stores a new version of key on n alone, and returns it.
func put(t *testing.T, n *handlertest.Node, key []byte, past vclock.Clock, v distrib.Value) core.Record {
	t.Helper()
	reserved, err := n.Data.Reserve(&core.ReserveRequest{Key: key, Past: past})
	require.NoError(t, err)
	version := core.Record{{Dot: reserved.Dot, Past: reserved.Past, Value: v}}
	_, err = n.Data.Merge(key, version, core.SyncLater)
	require.NoError(t, err)
	return version
}

// requireSame lists all keys on all nodes and requires the lists to be equal.
func requireSame(t *testing.T, ns nodes) {
	t.Helper()
	var first []core.PageEntry
	for i, n := range ns {
		list, err := n.Data.Keys(&core.KeysRequest{Last: maxToken, Limit: 1 << 30})
		require.NoError(t, err)
		if i == 0 {
			first = list.Entries
		}
		require.Equal(t, first, list.Entries, "node %d", i+1)
	}
}

// TestExchange checks that three nodes with a few differences among many keys converge, and that
// the exchange lists little more than the differing keys.
func TestExchange(t *testing.T) {
	ns := newNodes(t, 3)
	const seed = 1
	t.Logf("seed %d", seed)
	rng := rand.New(rand.NewPCG(seed, 1))
	const keys, differ = 10_000, 30
	for i := range keys {
		w := put(t, ns[0], fmt.Appendf(nil, "k%d", i), vclock.Clock{}, value(i))
		for _, n := range ns[1:] {
			_, err := n.Data.Merge(fmt.Appendf(nil, "k%d", i), w, core.SyncLater)
			require.NoError(t, err)
		}
	}
	report, err := Exchange(t.Context(), ns, ns.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	held := int64(0)
	for i := range keys {
		held += int64(len(fmt.Appendf(nil, "k%d", i)) + len(value(i).Data))
	}
	require.Equal(t, Report{RangeKeys: keys, RangeBytes: held, Compared: fanOut}, report, "replicas are already in sync")

	for i := range differ {
		at, key := ns[rng.IntN(3)], fmt.Appendf(nil, "k%d", rng.IntN(keys+1000))
		var past vclock.Clock
		if i%2 == 0 {
			record, err := at.Data.Read(key)
			require.NoError(t, err)
			past = vclock.Context(record)
		}
		put(t, at, key, past, value(keys+i))
	}
	report, err = Exchange(t.Context(), ns, ns.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	require.Equal(t, 2*differ, report.Sent, "each write should be sent to the two other nodes")
	require.Less(t, report.Listed, differ*leafKeys)
	require.Less(t, report.Compared, fanOut*(1+differ))
	requireSame(t, ns)
	report, err = Exchange(t.Context(), ns, ns.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	require.Zero(t, report.Sent+report.Listed)
}

// listCounter is a transport that counts Keys requests.
type listCounter struct {
	nodes
	n atomic.Int32
}

func (l *listCounter) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	l.n.Add(1)
	return l.nodes.Keys(ctx, to, r)
}

// TestExchangeCoalescesRanges checks that many small differing subranges are listed with a few
// large requests. The requests run sequentially, so their number determines the latency.
func TestExchangeCoalescesRanges(t *testing.T) {
	l := &listCounter{nodes: newNodes(t, 2)}
	const keys = 6 * leafKeys
	for i := range keys {
		key := fmt.Appendf(nil, "k%d", i)
		w := put(t, l.nodes[0], key, vclock.Clock{}, value(i))
		if i%4 != 0 {
			_, err := l.nodes[1].Data.Merge(key, w, core.SyncLater)
			require.NoError(t, err)
		}
	}
	report, err := Exchange(t.Context(), l, l.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	require.Equal(t, keys/4, report.Sent)
	require.LessOrEqual(t, int(l.n.Load()), 2*2*keys/leafKeys, "each of the two nodes should return lists that are at least half full")
	requireSame(t, l.nodes)
}

// TestExchangeEmptyNode checks that an empty node receives all records, including siblings, and
// that an exchange repairs only the requested range.
func TestExchangeEmptyNode(t *testing.T) {
	ns := newNodes(t, 2)
	for i := range 3000 {
		put(t, ns[0], fmt.Appendf(nil, "k%d", i/2), vclock.Clock{}, value(i))
	}
	const half = 1<<63 - 1
	report, err := Exchange(t.Context(), ns, ns.ids(), 0, half, Options{})
	require.NoError(t, err)
	for i := range 1500 {
		key := fmt.Appendf(nil, "k%d", i)
		record, err := ns[1].Data.Read(key)
		require.NoError(t, err)
		if ring.TokenOf(key).Hi <= half {
			require.Len(t, record, 2)
		} else {
			require.Empty(t, record)
		}
	}
	again, err := Exchange(t.Context(), ns, ns.ids(), half+1, maxToken, Options{})
	require.NoError(t, err)
	require.Equal(t, 1500, report.Sent+again.Sent)
	requireSame(t, ns)
}

// noCopy is a transport whose nodes cannot supply a copy, so an exchange repairs key by key.
type noCopy struct{ nodes }

func (n noCopy) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	if r.Source == core.FromComplete {
		return core.Page{}, core.ErrDamaged
	}
	return n.nodes.Keys(ctx, to, r)
}

// failingTransport fails the one Merge call that brings left to zero.
type failingTransport struct {
	noCopy
	left atomic.Int32
}

func (f *failingTransport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (int, error) {
	if f.left.Add(-1) == 0 {
		return 0, errors.New("cut off")
	}
	return f.nodes.Merge(ctx, to, r)
}

func TestExchangeFails(t *testing.T) {
	ns := newNodes(t, 2)
	for i := range 10 {
		put(t, ns[0], fmt.Appendf(nil, "k%d", i), vclock.Clock{}, value(i))
	}
	f := &failingTransport{noCopy: noCopy{ns}}
	f.left.Store(4)
	report, err := Exchange(t.Context(), f, ns.ids(), 0, maxToken, Options{})
	require.ErrorContains(t, err, "cut off")
	var failed *NodeError
	require.ErrorAs(t, err, &failed)
	require.EqualValues(t, 2, failed.Node)
	got, err := ns[1].Data.Keys(&core.KeysRequest{Last: maxToken, Limit: 100})
	require.NoError(t, err)
	require.Len(t, got.Entries, report.Sent, "records sent before the failure should remain")
	require.Less(t, report.Sent, 10)
	_, err = Exchange(t.Context(), ns, ns.ids(), 0, maxToken, Options{})
	require.NoError(t, err)
	requireSame(t, ns)
}

// readCounter is a transport that counts Read requests per node.
type readCounter struct {
	noCopy
	of [4]atomic.Int32
}

func (r *readCounter) Read(ctx context.Context, to uint64, q *core.ReadRequest) (*core.ReadReply, error) {
	r.of[to].Add(1)
	return r.nodes.Read(ctx, to, q)
}

// TestExchangeAccounting checks that an empty node receives exactly the size of the range, that
// each record is read from one node only, and that Throttle sees every record.
func TestExchangeAccounting(t *testing.T) {
	ns := newNodes(t, 3)
	for i := range 500 {
		w := put(t, ns[0], fmt.Appendf(nil, "k%d", i), vclock.Clock{}, distrib.Value{Data: make([]byte, i*20)})
		_, err := ns[1].Data.Merge(fmt.Appendf(nil, "k%d", i), w, core.SyncLater)
		require.NoError(t, err)
	}
	hashes, err := ns[0].Data.Digests.RangeHashes(&core.RangeHashesRequest{Last: maxToken, Count: 1})
	require.NoError(t, err)
	require.Greater(t, hashes[0].Bytes, int64(500*499*10))
	var paced atomic.Int64
	r := &readCounter{noCopy: noCopy{ns}}
	report, err := Exchange(t.Context(), r, []uint64{3, 1, 2}, 0, maxToken, Options{
		Throttle: func(_ context.Context, bytes int) error {
			paced.Add(int64(bytes))
			return nil
		},
	})
	require.NoError(t, err)
	require.Equal(t, 500, report.Sent)
	require.Equal(t, hashes[0].Bytes, report.Bytes)
	require.Equal(t, report.Bytes, paced.Load())
	require.Equal(t, [3]int32{500, 0, 0}, [3]int32{r.of[1].Load(), r.of[2].Load(), r.of[3].Load()})
	requireSame(t, ns)

	put(t, ns[0], []byte("k1"), vclock.Clock{}, value(1))
	stop := errors.New("throttle failed")
	_, err = Exchange(t.Context(), ns, ns.ids(), 0, maxToken, Options{Throttle: func(context.Context, int) error { return stop }})
	require.ErrorIs(t, err, stop)
}

func TestRangeHashesCoverRange(t *testing.T) {
	n := newNodes(t, 1)[0]
	for _, c := range []core.RangeHashesRequest{
		{First: 0, Last: maxToken, Count: 64},
		{First: 0, Last: maxToken, Count: 1},
		{First: 5, Last: 5, Count: 10},
		{First: 0, Last: 2, Count: 64},
		{First: maxToken - 3, Last: maxToken, Count: 3},
		{First: 100, Last: 1 << 40, Count: 1000},
	} {
		hashes, err := n.Data.Digests.RangeHashes(&c)
		require.NoError(t, err)
		next := c.First
		for _, p := range hashes {
			require.Equal(t, next, p.First, "%+v", c)
			require.GreaterOrEqual(t, p.Last, p.First)
			next = p.Last + 1
		}
		require.Equal(t, c.Last+1, next)
		require.LessOrEqual(t, len(hashes), c.Count)
	}
	for _, bad := range []core.RangeHashesRequest{
		{First: 2, Last: 1, Count: 1},
		{First: 0, Last: 1, Count: 0},
		{First: 0, Last: 1, Count: core.MaxRangeHashes + 1},
	} {
		_, err := n.Data.Digests.RangeHashes(&bad)
		require.Error(t, err)
	}
}

func TestDirty(t *testing.T) {
	s := storetest.NewMem()
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	_, ok := d.Next(0)
	require.False(t, ok)
	for _, token := range []uint64{5, 7, 1 << 63, maxToken} {
		require.NoError(t, d.Mark(token))
	}
	require.Equal(t, 3, d.Count(), "tokens 5 and 7 share a slot")
	d, err = OpenDirty(s, nil)
	require.NoError(t, err)
	slot, ok := d.Next(0)
	require.True(t, ok)
	require.Equal(t, ring.Span{First: 0, Last: 1<<48 - 1}, slot)
	d.BeginRepair(slot)
	require.NoError(t, d.EndRepair(true, slot))
	slot, ok = d.Next(slot.Last + 1)
	require.True(t, ok)
	require.Equal(t, ring.Span{First: 1 << 63, Last: 1<<63 | 1<<48 - 1}, slot)
	slot, ok = d.Next(slot.Last + 1)
	require.True(t, ok)
	require.Equal(t, maxToken, slot.Last)
	require.NoError(t, d.MarkRange(ring.Span{First: 3 << 48, Last: 5 << 48}))
	slot, ok = d.Next(0)
	require.True(t, ok)
	require.Equal(t, ring.Span{First: 3 << 48, Last: SlotOf(5 << 48).Last}, slot, "three adjacent slots should form one run")
	d.BeginRepair(SlotOf(4 << 48))
	slot, _ = d.Next(0)
	require.Equal(t, SlotOf(3<<48), slot)
	require.NoError(t, d.MarkRange(ring.Span{Last: 1<<64 - 1}))
	d, err = OpenDirty(s, nil)
	require.NoError(t, err)
	require.Equal(t, 1<<slotBits, d.Count())
	require.NoError(t, s.Apply([]core.Op{{Key: core.DirtyKey, Value: []byte("x")}}, core.SyncNow))
	d, err = OpenDirty(s, nil)
	require.NoError(t, err)
	require.Equal(t, 1<<slotBits, d.Count(), "an undecodable set may have had any slot")
}

// TestDirtyDuringRepair checks that slots stay dirty, also in the store, until their repair
// succeeds, and that a mark made during a repair survives it.
func TestDirtyDuringRepair(t *testing.T) {
	s := storetest.NewMem()
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	two := ring.Span{First: 1 << 48, Last: SlotOf(2 << 48).Last}
	require.NoError(t, d.MarkRange(two))
	requireCount := func(n int) {
		t.Helper()
		stored, err := OpenDirty(s, nil)
		require.NoError(t, err)
		require.Equal(t, [2]int{n, n}, [2]int{d.Count(), stored.Count()})
	}
	requireNext := func(want ring.Span, any bool) {
		t.Helper()
		next, ok := d.Next(0)
		require.Equal(t, any, ok)
		require.Equal(t, want, next)
	}
	d.BeginRepair(two)
	requireNext(ring.Span{}, false)
	require.NoError(t, d.Mark(9<<48))
	requireCount(3)
	require.NoError(t, d.EndRepair(false, two))
	requireNext(two, true)

	d.BeginRepair(two)
	d.BeginRepair(SlotOf(2 << 48)) // an overlapping repair
	require.NoError(t, d.Mark(1<<48))
	require.NoError(t, d.EndRepair(true, two))
	requireNext(SlotOf(1<<48), true)
	requireCount(3)
	require.NoError(t, d.EndRepair(true, SlotOf(2<<48)))
	requireCount(2)
}

// TestRecentMarkSurvivesRepair checks that a marked slot stays dirty for between one and two times
// InFlightWindow, however often it is repaired. An in-flight write could arrive after the first
// repair.
func TestRecentMarkSurvivesRepair(t *testing.T) {
	now := time.Unix(0, 0)
	d, err := OpenDirty(storetest.NewMem(), func() time.Time { return now })
	require.NoError(t, err)
	compare := func() {
		s, ok := d.Next(0)
		require.True(t, ok)
		d.BeginRepair(s)
		require.NoError(t, d.EndRepair(true, s))
	}
	now = now.Add(InFlightWindow / 2)
	require.NoError(t, d.Mark(0))
	marked := now
	for d.Count() > 0 {
		now = now.Add(InFlightWindow / 10)
		compare()
	}
	require.Greater(t, now.Sub(marked), InFlightWindow)
	require.LessOrEqual(t, now.Sub(marked), 2*InFlightWindow)
}

// TestMayHaveMissed checks that a write counts as missed if its sender repaired the range at least
// InFlightWindow after sending it, or in a later incarnation.
func TestMayHaveMissed(t *testing.T) {
	var c RepairTracker
	at := func(incarnation uint64, uptime time.Duration) core.NodeTime {
		return core.NodeTime{Incarnation: incarnation, Uptime: uptime}
	}
	key := []byte("key")
	token := ring.TokenOf(key).Hi
	require.False(t, c.MayHaveMissed(1, at(1, 0), key))
	c.RecordRepair(1, at(2, 5*InFlightWindow), token, token)
	c.RecordRepair(1, at(2, 4*InFlightWindow), 0, maxToken) // requests can arrive out of order
	require.True(t, c.MayHaveMissed(1, at(2, 4*InFlightWindow), key))
	require.False(t, c.MayHaveMissed(1, at(2, 4*InFlightWindow+1), key), "the sender will repair this write again")
	require.True(t, c.MayHaveMissed(1, at(1, 9*InFlightWindow), key))
	require.False(t, c.MayHaveMissed(1, at(3, 0), key))
	require.False(t, c.MayHaveMissed(2, at(1, 0), key), "node 2 has not repaired anything")
	c.RecordRepair(1, at(2, 9*InFlightWindow), token+1<<(64-bucketBits), token+1<<(64-bucketBits))
	require.False(t, c.MayHaveMissed(1, at(2, 5*InFlightWindow), key), "the later repair covered a different bucket")
}

// blockingStore is a store whose Apply signals entered, waits for leave, and then fails if err is
// set.
type blockingStore struct {
	core.Store
	entered, leave chan struct{}
	err            error
}

func (s *blockingStore) Apply(ops []core.Op, sync core.Sync) error {
	s.entered <- struct{}{}
	<-s.leave
	if s.err != nil {
		return s.err
	}
	return s.Store.Apply(ops, sync)
}

// TestMarksShareASave checks that marks made during a save share the next save, and that Mark does
// not succeed until its slot is in the store.
func TestMarksShareASave(t *testing.T) {
	const marks = 20
	mem := storetest.NewMem()
	s := &blockingStore{mem, make(chan struct{}, 2*marks), make(chan struct{}), nil}
	d, err := OpenDirty(s, nil)
	require.NoError(t, err)
	var all errgroup.Group
	all.Go(func() error { return d.Mark(0) })
	<-s.entered
	for i := range uint64(marks) {
		for range 2 { // mark each slot twice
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
	require.Empty(t, s.entered, "two saves should cover all marks")
	stored, err = OpenDirty(mem, nil)
	require.NoError(t, err)
	require.Equal(t, marks+1, stored.Count())

	s.err = errors.New("disk failure")
	require.ErrorIs(t, d.Mark(maxToken), s.err)
	require.ErrorIs(t, d.Mark(maxToken), s.err, "marking again should retry the failed save")
	s.err = nil
	require.NoError(t, d.Mark(maxToken))
	stored, err = OpenDirty(mem, nil)
	require.NoError(t, err)
	require.Equal(t, marks+2, stored.Count())
}

// TestNext compares the runs that Next returns with a slot-by-slot model.
func TestNext(t *testing.T) {
	for seed := range testenv.Seeds(t, uint64(40)) {
		rng := rand.New(rand.NewPCG(seed, 3))
		d, err := OpenDirty(storetest.NewMem(), nil)
		require.NoError(t, err)
		dirty := map[uint32]bool{}
		for range rng.IntN(6) {
			first := uint32(rng.IntN(1 << slotBits))
			last := min(first+uint32(rng.IntN(1<<rng.IntN(17))), 1<<slotBits-1)
			remove := rng.IntN(3) == 0
			s := ring.Span{First: uint64(first) << (64 - slotBits), Last: SlotOf(uint64(last) << (64 - slotBits)).Last}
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
			require.False(t, s.First>>(64-slotBits) > 0 && dirty[slotIndex(s.First)-1] && next < s.First, "the slot before the run is dirty")
			for i := slotIndex(s.First); i <= slotIndex(s.Last); i++ {
				got[i] = true
			}
			require.False(t, dirty[slotIndex(s.Last)+1], "the slot after the run is dirty")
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

func TestUnrepairedIsASnapshot(t *testing.T) {
	d, err := OpenDirty(storetest.NewMem(), nil)
	require.NoError(t, err)
	dirty, extra, later := SlotOf(0), SlotOf(1<<62), SlotOf(1<<63)
	require.NoError(t, d.MarkRange(dirty))

	next := d.Unrepaired(extra)
	require.Equal(t, 1, d.Count(), "extra must not become dirty")
	d.BeginRepair(dirty)
	require.NoError(t, d.EndRepair(true, dirty))
	require.NoError(t, d.MarkRange(later))

	var got []ring.Span
	for s, ok := next(0); ok; s, ok = next(s.Last + 1) {
		got = append(got, s)
	}
	require.Equal(t, []ring.Span{dirty, extra}, got)
}
