package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// connectFunc returns a transport, and the ID of the node whose requests e handles.
type connectFunc func(t *testing.T, e *echo) (c core.Transport, to uint64)

// TestConformance checks the core.Transport contract, both over gRPC and for a node's calls to
// itself.
func TestConformance(t *testing.T) {
	for name, connect := range map[string]connectFunc{
		"grpc": func(t *testing.T, e *echo) (core.Transport, uint64) { return newPair(t, e, nil).client, 2 },
		"local": func(t *testing.T, e *echo) (core.Transport, uint64) {
			return newPair(t, &echo{}, func(c *ClientOptions, _ *ServerOptions) { c.Local = e }).client, 1
		},
	} {
		t.Run(name+"/all requests", func(t *testing.T) { testAllRequests(t, connect) })
		t.Run(name+"/concurrent mixed sizes", func(t *testing.T) { testConcurrentMixedSizes(t, connect) })
		t.Run(name+"/error identity", func(t *testing.T) { testErrorIdentity(t, connect) })
		t.Run(name+"/canceled is not refused", func(t *testing.T) { testCanceledIsNotRefused(t, connect) })
	}
}

func testAllRequests(t *testing.T, connect connectFunc) {
	c, to := connect(t, &echo{})
	ctx := t.Context()
	past := vclock.Clock{}.With(dot(1)).With(dot(3))
	reserved, err := c.Reserve(ctx, to, &core.ReserveRequest{Key: []byte("k"), Past: past, HintFor: 4})
	require.NoError(t, err)
	require.Equal(t, &core.Reservation{Dot: dot(5), Past: past}, reserved)
	siblings, err := c.Merge(ctx, to, &core.MergeRequest{Key: []byte("k"), Record: core.Record{{Dot: dot(1)}, {Dot: dot(2)}}})
	require.NoError(t, err)
	require.Equal(t, 2, siblings)
	read, err := c.Read(ctx, to, &core.ReadRequest{Key: []byte("k")})
	require.NoError(t, err)
	require.Equal(t, []byte("k"), read.Record[0].Value.Data)
	read, err = c.Read(ctx, to, &core.ReadRequest{Key: []byte("k"), Digest: true, Acceptor: core.AcceptorRequired})
	require.NoError(t, err)
	require.Equal(t, []vclock.Dot{dot(1), dot(2)}, read.Dots)
	require.Equal(t, acceptorStatus(core.AcceptorRequired), read.Acceptor)
	hashes, err := c.RangeHashes(ctx, to, &core.RangeHashesRequest{First: 1, Last: 9, Count: 4})
	require.NoError(t, err)
	require.Equal(t, []core.RangeHash{{First: 1, Last: 9, Keys: 4, Bytes: 1 << 40, Hash: 7}}, hashes)
	for _, q := range []*core.KeysRequest{
		{First: 1},
		{First: 3, Last: 9, Limit: 4, Content: core.ListRegisters, Source: core.FromComplete},
		{
			First: 3, Last: 1<<64 - 1, After: []byte("after"), Limit: 4, Bytes: 100_000, MaxRecordBytes: 7, Content: core.ListRecords,
			Source: core.FromSalvage, Acceptor: core.AcceptorWanted, Filter: core.KeyFilter{Prefix: "p", NoNamespace: true},
		},
	} {
		want, err := (&echo{}).Keys(ctx, q)
		require.NoError(t, err)
		got, err := c.Keys(ctx, to, q)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
	changed, err := c.MergePage(ctx, to, &core.MergePageRequest{Entries: pageEntries()})
	require.NoError(t, err)
	require.Equal(t, core.PageBytes(pageEntries()), changed)
}

func testConcurrentMixedSizes(t *testing.T, connect connectFunc) {
	c, to := connect(t, &echo{})
	var all sync.WaitGroup
	for i := range 200 {
		all.Go(func() {
			size := []int{0, 10, 1000, 64 << 10, 65<<10 + i, 300_000}[i%6]
			if i == 7 {
				size = distrib.MaxValueBytes
			}
			key := bytes.Repeat([]byte{byte(i)}, size+1)
			r, err := c.Read(t.Context(), to, &core.ReadRequest{Key: key})
			if err != nil || !bytes.Equal(r.Record[0].Value.Data, key) {
				t.Errorf("read of %d bytes failed or returned the wrong data: %v", size, err)
			}
		})
	}
	all.Wait()
}

func testErrorIdentity(t *testing.T, connect connectFunc) {
	errs := map[string]error{
		"plain":    errors.New("boom"),
		"siblings": fmt.Errorf("put: %w", core.ErrTooManySiblings),
		"refused":  fmt.Errorf("not mine: %w", core.ErrRefused),
		"overload": &core.OverloadedError{Detail: "4 of 4", RetryAfter: 70 * time.Millisecond},
	}
	c, to := connect(t, &echo{func(_ context.Context, key []byte) error { return errs[string(key)] }})
	for key, want := range errs {
		_, reserve := c.Reserve(t.Context(), to, &core.ReserveRequest{Key: []byte(key)})
		_, merge := c.Merge(t.Context(), to, &core.MergeRequest{Key: []byte(key)})
		_, read := c.Read(t.Context(), to, &core.ReadRequest{Key: []byte(key)})
		_, page := c.MergePage(t.Context(), to, &core.MergePageRequest{Entries: []core.PageEntry{{Key: []byte(key)}}})
		for _, err := range []error{reserve, merge, read, page} {
			require.ErrorContains(t, err, want.Error())
			for _, known := range wireErrors {
				require.Equal(t, errors.Is(want, known), errors.Is(err, known), "errors.Is(%s, %v)", key, known)
			}
			if key == "overload" {
				var o *core.OverloadedError
				require.ErrorAs(t, err, &o)
				require.Equal(t, 70*time.Millisecond, o.RetryAfter)
			}
		}
	}
}

func testCanceledIsNotRefused(t *testing.T, connect connectFunc) {
	ctx, giveUp := context.WithCancel(t.Context())
	defer giveUp()
	c, to := connect(t, &echo{func(there context.Context, _ []byte) error {
		giveUp()
		<-there.Done()
		return there.Err()
	}})
	_, err := c.Reserve(ctx, to, &core.ReserveRequest{Key: []byte("k")})
	require.ErrorIs(t, err, context.Canceled)
	require.NotErrorIs(t, err, core.ErrRefused)
}
