package transport

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

func TestGarbageEndsTheStream(t *testing.T) {
	p := newPair(t, &echo{}, nil)
	_, err := p.reserve(t.Context(), "k")
	require.NoError(t, err)
	l, err := p.client.link(t.Context(), 2)
	require.NoError(t, err)
	_, err = l.sender.queue(time.Time{}, kindPong+50, 1, 0, emptyBody{})
	require.NoError(t, err)
	<-l.closed
	require.Equal(t, codes.InvalidArgument, status.Code(l.broken))
	_, err = p.reserve(t.Context(), "k") // opens a new stream
	require.NoError(t, err)
}
