package transport

import (
	"context"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/core"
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
	_, put := p.put(t.Context(), "k", strings.Repeat("v", 2*chunkBytes))
	_, read := p.client.Read(t.Context(), 2, &core.ReadRequest{Key: []byte("k"), MaxBytes: 2 * chunkBytes})
	_, keys := p.client.Keys(t.Context(), 2, &core.KeysRequest{Records: true, MaxRecordBytes: 2 * chunkBytes})
	_, small := p.put(t.Context(), "k", "v")
	close(release)
	for _, err := range []error{put, read, keys} {
		require.ErrorIs(t, err, core.ErrOverloaded)
	}
	require.NoError(t, small)
	require.NoError(t, <-held)
}

func TestWithheldSizeIsEncoded(t *testing.T) {
	read, err := decodeReadReply((&readReply{Withheld: 1 << 30}).append(nil))
	require.NoError(t, err)
	require.Equal(t, 1<<30, read.Withheld)
	keys, err := decodeKeysReply(keysReply{{Key: []byte("k"), Next: true, Withheld: 1 << 30}}.append(nil))
	require.NoError(t, err)
	require.Equal(t, 1<<30, keys[0].Withheld)
}
