package transport

import (
	"context"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/grpc/metadata"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

// slowStream is one end of a stream that carries 8 Mbit/s.
type slowStream struct {
	peer.Peer_ExchangeServer
	grpc.ClientStream
	ctx     context.Context
	in, out chan mem.BufferSlice
}

func (s slowStream) Context() context.Context { return s.ctx }

func (s slowStream) SendHeader(metadata.MD) error { return nil }

func (s slowStream) SendMsg(m any) error {
	data, err := codec{}.Marshal(m)
	select {
	case s.out <- data:
		return err
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

func (s slowStream) RecvMsg(m any) error {
	select {
	case data := <-s.in:
		time.Sleep(time.Duration(data.Len()) * time.Microsecond)
		return codec{}.Unmarshal(data, m)
	case <-s.ctx.Done():
		return s.ctx.Err()
	}
}

// slowClient returns a client with slow links to node 2. It must run in a synctest bubble.
func slowClient(t *testing.T, e *echo) *Client {
	self := Identity{"c", 1, "n1", 1}
	server := NewServer(serverOptions(e))
	c := NewClient(ClientOptions{Node: newFakeNode(self.Node, "")})
	t.Cleanup(server.Close)
	t.Cleanup(c.Close)
	for _, to := range []endpoint{{2, false}, {2, true}} {
		unused, err := grpc.NewClient("passthrough:///", grpc.WithTransportCredentials(c.opts.Credentials))
		require.NoError(t, err)
		ctx, cancel := context.WithCancel(metadata.NewIncomingContext(t.Context(), self.metadata(2, version.Supported())))
		// A ping waits in the buffer for longer than idleTimeout.
		requests, replies := make(chan mem.BufferSlice, 7<<20/chunkBytes), make(chan mem.BufferSlice)
		go server.Exchange(slowStream{ctx: ctx, in: requests, out: replies})
		l := &link{to: to, client: c, conn: unused, stream: slowStream{ctx: ctx, in: replies, out: requests}, cancel: cancel,
			opened: time.Now(), closed: make(chan struct{}), pending: map[uint64]*pendingCall{}}
		l.run()
		c.routes[to] = &route{link: l}
	}
	return c
}

func mergeOf(bytes int) *core.MergeRequest {
	return &core.MergeRequest{Key: []byte("k"), Record: core.Record{{Dot: dot(1), Value: distrib.Value{Data: make([]byte, bytes)}}}}
}

func TestTransfersOverSlowLink(t *testing.T) {
	for name, transfer := range map[string]func(context.Context, *Client) (any, error){
		"push": func(ctx context.Context, c *Client) (any, error) {
			return c.Merge(ctx, 2, mergeOf(distrib.MaxValueBytes))
		},
		"pull": func(ctx context.Context, c *Client) (any, error) {
			return c.Keys(ctx, 2, &core.KeysRequest{Content: core.ListRecords, Bytes: distrib.MaxValueBytes})
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := slowClient(t, &echo{})
			var all sync.WaitGroup
			defer all.Wait()
			for range 3 {
				all.Go(func() {
					_, err := transfer(core.WithTransfer(t.Context()), c)
					assert.NoError(t, err, name)
				})
			}
			time.Sleep(time.Second)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			_, err := c.Read(ctx, 2, &core.ReadRequest{Key: make([]byte, 2*chunkBytes)})
			require.NoError(t, err, "a client's request must not queue behind a %s", name)
		})
	}
}

func TestTransferToHungPeerTimesOut(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := slowClient(t, &echo{do: func(context.Context, []byte) error {
			<-t.Context().Done()
			return nil
		}})
		for bytes, limit := range map[int]time.Duration{1: core.StallTimeout, 1 << 20: slowStallTimeout} {
			ctx, cancel := context.WithTimeout(core.WithTransfer(t.Context()), limit+3*pingInterval)
			defer cancel()
			_, err := c.Merge(ctx, 2, mergeOf(bytes))
			require.ErrorIs(t, err, context.DeadlineExceeded)
			require.NoError(t, ctx.Err())
		}
	})
}

func TestSlowFramePostponesOnlyItsOwnCall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := slowClient(t, &echo{})
		first, second := make(chan error, 1), make(chan error, 1)
		for _, result := range []chan error{first, second} { // the reply is as large as the request
			c.StartStep(time.Now().Add(2*time.Second), 2, nil, make([]byte, distrib.MaxValueBytes), func(_ []byte, err error) { result <- err })
		}
		require.ErrorIs(t, <-second, context.DeadlineExceeded)
		require.True(t, c.Congested(2))
		require.NoError(t, <-first)
		time.Sleep(core.StallTimeout)
		require.False(t, c.Congested(2))
	})
}
