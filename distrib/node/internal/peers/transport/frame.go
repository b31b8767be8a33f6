package transport

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"time"
)

// kind is the type of a frame. The values are part of the wire format.
type kind byte

const (
	kindReserve kind = iota + 1
	kindMerge
	kindRead
	kindRangeHashes
	kindKeys
	kindStep
	kindOperate
	kindLearn
	kindClock
	kindMergePage
)

const (
	kindReply, kindFailure        kind = 16, 17
	kindPing, kindPong, kindChunk kind = 32, 33, 34
)

func (k kind) isRequest() bool { return k >= kindReserve && k <= kindMergePage }

const (
	lengthBytes    = 4
	maxFrameHeader = lengthBytes + 1 + 2*binary.MaxVarintLen64
)

// frame is one request, reply or control message.
type frame struct {
	kind     kind
	borrowed bool // body aliases the buffer of the incoming Batch
	id       uint64
	arg      uint64
	body     []byte
	deadline time.Time // of a received request; zero if it has none
}

// owned returns f with a body that the caller may retain.
func (f frame) owned() frame {
	if f.borrowed {
		f.body, f.borrowed = bytes.Clone(f.body), false
	}
	return f
}

// beginFrame appends a frame header with a placeholder length. The caller must append the body, and
// then call endFrame with the original length of dst.
func beginFrame(dst []byte, k kind, id, arg uint64) []byte {
	dst = append(dst, 0, 0, 0, 0, byte(k))
	return binary.AppendUvarint(binary.AppendUvarint(dst, id), arg)
}

func endFrame(dst []byte, start int) {
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-lengthBytes))
}

// appendChunkHeader appends the header for an n-byte chunk of a frame whose whole length is total.
func appendChunkHeader(dst []byte, total, n int) []byte {
	start := len(dst)
	dst = beginFrame(dst, kindChunk, 0, uint64(total))
	binary.BigEndian.PutUint32(dst[start:], uint32(len(dst)-start-lengthBytes+n))
	return dst
}

// nextFrame decodes the first frame of b and returns the remaining bytes. The body aliases b.
func nextFrame(b []byte) (f frame, rest []byte, err error) {
	if len(b) < lengthBytes {
		return frame{}, nil, fmt.Errorf("truncated frame: got %d bytes, need %d for the length", len(b), lengthBytes)
	}
	n := int(binary.BigEndian.Uint32(b))
	if b = b[lengthBytes:]; n > len(b) || n < 3 {
		return frame{}, nil, fmt.Errorf("invalid frame length %d with %d bytes available", n, len(b))
	}
	f.kind = kind(b[0])
	d := newDecoder(b[1:n:n])
	f.id, f.arg = d.Uvarint(), d.Uvarint()
	if d.Err != nil {
		return frame{}, nil, fmt.Errorf("frame: %w", d.Err)
	}
	f.body = d.Rest
	return f, b[n:], nil
}

// reassembler rebuilds a frame from its chunks. A sender never interleaves the chunks of different
// frames.
type reassembler struct {
	total int
	got   []byte
}

// add appends the next chunk. It returns the complete frame after the last chunk, and nil before.
func (a *reassembler) add(f frame) (whole []byte, err error) {
	const maxPrealloc = 16 << 20 // limits the memory allocated on the peer's word alone
	if a.total == 0 {
		if f.arg == 0 || f.arg > maxFrameBytes {
			return nil, fmt.Errorf("chunked frame has %d bytes, want 1 to %d", f.arg, maxFrameBytes)
		}
		a.total = int(f.arg)
		a.got = make([]byte, 0, min(a.total, maxPrealloc))
	}
	if f.arg != uint64(a.total) || len(f.body) == 0 || len(f.body) > a.total-len(a.got) {
		return nil, fmt.Errorf("unexpected chunk of %d bytes for a frame of %d bytes; received %d of %d bytes so far", len(f.body), f.arg, len(a.got), a.total)
	}
	if a.got = append(a.got, f.body...); len(a.got) < a.total {
		return nil, nil
	}
	whole = a.got
	*a = reassembler{}
	return whole, nil
}

// id returns the ID of the incomplete frame, or 0 if there is none.
func (a *reassembler) id() uint64 {
	id, _ := binary.Uvarint(a.got[min(len(a.got), lengthBytes+1):])
	return id
}

// eachFrame calls visit for every frame in b, reassembling chunked frames with a.
func eachFrame(b []byte, a *reassembler, visit func(frame) error) error {
	for len(b) > 0 {
		f, rest, err := nextFrame(b)
		if err != nil {
			return err
		}
		f.borrowed = true
		if f.kind == kindChunk {
			whole, err := a.add(f)
			if err != nil {
				return err
			}
			if whole != nil {
				if f, whole, err = nextFrame(whole); err != nil {
					return err
				}
				if len(whole) > 0 || f.kind == kindChunk {
					return errors.New("invalid chunked frame: it contains trailing bytes or a nested chunk")
				}
			}
		}
		if f.kind != kindChunk {
			if err := visit(f); err != nil {
				return err
			}
		}
		b = rest
	}
	return nil
}
