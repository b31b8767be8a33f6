//go:build !cgo

package dataset

import (
	"io"

	"github.com/klauspost/compress/zstd"
)

// newZstdReader decompresses r with the pure Go decoder.
func newZstdReader(r io.Reader) (io.ReadCloser, error) {
	d, err := zstd.NewReader(r, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(1<<30))
	if err != nil {
		return nil, err
	}
	return d.IOReadCloser(), nil
}
