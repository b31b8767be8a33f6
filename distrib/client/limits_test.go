package client

import (
	"bytes"
	"fmt"
	"sync"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestOperationsQueueAtInFlightLimit runs more concurrent operations than MaxInFlight allows across
// all nodes. The excess waits in the client.
func TestOperationsQueueAtInFlightLimit(t *testing.T) {
	synctest.Test(t, testOperationsQueueAtInFlightLimit)
}

func testOperationsQueueAtInFlightLimit(t *testing.T) {
	f := newFakeCluster(t, 3)
	for _, n := range f.nodes {
		n.setScript("100ms")
	}
	c := f.open(t, Options{MaxInFlight: 2})
	var all sync.WaitGroup
	errs := make([]error, 40)
	for i := range errs {
		all.Go(func() { _, errs[i] = c.Get(t.Context(), fmt.Append(nil, i), GetOptions{}) })
	}
	all.Wait()
	for _, err := range errs {
		require.NoError(t, err)
	}
}

func TestInFlightLimit(t *testing.T) {
	_, err := Open(t.Context(), Options{Endpoints: []string{"127.0.0.1:1"}, MaxInFlight: 4096})
	require.EqualError(t, err,
		"client: MaxInFlight is 4096, but a node accepts at most 1024 concurrent requests per client; lower it, and the client queues the excess")
}

func TestSessionLimitsRequests(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{MaxInFlight: 2})
	s := newSession(c.view.Load().nodes[0])
	defer s.cancel()
	var list []*attempt
	for range 5 {
		a := newAttempt(s, 0)
		require.NoError(t, s.submit(a, true))
		list = append(list, a)
	}
	next := func() (n int) {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.dequeue())
	}
	require.Equal(t, 2, next())
	require.Zero(t, next())
	s.deliver(1, &api.SessionResponse{})
	list[2].withdraw(false)
	require.Equal(t, 1, next(), "the withdrawn attempt is skipped")
	require.True(t, list[3].taken)
	list[1].withdraw(false)
	require.Equal(t, 1, next())
	require.Equal(t, 2, s.inFlight)
}

// TestSessionLimitsBytes checks that a request waits if it would exceed the byte limit, and that
// smaller requests overtake it.
func TestSessionLimitsBytes(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	s := newSession(c.view.Load().nodes[0])
	defer s.cancel()
	s.open = true
	submit := func(bytes int) *attempt {
		a := newAttempt(s, bytes)
		require.NoError(t, s.submit(a, false))
		return a
	}
	next := func() (ids []uint64) {
		s.mu.Lock()
		defer s.mu.Unlock()
		for _, r := range s.dequeue() {
			ids = append(ids, r.GetId())
		}
		return ids
	}
	first := submit(maxInFlightBytes - 100)
	second := submit(101)
	submit(100)
	last := submit(1)
	require.Equal(t, []uint64{1}, next(), "a large request gets its own message")
	require.Equal(t, []uint64{3}, next())
	require.Empty(t, next())
	require.True(t, second.blockedByLimit())
	require.False(t, first.blockedByLimit())
	last.withdraw(false)
	s.deliver(first.id, &api.SessionResponse{})
	require.Equal(t, []uint64{2}, next())
	require.Equal(t, 2, s.inFlight)
	require.Equal(t, 201, s.inFlightBytes)
	second.withdraw(false)
	require.Equal(t, 1, s.inFlight)
	require.Equal(t, 100, s.inFlightBytes)

	large := submit(maxInFlightBytes + 1) // exceeds the limit, so it is sent only when nothing else is in flight
	require.Empty(t, next())
	s.deliver(3, &api.SessionResponse{})
	require.Equal(t, []uint64{large.id}, next())
}

// chunksOf splits a response into chunks of the given size, as a node does.
func chunksOf(t testing.TB, r *api.SessionResponse, size int) (list []*api.SessionResponse) {
	b, err := proto.Marshal(r)
	require.NoError(t, err)
	for len(b) > 0 {
		n := min(size, len(b))
		list = append(list, &api.SessionResponse{Id: r.Id, Result: &api.SessionResponse_Chunk{Chunk: &api.Chunk{Data: b[:n], Remaining: uint64(len(b) - n)}}})
		b = b[n:]
	}
	return list
}

func TestChunkedResponse(t *testing.T) { synctest.Test(t, testChunkedResponse) }

func testChunkedResponse(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	value := bytes.Repeat([]byte("v"), 100)
	_, err := c.Put(t.Context(), []byte("k"), value, PutOptions{})
	require.NoError(t, err)
	f.nodes[0].setScript("chunks", "bad chunk", "chunks")
	for range 3 {
		item, err := c.Get(t.Context(), []byte("k"), GetOptions{})
		require.NoError(t, err)
		got, err := item.Value()
		require.NoError(t, err)
		require.Equal(t, value, got)
	}
	require.Len(t, f.nodes[0].requests(), 1+3+1, "the bad chunk ends the session, and the get is retried")
}

func TestChunkAssembler(t *testing.T) {
	a := chunkAssembler{}
	chunk := func(data string, remaining uint64) *api.Chunk {
		return &api.Chunk{Data: []byte(data), Remaining: remaining}
	}
	for _, step := range []struct {
		id        uint64
		data      string
		remaining uint64
		want      string
	}{{1, "ab", 2, ""}, {2, "x", 1, ""}, {1, "cd", 0, "abcd"}, {2, "y", 0, "xy"}, {1, "z", 0, "z"}} {
		whole, err := a.add(step.id, chunk(step.data, step.remaining))
		require.NoError(t, err)
		require.Equal(t, step.want, string(whole))
	}
	require.Empty(t, a)
	_, err := a.add(3, chunk("a", 7))
	require.NoError(t, err)
	for _, bad := range []*api.Chunk{nil, chunk("", 7), chunk("a", api.MaxResponseBytes), chunk("a", 1<<63), chunk("ab", 1)} {
		_, err := a.add(3, bad)
		require.ErrorIs(t, err, errMalformedResponse)
	}
	_, err = a.add(1, chunk("a", api.MaxResponseBytes-1)) // memory is allocated as the bytes arrive
	require.NoError(t, err)
	require.LessOrEqual(t, cap(a[1].data), maxPreallocBytes)
}

func TestChunksOfWithdrawnAttemptAreDropped(t *testing.T) {
	f := newFakeCluster(t, 1)
	c := f.open(t, Options{})
	s := newSession(c.view.Load().nodes[0])
	defer s.cancel()
	a := newAttempt(s, 0)
	require.NoError(t, s.submit(a, true))
	s.mu.Lock()
	s.dequeue()
	s.mu.Unlock()
	chunks := chunkAssembler{}
	list := chunksOf(t, &api.SessionResponse{Id: a.id, Result: &api.SessionResponse_Get{Get: &api.GetResponse{Context: make([]byte, 20)}}}, 10)
	require.NoError(t, s.addChunk(chunks, a.id, list[0].GetChunk()))
	require.Len(t, chunks, 1)
	a.withdraw(false)
	require.NoError(t, s.addChunk(chunks, a.id, list[1].GetChunk()))
	require.NoError(t, s.addChunk(chunks, 77, list[1].GetChunk()))
	require.Empty(t, chunks)
	require.Empty(t, a.results)
}
