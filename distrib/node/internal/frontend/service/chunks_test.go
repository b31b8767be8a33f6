package service

import (
	"bytes"
	"context"
	"io"
	"runtime"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/rpcutil"
)

// scriptedStream is a server stream on which the test sends and receives one message at a time.
type scriptedStream struct {
	api.KV_SessionServer
	ctx      context.Context
	cancel   context.CancelFunc
	session  *session
	requests chan *api.SessionRequest
	answers  chan *api.SessionResponse
	chunks   map[uint64][]byte
	ended    chan error
}

func newScriptedStream(t *testing.T, c *cluster) *scriptedStream {
	ctx, cancel := context.WithCancel(context.Background())
	s := &scriptedStream{
		ctx:      ctx,
		cancel:   cancel,
		requests: make(chan *api.SessionRequest, 100),
		answers:  make(chan *api.SessionResponse),
		chunks:   map[uint64][]byte{},
		ended:    make(chan error, 1),
	}
	s.session = c.server.newSession(s)
	go func() { s.ended <- s.session.run() }()
	t.Cleanup(cancel)
	return s
}

func (s *scriptedStream) Context() context.Context { return s.ctx }

func (s *scriptedStream) SendHeader(metadata.MD) error { return nil }

func (s *scriptedStream) RecvMsg(into any) error {
	select {
	case q, ok := <-s.requests:
		if !ok {
			return io.EOF
		}
		return arrive(q, into)
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// arrive encodes q and decodes it into the receiver's message, as gRPC would.
func arrive(q *api.SessionRequest, into any) error {
	codec := rpcutil.Codec{}
	data, err := codec.Marshal(q)
	if err != nil {
		return err
	}
	defer data.Free()
	return codec.Unmarshal(data, into)
}

func (s *scriptedStream) Send(r *api.SessionResponse) error {
	select {
	case s.answers <- proto.CloneOf(r):
		return nil
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// take receives the next message. whole is the complete response, or nil if more chunks follow.
func (s *scriptedStream) take(t *testing.T) (m, whole *api.SessionResponse) {
	select {
	case m = <-s.answers:
	case <-time.After(time.Minute):
		t.Fatal("timed out waiting for a response")
	}
	part := m.GetChunk()
	if part == nil {
		return m, m
	}
	got := append(s.chunks[m.GetId()], part.GetData()...)
	s.chunks[m.GetId()] = got
	if part.GetRemaining() > 0 {
		return m, nil
	}
	return m, s.reassemble(t, m.GetId())
}

// reassemble decodes a response from its chunks.
func (s *scriptedStream) reassemble(t *testing.T, id uint64) *api.SessionResponse {
	whole := &api.SessionResponse{}
	require.NoError(t, proto.Unmarshal(s.chunks[id], whole))
	require.Equal(t, id, whole.GetId())
	return whole
}

func (c *cluster) putLong(t *testing.T, key string, size int) []byte {
	value := bytes.Repeat([]byte(key), size/len(key))
	_, err := c.client.Put(t.Context(), &api.PutRequest{Key: []byte(key), Value: value})
	require.NoError(t, err)
	return value
}

func getOf(id uint64, key string) *api.SessionRequest {
	q := get(&api.GetRequest{Key: []byte(key)})
	q.Id, q.AcceptChunks = id, true
	return q
}

// eventually waits until is returns true. It calls is with the session locked.
func (s *scriptedStream) eventually(t *testing.T, is func(ss *session) bool) {
	require.Eventually(t, func() bool {
		s.session.mu.Lock()
		defer s.session.mu.Unlock()
		return is(s.session)
	}, 10*time.Second, time.Millisecond)
}

func TestSmallResponsesOvertakeLargeOnes(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	value := c.putLong(t, "long", 8*chunkBytes)
	s := newScriptedStream(t, c)
	s.requests <- getOf(1, "long")
	m, _ := s.take(t)
	require.Len(t, m.GetChunk().GetData(), chunkBytes)
	for id := uint64(2); id < 6; id++ { // each waits only for the chunk being sent
		s.requests <- getOf(id, "short")
		s.eventually(t, func(ss *session) bool { return ss.unsent == 2 })
		if m, _ = s.take(t); m.GetChunk() != nil {
			m, _ = s.take(t)
		}
		require.Equal(t, id, m.GetId())
		s.eventually(t, func(ss *session) bool { return ss.unsent == 1 })
	}
	for m, whole := s.take(t); whole == nil; m, whole = s.take(t) {
		require.Equal(t, uint64(1), m.GetId())
	}
	require.Equal(t, value, s.reassemble(t, 1).GetGet().GetSiblings()[0].GetValue())
	s.requests <- get(&api.GetRequest{Key: []byte("long")}) // a client that does not accept chunks
	_, whole := s.take(t)
	require.Equal(t, value, whole.GetGet().GetSiblings()[0].GetValue())
	close(s.requests)
	require.NoError(t, <-s.ended)
	c.requireIdle(t)
}

// TestResponseBytesAreBounded checks that unsent responses stay within the limit if a client
// requests more than it reads, and that the client eventually gets them all.
func TestResponseBytesAreBounded(t *testing.T) {
	const limit, reads = 4 * chunkBytes, 20
	c := newCluster(t, 3, Limits{SessionBytes: limit, Timeout: time.Minute})
	value := c.putLong(t, "long", 3*chunkBytes/2)
	s := newScriptedStream(t, c)
	for id := range uint64(reads) {
		s.requests <- getOf(id, "long")
	}
	awaitMemory(t, s.session.responses, func(_, waiters int) bool { return waiters == reads-2 })
	s.requests <- putOf(reads, "short") // a small request is still admitted and answered
	s.eventually(t, func(ss *session) bool { return ss.unsent == 3 })
	close(s.requests)
	seen := map[uint64]bool{}
	for len(seen) < reads+1 {
		m, whole := s.take(t)
		held, _ := s.session.responses.Usage()
		require.LessOrEqual(t, held, limit)
		if whole == nil {
			continue
		}
		require.False(t, seen[m.GetId()])
		seen[m.GetId()] = true
		if m.GetId() == reads {
			require.NotNil(t, whole.GetPut(), "%v", whole)
		} else {
			require.Equal(t, value, whole.GetGet().GetSiblings()[0].GetValue())
		}
	}
	require.NoError(t, <-s.ended)
	c.requireIdle(t)
}

// TestClientLeavesWithDeferredReads checks that deferred reads are released when the client
// disconnects.
func TestClientLeavesWithDeferredReads(t *testing.T) {
	c := newCluster(t, 3, Limits{SessionBytes: 2 * chunkBytes, Timeout: time.Minute})
	c.putLong(t, "long", 3*chunkBytes/2)
	s := newScriptedStream(t, c)
	for id := range uint64(5) {
		s.requests <- getOf(id, "long")
	}
	awaitMemory(t, s.session.responses, func(_, waiters int) bool { return waiters == 4 })
	s.cancel()
	require.Error(t, <-s.ended)
	awaitMemory(t, s.session.responses, func(bytes, waiters int) bool { return bytes+waiters == 0 })
	c.requireIdle(t)
}

// TestDeferredReadsHoldNoMemory checks that a deferred read drops its result, which no limit
// accounts for.
func TestDeferredReadsHoldNoMemory(t *testing.T) {
	const size, reads = 1 << 20, 64
	live := func() int {
		var m runtime.MemStats
		runtime.GC()
		runtime.GC() // the second cycle empties the sync.Pools
		runtime.ReadMemStats(&m)
		return int(m.HeapAlloc)
	}
	c := newCluster(t, 3, Limits{SessionBytes: 2 * size, Timeout: time.Minute})
	c.putLong(t, "long", size)
	s, before := newScriptedStream(t, c), live()
	for id := range uint64(reads) {
		s.requests <- getOf(id, "long")
	}
	awaitMemory(t, s.session.responses, func(_, waiters int) bool { return waiters == reads-1 })
	require.Eventually(t, func() bool { return live()-before < reads*size/2 }, 10*time.Second, 10*time.Millisecond)
}
