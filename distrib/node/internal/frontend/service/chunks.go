package service

import (
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// chunkedReply is a large response that is being sent in chunks.
type chunkedReply struct {
	reply
	id        uint64
	remaining []byte
}

func (p *chunkedReply) hasMore() bool { return len(p.remaining) > 0 }

// send sends the next chunk. The first call encodes the response.
func (p *chunkedReply) send(stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]) (err error) {
	if r := p.response; r != nil {
		if p.remaining, err = proto.Marshal(r); err != nil {
			return err
		}
		p.id, p.response = r.GetId(), nil
	}
	n := min(len(p.remaining), chunkBytes)
	data := p.remaining[:n]
	p.remaining = p.remaining[n:]
	return stream.Send(&api.SessionResponse{Id: p.id, Result: &api.SessionResponse_Chunk{Chunk: &api.Chunk{Data: data, Remaining: uint64(len(p.remaining))}}})
}
