package service

import (
	"context"
	"io"
	"runtime"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
)

// putOf returns a session request that puts key.
func putOf(id uint64, key string) *api.SessionRequest {
	q := put(&api.PutRequest{Key: []byte(key), Value: []byte("v")})
	q.Id = id
	return q
}

func batchOf(list ...*api.SessionRequest) *api.SessionRequest {
	return &api.SessionRequest{Op: &api.SessionRequest_Batch{Batch: &api.SessionBatch{Requests: list}}}
}

// awaitInflight waits until exactly n operations are in flight.
func (c *cluster) awaitInflight(t *testing.T, n int) {
	require.Eventually(t, func() bool {
		operations, _ := c.server.limit.Load()
		return operations == int64(n)
	}, 10*time.Second, time.Millisecond)
}

// requireIdle waits until no operation is in flight, and checks that no bytes are reserved.
func (c *cluster) requireIdle(t *testing.T) {
	c.awaitInflight(t, 0)
	awaitMemory(t, c.server.opts.Memory, func(bytes, waiters int) bool { return bytes+waiters == 0 })
}

func TestOutOfOrder(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	s := c.session(t)
	release := c.hold("slow")
	require.NoError(t, s.Send(batchOf(putOf(1, "slow"), putOf(2, "a"), putOf(3, "b"))))
	var ids []uint64
	for len(ids) < 2 {
		r := s.next(t)
		require.NotNil(t, r.GetPut())
		ids = append(ids, r.Id)
	}
	require.ElementsMatch(t, []uint64{2, 3}, ids)
	release()
	require.Equal(t, uint64(1), s.next(t).Id)
	c.requireIdle(t)
}

func TestSessionOfMany(t *testing.T) {
	c := newCluster(t, 3, Limits{SessionOperations: 5000, Timeout: time.Minute})
	s := c.session(t)
	release := c.hold("k")
	list := make([]*api.SessionRequest, 1000)
	for i := range list {
		list[i] = putOf(uint64(i), "k")
	}
	require.NoError(t, s.Send(batchOf(list...)))
	c.awaitInflight(t, len(list))
	release()
	seen := map[uint64]bool{}
	for len(seen) < len(list) {
		r := s.next(t)
		require.NotNil(t, r.GetPut(), "%v", r)
		seen[r.Id] = true
	}
	require.Less(t, s.messages, len(list), "responses must be batched")
	c.requireIdle(t)
}

func TestBadSessionRequests(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	s := c.session(t)
	require.NoError(t, s.Send(&api.SessionRequest{Id: 1}))
	require.NoError(t, s.Send(batchOf(&api.SessionRequest{Id: 2, Op: batchOf().Op})))
	for id, want := range []string{1: "session: op is not set, or is not supported by this server version", 2: "session: batches cannot be nested"} {
		if want != "" {
			r := s.next(t)
			require.Equal(t, uint64(id), r.Id)
			require.Equal(t, want, r.GetFailure().GetMessage())
			require.Equal(t, api.ReasonInvalidArgument, r.GetFailure().Reason)
		}
	}
	require.NoError(t, s.Send(batchOf()))
	require.NoError(t, s.Send(putOf(3, "k")))
	require.Equal(t, uint64(3), s.next(t).Id)
}

func TestOverload(t *testing.T) {
	c := newCluster(t, 3, Limits{Operations: 3, SessionOperations: 2, SessionBytes: 4000})
	defer c.hold("k")()
	check := func(f *api.Failure, want string) {
		require.Equal(t, want, f.GetMessage())
		require.Equal(t, uint32(codes.ResourceExhausted), f.Code)
		require.Equal(t, api.ReasonOverloaded, f.Reason)
		require.Equal(t, api.Failure_FAILED, f.Outcome)
		require.Equal(t, uint32(50), f.RetryAfterMs)
		require.Equal(t, "again in 50 ms, or another node", f.Suggestion)
	}
	s, other := c.session(t), c.session(t)
	large := putOf(2, "k")
	large.GetPut().Value = make([]byte, 4000)
	require.NoError(t, s.Send(batchOf(putOf(1, "k"), large)))
	r := s.next(t)
	require.Equal(t, uint64(2), r.Id)
	require.Regexp(t, `^n1: this session would have \d+ bytes in flight, the limit is 4000$`, r.GetFailure().GetMessage())
	require.NoError(t, s.Send(batchOf(putOf(3, "k"), putOf(4, "k"))))
	r = s.next(t)
	require.Equal(t, uint64(4), r.Id)
	check(r.GetFailure(), "n1: this session has 2 operations in flight, the limit is 2")
	require.NoError(t, other.Send(batchOf(putOf(1, "k"), putOf(2, "free"))))
	r = other.next(t)
	require.Equal(t, uint64(2), r.Id)
	check(r.GetFailure(), "n1: this node has 3 operations in flight, the limit is 3 (operations.limit)")
	_, err := c.client.Put(t.Context(), put(&api.PutRequest{Key: []byte("free")}).GetPut())
	check(failureOf(t, err), "n1: this node has 3 operations in flight, the limit is 3 (operations.limit)")
	require.Zero(t, c.stored(t))
}

