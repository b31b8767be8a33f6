package compaction

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// TestFrozenBlobSamples reads the property as release 0.3.0 stores it.
func TestFrozenBlobSamples(t *testing.T) {
	properties := map[string]string{"cambium.blob.samples": "\xe8\x07\x07\x64\x03key"}
	b, ok := decodeBlobSampler(properties[propertyBlobSamples])
	require.True(t, ok)
	require.Equal(t, blobSampler{total: 1000, samples: []sample{{key: ikey.Make([]byte("key"), 7, ikey.KindBlobIndex), size: 100}}}, b)
}
