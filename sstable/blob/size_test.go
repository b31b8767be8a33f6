package blob

import (
	"bytes"
	"encoding/binary"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/sstable/block"
)

// TestValueSizeIsNeverWrong flips a bit in each byte of a record that has the length in its header,
// and of one that lacks it as RocksDB's do.
func TestValueSizeIsNeverWrong(t *testing.T) {
	p := pair{nil, bytes.Repeat([]byte("a"), 300)}
	for _, c := range []block.Compression{block.Snappy, block.Zstd} {
		m := vfs.NewMem()
		xs, _ := writeBlob(t, m, "1.blob", WriterOptions{FileNum: 1, Compression: c}, []pair{p})
		valueSize := func(file []byte) (int, error) {
			m := vfs.NewMem()
			putFile(t, m, "1.blob", file)
			r := openBlob(t, m, "1.blob", ReaderOptions{FileNum: 1})
			defer r.Close()
			return r.ValueSize(p.key, xs[0])
		}
		ours := fileBytes(t, m, "1.blob")
		foreign := bytes.Clone(ours)
		head := foreign[HeaderLen:]
		clear(head[16:24])
		binary.LittleEndian.PutUint32(head[24:], checksum(head[:24]))

		for i, file := range [][]byte{ours, foreign} {
			size, err := valueSize(file)
			require.NoError(t, err)
			require.Len(t, p.value, size)
			for at := HeaderLen; at < len(file)-FooterLen; at++ {
				bit := byte(1) << (at % 8)
				file[at] ^= bit
				size, err := valueSize(file)
				file[at] ^= bit
				read := i == 1 || at < HeaderLen+28 // the rest of our record is not consulted
				require.True(t, (read && err != nil) || (!read && size == len(p.value)), "%v, file %d, byte %d: %d, %v", c, i, at, size, err)
			}
		}
	}
}
