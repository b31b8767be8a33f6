package service

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/encoding/gzip"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// awaitMemory waits until the usage of b satisfies is.
func awaitMemory(t *testing.T, b *admission.Budget, is func(bytes, waiters int) bool) {
	t.Helper()
	require.Eventually(t, func() bool { return is(b.Usage()) }, time.Minute, time.Millisecond)
}

// exhaustMemory reserves all memory for large messages, and returns the function that releases it.
func (c *cluster) exhaustMemory(t *testing.T) (release func()) {
	c.requireIdle(t)
	r := c.server.opts.Memory.Reservation()
	require.True(t, r.TryGrow(DefaultMemory))
	return r.Release
}

// TestLargeMessagesWaitForMemory checks every kind of large request and response. It also fails if
// a new version of gRPC no longer offers messageReader.
func TestLargeMessagesWaitForMemory(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	value := c.putLong(t, "long", 2<<20)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	write, read := &api.PutRequest{Key: []byte("other"), Value: value}, &api.GetRequest{Key: []byte("long")}
	check := func(siblings []*api.Sibling, err error) error {
		if err == nil && (len(siblings) != 1 || !bytes.Equal(siblings[0].Value, value)) {
			return fmt.Errorf("got %d siblings, or the wrong value", len(siblings))
		}
		return err
	}
	inSession := func(q *api.SessionRequest) (r *api.SessionResponse, err error) {
		s, err := c.client.Session(ctx)
		if err == nil {
			err = s.Send(q)
		}
		if err == nil {
			r, err = s.Recv()
		}
		if f := r.GetFailure(); f != nil {
			err = statusOf(f)
		}
		return r, err
	}
	for name, call := range map[string]func() error{
		"put": func() error {
			_, err := c.client.Put(ctx, write)
			return err
		},
		"compressed put": func() error {
			_, err := c.client.Put(ctx, write, grpc.UseCompressor(gzip.Name))
			return err
		},
		"batch put": func() error {
			_, err := c.client.BatchPut(ctx, &api.BatchPutRequest{Puts: []*api.PutRequest{write}})
			return err
		},
		"session put": func() error {
			_, err := inSession(put(write))
			return err
		},
		"get": func() error {
			r, err := c.client.Get(ctx, read)
			return check(r.GetSiblings(), err)
		},
		"session get": func() error {
			r, err := inSession(get(read))
			return check(r.GetGet().GetSiblings(), err)
		},
		"batch get": func() error {
			r, err := c.client.BatchGet(ctx, &api.BatchGetRequest{Gets: []*api.GetRequest{read, {Key: []byte("absent")}, read}})
			if err != nil {
				return err
			}
			return check(r.Results[2].GetGet().GetSiblings(), check(r.Results[0].GetGet().GetSiblings(), nil))
		},
		"scan": func() error {
			s, err := c.client.Scan(ctx, &api.ScanRequest{Prefix: read.Key})
			var siblings []*api.Sibling
			for err == nil {
				var page *api.ScanResponse
				page, err = s.Recv()
				for _, e := range page.GetEntries() {
					siblings = append(siblings, e.Siblings...)
				}
			}
			if err == io.EOF {
				err = nil
			}
			return check(siblings, err)
		},
	} {
		release := c.exhaustMemory(t)
		result := make(chan error, 1)
		go func() { result <- call() }()
		awaitMemory(t, c.server.opts.Memory, func(_, waiters int) bool { return waiters == 1 })
		c.putLong(t, "short", 100<<10) // smaller requests are still served
		release()
		require.NoError(t, <-result, name)
	}
	c.requireIdle(t)
}

func TestWaitForMemoryEndsWithOverloaded(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	c.putLong(t, "long", 1<<20)
	defer c.exhaustMemory(t)()
	s, q := c.session(t), getOf(1, "long")
	var f *api.Failure
	// On a busy machine, a short timeout can expire before the read has learned the value's size.
	for q.TimeoutMs = 250; q.TimeoutMs <= 16_000 && f.GetReason() != api.ReasonOverloaded; q.TimeoutMs *= 4 {
		require.NoError(t, s.Send(q))
		f = s.next(t).GetFailure()
		require.NotNil(t, f)
		q.Id++
	}
	require.Equal(t, api.ReasonOverloaded, f.GetReason())
	require.Equal(t, api.Failure_FAILED, f.GetOutcome())
}

