package block

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// separatedBlock has the entries ab=1, ac=22 and b=333, with restart points at ab and b.
const separatedBlock = "\x00\x02\x01\x00ab" + "\x01\x01\x02c" + "\x00\x01\x03\x03b" + "122333" +
	"\x00\x00\x00\x00\x0a\x00\x00\x00" + "\x0f\x00\x00\x00" + "\x02\x00\x00\x10"

func rawEntries(data []byte) (text string, err error) {
	var it RawIter
	if err := it.Init(data, Origin{File: "f"}); err != nil {
		return "", err
	}
	for it.Next() {
		text += string(it.Key()) + "=" + string(it.Value()) + " "
	}
	return text, it.Err()
}

func TestFooterFlags(t *testing.T) {
	data := []byte(separatedBlock)
	for _, flags := range []byte{0x10, 0x30} {
		data[len(data)-1] = flags
		text, err := rawEntries(data)
		require.NoError(t, err)
		require.Equal(t, "ab=1 ac=22 b=333 ", text)
	}
	data[len(data)-1] = 0x50
	_, err := rawEntries(data)
	require.ErrorIs(t, err, corrupt.ErrUnsupported)
	require.ErrorContains(t, err, "block footer flag 0x40000000")
}

// TestMalformedSeparatedBlock sets each byte to each value. The reader must not panic, and must
// notice any change to the offsets.
func TestMalformedSeparatedBlock(t *testing.T) {
	for at := range len(separatedBlock) {
		for b := range 256 {
			data := []byte(separatedBlock)
			data[at] = byte(b)
			_, err := rawEntries(data)
			if isOffset := at == 3 || at == 13 || (at >= 21 && at < 33); isOffset && data[at] != separatedBlock[at] {
				require.ErrorAs(t, err, new(*corrupt.Error), "byte %d is %d", at, b)
			}
		}
	}
}
