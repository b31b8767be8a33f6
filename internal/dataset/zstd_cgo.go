//go:build cgo

package dataset

import (
	"io"

	"github.com/DataDog/zstd"
)

// newZstdReader decompresses r with the C library.
func newZstdReader(r io.Reader) (io.ReadCloser, error) { return zstd.NewReader(r), nil }
