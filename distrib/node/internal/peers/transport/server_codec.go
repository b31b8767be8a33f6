package transport

import (
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"
)

// ServerCodec returns a codec for a gRPC server that hosts the peer service together with other
// services. It handles the messages of the peer service itself and passes all others to fallback.
// grpc.ForceServerCodecV2 applies one codec to every service, so such a server must use this one.
func ServerCodec(fallback encoding.CodecV2) encoding.CodecV2 { return serverCodec{fallback} }

type serverCodec struct{ encoding.CodecV2 }

// Marshal implements encoding.CodecV2.
func (c serverCodec) Marshal(v any) (mem.BufferSlice, error) {
	if _, ok := v.(*outBatch); ok {
		return codec{}.Marshal(v)
	}
	return c.CodecV2.Marshal(v)
}

// Unmarshal implements encoding.CodecV2.
func (c serverCodec) Unmarshal(data mem.BufferSlice, v any) error {
	if _, ok := v.(*inBatch); ok {
		return codec{}.Unmarshal(data, v)
	}
	return c.CodecV2.Unmarshal(data, v)
}
