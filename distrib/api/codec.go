package api

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/distrib/internal/buffers"
)

// codec encodes and decodes the messages of kv.proto by generated code, without reflection, and others as gRPC does.
type codec struct{ encoding.CodecV2 }

func init() { encoding.RegisterCodecV2(codec{encoding.GetCodecV2(proto.Name)}) }

// message is one of kv.proto.
type message interface {
	SizeVT() int
	MarshalToSizedBufferVT([]byte) (int, error)
	UnmarshalVT([]byte) error
}

// Encoded receives a message as it came. Free it.
type Encoded struct{ mem.Buffer }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(v any) (mem.BufferSlice, error) {
	m, ok := v.(message)
	if !ok {
		return c.CodecV2.Marshal(v)
	}
	b := buffers.Pool.Get(m.SizeVT())
	if _, err := m.MarshalToSizedBufferVT(*b); err != nil {
		buffers.Pool.Put(b)
		return nil, err
	}
	return mem.BufferSlice{mem.NewBuffer(b, buffers.Pool)}, nil
}

// Unmarshal implements encoding.CodecV2.
func (c codec) Unmarshal(data mem.BufferSlice, v any) error {
	if e, ok := v.(*Encoded); ok {
		e.Buffer = data.MaterializeToBuffer(buffers.Pool)
		return nil
	}
	m, ok := v.(message)
	if !ok {
		return c.CodecV2.Unmarshal(data, v)
	}
	b := data.MaterializeToBuffer(buffers.Pool)
	defer b.Free()
	return m.UnmarshalVT(b.ReadOnlyData())
}
