//go:build cgo

package dataset

import (
	"bufio"
	"encoding/binary"
	"errors"
	"io"

	"github.com/DataDog/zstd"
)

// newZstdReader decompresses r with the C library.
func newZstdReader(r io.Reader) (io.ReadCloser, error) {
	return zstd.NewReader(&frameReader{r: bufio.NewReader(r)}), nil
}

// frameReader passes a zstd stream through, and fails if the stream ends inside a frame. The C
// library's reader would report that as a normal end of file. The format is in RFC 8878.
type frameReader struct {
	r         *bufio.Reader
	remaining int64 // bytes before the next header
	inFrame   bool  // the next header is that of a block
	checksum  int64 // the size of the current frame's checksum
}

func (f *frameReader) Read(p []byte) (n int, err error) {
	if f.remaining == 0 && !f.inFrame {
		if _, err := f.r.Peek(1); err != nil {
			return 0, err
		}
		err = f.startFrame()
	} else if f.remaining == 0 {
		err = f.startBlock()
	}
	if err == nil {
		n, err = f.r.Read(p[:min(int64(len(p)), f.remaining)])
		f.remaining -= int64(n)
	}
	if err == io.EOF {
		err = io.ErrUnexpectedEOF
	}
	return n, err
}

func (f *frameReader) startFrame() error {
	const skippableMagic = 0x184d2a50
	h, err := f.r.Peek(8) // no frame is shorter
	switch {
	case err != nil:
		return err
	case binary.LittleEndian.Uint32(h)&^0xf == skippableMagic:
		f.remaining = 8 + int64(binary.LittleEndian.Uint32(h[4:]))
		return nil
	case string(h[:4]) != zstdMagic:
		return errors.New("not zstd data")
	}
	descriptor := h[4]
	singleSegment := int64(descriptor >> 5 & 1)
	window := 1 - singleSegment
	dictionaryID := [...]int64{0, 1, 2, 4}[descriptor&3]
	contentSize := [...]int64{singleSegment, 2, 4, 8}[descriptor>>6]
	f.remaining, f.inFrame, f.checksum = 5+window+dictionaryID+contentSize, true, int64(descriptor&4)
	return nil
}

func (f *frameReader) startBlock() error {
	const runLengthBlock = 1
	h, err := f.r.Peek(3)
	if err != nil {
		return err
	}
	header := int64(h[0]) | int64(h[1])<<8 | int64(h[2])<<16
	f.remaining = 3 + header>>3
	if header>>1&3 == runLengthBlock {
		f.remaining = 3 + 1
	}
	if last := header&1 != 0; last {
		f.remaining, f.inFrame = f.remaining+f.checksum, false
	}
	return nil
}
