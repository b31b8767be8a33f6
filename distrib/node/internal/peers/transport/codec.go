package transport

import (
	"encoding/binary"
	"fmt"
	"sync"

	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cambiumdb/cambium/distrib/internal/base/buffers"
)

// codec encodes and decodes the Batch message of peer.proto. It produces the same bytes as
// protobuf, but adds no copies of the frames to those that gRPC makes.
type codec struct{}

const codecName = "cambium-peer"

// Name implements encoding.CodecV2.
func (codec) Name() string { return codecName }

// The field numbers of Batch, and the space reserved for the headers before its frames.
const (
	epochField, framesField = 1, 2

	headerSpace = 2*(1+binary.MaxVarintLen64) + maxFrameHeader
)

// outBatch is an outgoing Batch. It holds either a buffer of small frames or one chunk of a large
// frame.
type outBatch struct {
	epoch uint64
	small *buffer
	total int // length of the whole frame, if small is nil
	chunk []byte
	id    uint64 // of the frame that chunk belongs to
}

// size returns the bytes of frames in b.
func (b *outBatch) size() int {
	if b.chunk != nil {
		return len(b.chunk)
	}
	return b.small.frames()
}

// appendBatchHeader appends the bytes of a Batch that precede its frames, whose total length is
// given.
func appendBatchHeader(dst []byte, epoch uint64, frames int) []byte {
	if epoch != 0 {
		dst = protowire.AppendTag(dst, epochField, protowire.VarintType)
		dst = protowire.AppendVarint(dst, epoch)
	}
	dst = protowire.AppendTag(dst, framesField, protowire.BytesType)
	return protowire.AppendVarint(dst, uint64(frames))
}

// Marshal implements encoding.CodecV2.
func (codec) Marshal(v any) (mem.BufferSlice, error) {
	b, ok := v.(*outBatch)
	if !ok {
		return nil, fmt.Errorf("%s: cannot send a %T", codecName, v)
	}
	if b.small != nil {
		return mem.BufferSlice{b.small.message(b.epoch)}, nil
	}
	head := appendChunkHeader(make([]byte, 0, headerSpace), b.total, len(b.chunk))
	frames := len(head) + len(b.chunk)
	head = append(appendBatchHeader(make([]byte, 0, headerSpace), b.epoch, frames), head...)
	return mem.BufferSlice{mem.SliceBuffer(head), mem.SliceBuffer(b.chunk)}, nil
}

// inBatch is an incoming Batch.
type inBatch struct {
	epoch  uint64
	frames []byte
	buf    mem.Buffer // backs frames; reused once all references are freed
}

// Unmarshal implements encoding.CodecV2.
func (codec) Unmarshal(data mem.BufferSlice, v any) error {
	b, ok := v.(*inBatch)
	if !ok {
		return fmt.Errorf("%s: cannot receive a %T", codecName, v)
	}
	b.buf = data.MaterializeToBuffer(buffers.Pool)
	return b.decode(b.buf.ReadOnlyData())
}

func (b *inBatch) decode(raw []byte) error {
	b.epoch, b.frames = 0, nil
	for len(raw) > 0 {
		field, typ, n := protowire.ConsumeTag(raw)
		if n < 0 {
			return fmt.Errorf("batch: %w", protowire.ParseError(n))
		}
		raw = raw[n:]
		switch {
		case field == epochField && typ == protowire.VarintType:
			b.epoch, n = protowire.ConsumeVarint(raw)
		case field == framesField && typ == protowire.BytesType:
			b.frames, n = protowire.ConsumeBytes(raw)
		default: // skip unknown fields
			n = protowire.ConsumeFieldValue(field, typ, raw)
		}
		if n < 0 {
			return fmt.Errorf("batch: field %d: %w", field, protowire.ParseError(n))
		}
		raw = raw[n:]
	}
	return nil
}

// buffer accumulates small frames. It reserves space in front for the Batch header, and returns to
// bufferPool after gRPC has sent it.
type buffer struct {
	b    []byte // headerSpace bytes, then the frames
	sent []byte // the suffix of b that was passed to gRPC
}

var bufferPool = sync.Pool{New: func() any { return &buffer{b: make([]byte, headerSpace, 4<<10)} }}

func newBuffer() *buffer {
	b := bufferPool.Get().(*buffer)
	b.b = b.b[:headerSpace]
	return b
}

func (b *buffer) frames() int { return len(b.b) - headerSpace }

func (b *buffer) message(epoch uint64) mem.Buffer {
	var room [headerSpace]byte
	head := appendBatchHeader(room[:0], epoch, b.frames())
	start := headerSpace - len(head)
	copy(b.b[start:], head)
	b.sent = b.b[start:]
	return mem.NewBuffer(&b.sent, (*bufferRecycler)(b))
}

// bufferRecycler adapts a buffer to mem.BufferPool, so that gRPC returns it to bufferPool after
// sending it.
type bufferRecycler buffer

// Get implements mem.BufferPool.
func (*bufferRecycler) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements mem.BufferPool.
func (r *bufferRecycler) Put(*[]byte) {
	r.sent = nil
	if cap(r.b) <= 4*chunkBytes {
		bufferPool.Put((*buffer)(r))
	}
}