// stalledStream is a stream whose client sends empty requests and reads no response until unblock
// is closed.
type stalledStream struct {
	api.KV_SessionServer
	requests, received, answered atomic.Int64
	unblock                      chan struct{}
}

func (d *stalledStream) Context() context.Context { return context.Background() }

func (d *stalledStream) RecvMsg(into any) error {
	if d.received.Load() == d.requests.Load() {
		return io.EOF
	}
	return arrive(&api.SessionRequest{Id: uint64(d.received.Add(1))}, into)
}

func (d *stalledStream) SendHeader(metadata.MD) error { return nil }

func (d *stalledStream) Send(r *api.SessionResponse) error {
	<-d.unblock
	d.answered.Add(int64(max(1, len(r.GetBatch().GetResponses()))))
	return nil
}

func TestStalledClient(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	d := &stalledStream{unblock: make(chan struct{})}
	d.requests.Store(10 * maxUnsent)
	ended := make(chan error, 1)
	go func() { ended <- c.server.Session(d) }()
	require.Eventually(t, func() bool { return d.received.Load() > maxUnsent }, 10*time.Second, time.Millisecond)
	for range 1000 {
		runtime.Gosched()
	}
	require.Equal(t, int64(maxUnsent+1), d.received.Load(), "the session must stop reading at maxUnsent responses")
	close(d.unblock)
	require.NoError(t, <-ended)
	require.Equal(t, d.requests.Load(), d.answered.Load())
}

func TestClientGone(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Hour})
	ctx, cancel := context.WithCancel(t.Context())
	s, err := c.client.Session(ctx)
	require.NoError(t, err)
	release := c.hold("k")
	require.NoError(t, s.Send(batchOf(putOf(1, "k"), putOf(2, "k"))))
	c.awaitInflight(t, 2)
	gone := make(chan error, 1)
	go func() {
		_, err := c.client.Put(ctx, putOf(0, "k").GetPut())
		gone <- err
	}()
	c.awaitInflight(t, 3)
	cancel()
	require.Equal(t, codes.Canceled, status.Code(<-gone))
	c.requireIdle(t)
	release()
}

func TestHalfClose(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	s := c.session(t)
	release := c.hold("k")
	require.NoError(t, s.Send(putOf(1, "k")))
	require.NoError(t, s.CloseSend())
	c.awaitInflight(t, 1)
	release()
	require.NotNil(t, s.next(t).GetPut())
	_, err := s.Recv()
	require.Equal(t, io.EOF, err)
}

func TestClose(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	s, idle := c.session(t), c.session(t)
	require.NoError(t, idle.Send(putOf(1, "other")))
	idle.next(t)
	c.awaitInflight(t, 0) // an operation counts until just after its response has been sent
	release := c.hold("k")
	require.NoError(t, s.Send(putOf(1, "k")))
	c.awaitInflight(t, 1)
	closed := make(chan struct{})
	go func() {
		c.server.Close()
		close(closed)
	}()
	require.Eventually(t, func() bool {
		p, f := c.server.admit(t.Context(), nil, limits{node: c.server.limit})
		p.release()
		return f != nil
	}, 10*time.Second, time.Millisecond)

	_, err := c.client.Get(t.Context(), &api.GetRequest{Key: []byte("other")})
	f := failureOf(t, err)
	require.Equal(t, "n1 is stopping", f.Message)
	require.Equal(t, uint32(codes.Unavailable), f.Code)
	require.Equal(t, api.ReasonUnavailable, f.Reason)
	require.Equal(t, "another node", f.Suggestion)
	require.NoError(t, s.Send(putOf(2, "other")))
	r := s.next(t)
	require.Equal(t, uint64(2), r.Id)
	require.Equal(t, "n1 is stopping", r.GetFailure().GetMessage())
	late := c.session(t)
	_, err = late.Recv()
	require.Equal(t, "n1 is stopping", failureOf(t, err).Message)
	select {
	case <-closed:
		t.Fatal("Close returned while an operation was in flight")
	default:
	}

	release()
	require.NotNil(t, s.next(t).GetPut(), "the in-flight operation must be answered")
	for _, s := range []*testSession{s, idle} {
		_, err = s.Recv()
		require.Equal(t, "n1 is stopping", failureOf(t, err).Message)
	}
	<-closed
	c.server.Close()
}

// TestCloseWithStalledClient checks that Close returns although a client does not read its
// responses.
func TestCloseWithStalledClient(t *testing.T) {
	c := newCluster(t, 3, Limits{Grace: 10 * time.Millisecond})
	value := make([]byte, 1<<20)
	_, err := c.client.Put(t.Context(), &api.PutRequest{Key: []byte("k"), Value: value})
	require.NoError(t, err)
	s := c.session(t)
	release := c.hold("k")
	for range 8 {
		require.NoError(t, s.Send(get(&api.GetRequest{Key: []byte("k")})))
	}
	c.awaitInflight(t, 8)
	release()
	c.server.Close()
	c.requireIdle(t)
}
