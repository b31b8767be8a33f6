// Package zstd compresses and decompresses Zstandard frames (RFC 8878). It uses libzstd in builds
// with cgo, and a Go implementation otherwise. Each reads the other's output, but they do not
// produce identical bytes.
//
//	dst, err = zstd.Compress(dst, src, 0, nil)            // one compressed frame
//	dst = zstd.AppendStored(dst, src)                     // one uncompressed frame
//	out, err := zstd.DecompressFrames(nil, frames, limit) // size not known in advance
//	n, err := zstd.Decompress(dst, body, nil)             // size known in advance
//
// All functions are safe for concurrent use. Malformed input never causes a panic, or an allocation
// beyond the caller's buffer or limit.
package zstd

import (
	"encoding/binary"
	"errors"
	"fmt"
)

// frameMagic starts every frame, in little-endian order.
const frameMagic = 0xfd2fb528

var errTooShort = errors.New("compressed data is truncated")

func errTooLong(limit int) error { return fmt.Errorf("decompressed data is more than %d bytes", limit) }

// A stored frame holds its content uncompressed. It has a header with a 4-byte content size,
// followed by raw blocks. Each block has a 3-byte header and at most maxBlock bytes.
const (
	storedHeader = 9
	blockHeader  = 3
	maxBlock     = 128 << 10

	singleSegment = 1 << 5 // descriptor flag: the content size is also the window size
	size4         = 2 << 6 // descriptor flag: the content size takes 4 bytes
)

// StoredLen returns the length of the frame that AppendStored produces for n bytes.
func StoredLen(n int) int {
	return storedHeader + blockHeader*max(1, (n+maxBlock-1)/maxBlock) + n
}

// AppendStored appends src to dst as one frame, without compressing it. src must be smaller than 4
// GiB.
func AppendStored(dst, src []byte) []byte {
	dst = binary.LittleEndian.AppendUint32(dst, frameMagic)
	dst = append(dst, singleSegment|size4)
	dst = binary.LittleEndian.AppendUint32(dst, uint32(len(src)))
	for {
		n := min(len(src), maxBlock)
		header := uint32(n) << 3 // block type 0, raw
		if n == len(src) {
			header |= 1 // last block
		}
		dst = append(dst, byte(header), byte(header>>8), byte(header>>16))
		dst = append(dst, src[:n]...)
		if src = src[n:]; len(src) == 0 {
			return dst
		}
	}
}

// HasMagic reports whether b starts with the magic number of a zstd frame.
func HasMagic(b []byte) bool { return len(b) >= 4 && binary.LittleEndian.Uint32(b) == frameMagic }

// ContentSize returns the decompressed size in a frame's header. ok is false if the header is
// invalid or omits the size.
func ContentSize(frame []byte) (size uint64, ok bool) {
	h, err := parseHeader(frame)
	return h.size, err == nil && h.hasSize
}

// header is a decoded frame header (RFC 8878, section 3.1.1.1).
type header struct {
	len      int
	size     uint64 // decompressed size
	hasSize  bool   // the header includes the size
	checksum bool   // a 4-byte checksum follows the last block
}

func parseHeader(frame []byte) (h header, err error) {
	if len(frame) < 5 {
		return h, errTooShort
	}
	if !HasMagic(frame) {
		return h, errors.New("data does not start with the zstd magic number")
	}
	d := frame[4]
	single := d >> 5 & 1
	at := 5 + int(1-single) + [4]int{0, 1, 2, 4}[d&3]
	n := [4]int{int(single), 2, 4, 8}[d>>6]
	h = header{len: at + n, hasSize: n > 0, checksum: d>>2&1 == 1}
	if len(frame) < h.len {
		return h, errTooShort
	}
	var word [8]byte
	copy(word[:], frame[at:at+n])
	h.size = binary.LittleEndian.Uint64(word[:])
	if n == 2 {
		h.size += 256
	}
	return h, nil
}

// cutFrame splits src after its first frame. It fails if that frame is incomplete.
func cutFrame(src []byte) (frame, rest []byte, h header, err error) {
	if h, err = parseHeader(src); err != nil {
		return nil, nil, h, err
	}
	end := h.len
	for last := false; !last; {
		if len(src)-end < blockHeader {
			return nil, nil, h, errTooShort
		}
		b := uint32(src[end]) | uint32(src[end+1])<<8 | uint32(src[end+2])<<16
		last = b&1 == 1
		n := int(b >> 3)
		if b>>1&3 == 1 { // an RLE block stores a single byte
			n = 1
		}
		end += blockHeader + n
		if end > len(src) {
			return nil, nil, h, errTooShort
		}
	}
	if h.checksum {
		end += 4
	}
	if end > len(src) {
		return nil, nil, h, errTooShort
	}
	return src[:end], src[end:], h, nil
}

// DecompressFrames appends the contents of the one or more frames in src to dst. It fails if the
// contents total more than limit bytes.
func DecompressFrames(dst, src []byte, limit int) (out []byte, err error) {
	start := len(dst)
	for more := true; more; more = len(src) > 0 {
		var frame []byte
		var h header
		if frame, src, h, err = cutFrame(src); err != nil {
			return dst, err
		}
		left := limit - (len(dst) - start)
		if h.hasSize && h.size > uint64(left) {
			return dst, errTooLong(limit)
		}
		// An implausibly large size must not drive the allocation.
		if !h.hasSize || h.size > trustedSize+64*uint64(len(frame)) {
			if dst, err = decompressStream(dst, frame, left); err != nil {
				return dst, err
			}
			continue
		}
		at := len(dst)
		dst = append(dst, make([]byte, h.size)...)
		n, err := Decompress(dst[at:], frame, nil)
		if err == nil && uint64(n) < h.size {
			err = errTooShort
		}
		if err != nil {
			return dst[:at], err
		}
	}
	return dst, nil
}

// trustedSize is the content size that DecompressFrames is willing to allocate up front for any
// frame, however short.
const trustedSize = 1 << 20