// TestUnreadResponseKeepsItsMemory checks that a response counts until it has left the node, and
// not only until its handler has returned.
func TestUnreadResponseKeepsItsMemory(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	value := c.putLong(t, "long", 8<<20)
	c.requireIdle(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	s, err := c.conn.NewStream(ctx, &grpc.StreamDesc{}, api.KV_Get_FullMethodName)
	require.NoError(t, err)
	require.NoError(t, s.SendMsg(&api.GetRequest{Key: []byte("long")}))
	_, err = s.Header()
	require.NoError(t, err)
	c.putLong(t, "short", 10) // takes longer than a wrong release would
	held, _ := c.server.opts.Memory.Usage()
	require.Greater(t, held, len(value))
	cancel()
	c.requireIdle(t)
}

func TestCompressedRequestIsLimited(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	_, err := c.client.Put(t.Context(), &api.PutRequest{Key: []byte("k"), Value: make([]byte, api.MaxRequestBytes)}, grpc.UseCompressor(gzip.Name))
	require.Equal(t, codes.ResourceExhausted, status.Code(err))
	c.requireIdle(t)
}

// TestScanOfMixedSizes checks that a scan skips no key where replicas end a page at a large record.
func TestScanOfMixedSizes(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	want := map[string]int{}
	for i := range 60 {
		key := fmt.Sprintf("k%02d", i)
		want[key] = len(c.putLong(t, key, 3+i%3*(unreservedBytes+100*i)))
	}
	s, err := c.client.Scan(t.Context(), &api.ScanRequest{})
	got := map[string]int{}
	for err == nil {
		var page *api.ScanResponse
		page, err = s.Recv()
		for _, e := range page.GetEntries() {
			got[string(e.Key)] += len(e.Siblings[0].Value)
		}
	}
	require.Equal(t, io.EOF, err)
	require.Equal(t, want, got)
}

// TestScanTakesTurns checks that a scan does not queue for memory before each of its pages, of
// which four empty nodes have hundreds, and that it does not keep the memory for good either.
func TestScanTakesTurns(t *testing.T) {
	for _, elapsed := range []time.Duration{0, scanTurn} {
		c := newCluster(t, 4, Limits{})
		memory := c.server.opts.Memory
		// There is room for either the scan or the rival.
		others, rival := memory.Reservation(), memory.Reservation()
		require.True(t, others.TryGrow(DefaultMemory/3*2-3<<20))
		releasePages := c.hold("")
		s, err := c.client.Scan(t.Context(), &api.ScanRequest{})
		require.NoError(t, err)
		c.held[""] <- struct{}{} // the scan has asked the first of two replicas for its first page
		granted := make(chan error, 1)
		go func() { granted <- rival.Grow(t.Context(), 3<<20, 0) }()
		awaitMemory(t, memory, func(_, waiters int) bool { return waiters == 1 })
		c.advance(elapsed)
		releasePages()
		require.NoError(t, <-granted)
		if elapsed == scanTurn {
			awaitMemory(t, memory, func(_, waiters int) bool { return waiters == 1 }) // the scan
			rival.Release()
		}
		for err == nil {
			_, err = s.Recv()
		}
		require.Equal(t, io.EOF, err)
	}
}

func TestOpenCallsAreLimited(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	open := func(ctx context.Context) error {
		s, err := c.client.Session(ctx)
		require.NoError(t, err)
		if header, _ := s.Header(); header == nil { // the stream has ended
			_, err = s.Recv()
		}
		return err
	}
	var err error
	for i := 0; err == nil; i++ {
		require.Less(t, i, 2*testCallBytes/sessionBytes)
		err = open(ctx)
	}
	require.Equal(t, api.ReasonOverloaded, failureOf(t, err).GetReason())
	cancel()
	require.Eventually(t, func() bool { return open(t.Context()) == nil }, 10*time.Second, time.Millisecond)
}

// TestSecondRequestIsRefused checks that a client cannot park data behind the request of a call.
func TestSecondRequestIsRefused(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	s, err := c.conn.NewStream(t.Context(), &grpc.StreamDesc{ClientStreams: true}, api.KV_Get_FullMethodName)
	require.NoError(t, err)
	for range 2 {
		_ = s.SendMsg(&api.GetRequest{Key: []byte("k")}) // RecvMsg reports a failure
	}
	require.ErrorContains(t, s.RecvMsg(&api.GetResponse{}), "more than one request message")
}

// TestSessionBacklogsAreLimited opens sessions that never read their rejections, until the server
// closes the connection.
func TestSessionBacklogsAreLimited(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	flood := batchOf(slices.Repeat([]*api.SessionRequest{{}}, 1<<17)...)
	var sessions []api.KV_SessionClient
	for range 2 * testCallBytes / backlogBytes(maxUnsent) {
		s, err := c.client.Session(ctx)
		require.NoError(t, err)
		_, err = s.Header()
		require.NoError(t, err)
		sessions = append(sessions, s)
	}
	for _, s := range sessions {
		_ = s.Send(flood) // fails once the connection is closed
	}
	require.True(t, c.conn.WaitForStateChange(ctx, connectivity.Ready))
	c.requireIdle(t)
}

func TestBatchGetWaitsAgainForGrownResults(t *testing.T) {
	const size, room = 1 << 20, 3 << 19 // room for one value, but not for two
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	c.putLong(t, "a", size)
	c.requireIdle(t)
	budget := c.server.opts.Memory
	others, rest := budget.Reservation(), budget.Reservation()
	others.Force(DefaultMemory/3*2 - room)
	rest.Force(room)

	var r *api.BatchGetResponse
	var g errgroup.Group
	g.Go(func() (err error) {
		r, err = c.client.BatchGet(t.Context(), &api.BatchGetRequest{Gets: []*api.GetRequest{{Key: []byte("a")}, {Key: []byte("b")}}})
		return err
	})
	waiting := func(_, waiters int) bool { return waiters == 1 }
	awaitMemory(t, budget, waiting)
	// The other server has its own budget.
	_, err := otherServer(t, c.options(2)).Put(t.Context(), &api.PutRequest{Key: []byte("b"), Value: make([]byte, size)})
	require.NoError(t, err)

	rest.Release() // ends the first wait before it returns
	awaitMemory(t, budget, waiting)
	others.Release()
	require.NoError(t, g.Wait())
	require.Len(t, values(r.Results[1])[0], size)
	c.requireIdle(t)
}

// TestRequestsReserveTheirDecodedSize sends requests that take more memory than their decoded
// fields or their encodings suggest.
func TestRequestsReserveTheirDecodedSize(t *testing.T) {
	c := newCluster(t, 3, Limits{Timeout: time.Minute})
	release := c.exhaustMemory(t)
	var g errgroup.Group
	g.Go(func() error {
		_, err := c.client.BatchPut(t.Context(), &api.BatchPutRequest{Puts: make([]*api.PutRequest, api.MaxBatchKeys)})
		return err
	})
	awaitMemory(t, c.server.opts.Memory, func(_, waiters int) bool { return waiters == 1 })
	release()
	require.NoError(t, g.Wait())
	c.requireIdle(t)

	// The short key replaces the long one, but keeps its buffer.
	q := &api.GetRequest{Key: make([]byte, 1<<20)}
	short, err := (&api.GetRequest{Key: []byte("k")}).MarshalVT()
	require.NoError(t, err)
	q.ProtoReflect().SetUnknown(short)
	release = c.hold("k")
	s := c.session(t)
	require.NoError(t, s.Send(get(q)))
	require.NoError(t, s.Send(getOf(2, "other")))
	require.EqualValues(t, 2, s.next(t).Id) // the session has finished with the first message
	held, _ := c.server.opts.Memory.Usage()
	release()
	require.Greater(t, held, len(q.Key))
}

func TestRequestsOfOneMessageAreLimited(t *testing.T) {
	s, err := newCluster(t, 3, Limits{}).client.Session(t.Context())
	require.NoError(t, err)
	require.NoError(t, s.Send(batchOf(make([]*api.SessionRequest, maxMessageRequests+1)...)))
	for err == nil {
		_, err = s.Recv()
	}
	require.ErrorContains(t, err, "the batch has more than")
}
