package sstable

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// TestFrozenKeyList reads the property as release 0.3.0 stores it.
func TestFrozenKeyList(t *testing.T) {
	s := &Salvaged{r: &Reader{order: ikey.Bytewise}, Gaps: []Gap{{Start: []byte("b"), End: []byte("z")}}}
	s.Properties.User = map[string]string{"cambium.keys": "\x01a\x03key\x01z"}
	s.narrowGaps()
	require.Equal(t, []Gap{{Start: []byte("key"), End: []byte("key\x00")}}, s.Gaps)
}
