package zstd

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestLargeFrame decompresses a frame that is much larger than any window, as a large value is.
func TestLargeFrame(t *testing.T) {
	testenv.Acceptance(t)
	src := make([]byte, 300<<20)
	src[len(src)-1] = 1
	frame, err := Compress(nil, src, 1, nil)
	require.NoError(t, err)
	dst := make([]byte, len(src))
	n, err := Decompress(dst, frame, nil)
	require.NoError(t, err)
	require.True(t, bytes.Equal(src, dst[:n]))
}
