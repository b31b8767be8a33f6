package transport

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestLargeRequestsAreLimited checks that running requests count against the limit, with the size
// that their replies may have, and that small requests still pass.
func TestLargeRequestsAreLimited(t *testing.T) {
	const limit = 1 << 20
	running, release := make(chan struct{}), make(chan struct{})
	p := newPair(t, &echo{do: func(_ context.Context, key []byte) error {
		if string(key) == "held" {
			close(running)
			<-release
		}
		return nil
	}}, func(_ *ClientOptions, o *ServerOptions) { o.Limits.MaxQueuedBytes = limit })
	held := make(chan error, 1)
	go func() {
		_, err := p.client.Read(t.Context(), 2, &core.ReadRequest{Key: []byte("held"), MaxBytes: 2 * limit})
		held <- err
	}()
	<-running
	large := core.Record{{Dot: dot(1), Value: distrib.Value{Data: make([]byte, 2*chunkBytes)}}}
	_, merge := p.client.Merge(t.Context(), 2, &core.MergeRequest{Key: []byte("k"), Record: large})
	_, read := p.client.Read(t.Context(), 2, &core.ReadRequest{Key: []byte("k"), MaxBytes: 2 * chunkBytes})
	_, keys := p.client.Keys(t.Context(), 2, &core.KeysRequest{Content: core.ListRecords, MaxRecordBytes: 2 * chunkBytes})
	_, page := p.client.MergePage(t.Context(), 2, &core.MergePageRequest{Entries: []core.PageEntry{{Key: []byte("k"), Record: large}}})
	_, small := p.reserve(t.Context(), "k")
	close(release)
	for _, err := range []error{merge, read, keys, page} {
		require.ErrorIs(t, err, core.ErrOverloaded)
	}
	require.NoError(t, small)
	require.NoError(t, <-held)
}

func TestWithheldSizeIsEncoded(t *testing.T) {
	read, err := decodeReadReply((&readReply{Withheld: 1 << 30}).append(nil))
	require.NoError(t, err)
	require.Equal(t, 1<<30, read.Withheld)
	keys, err := decodeKeysReply(keysReply{End: []byte("k"), Withheld: 1 << 30}.append(nil))
	require.NoError(t, err)
	require.Equal(t, 1<<30, keys.Withheld)
}
