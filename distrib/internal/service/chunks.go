package service

import (
	"slices"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib/api"
)

// chunkedReply are what is still to be sent of a long answer.
type chunkedReply struct {
	reply
	id        uint64
	remaining []byte
}

func (p *chunkedReply) hasMore() bool { return len(p.remaining) > 0 }

// send sends the next part.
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

// reserveOrDefer makes room for the answer of t. It is false where a read has to wait for that: what it found is forgotten, and
// found again once the client has taken other answers. Short answers never wait.
func (ss *session) reserveOrDefer(t *task, bytes int) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	others := ss.responseBytes - t.reservedBytes
	if bytes > max(chunkBytes, t.reservedBytes) && others > 0 && t.request.GetGet() != nil && ss.ended == nil && !ss.fits(others+bytes, bytes-t.reservedBytes) {
		ss.reserve(-t.reservedBytes)
		// Another task: the worker that has started this one may still be at it.
		next := &task{session: ss, deadline: t.deadline, request: t.request, receivedAt: t.receivedAt, requestBytes: t.requestBytes, reservedBytes: bytes}
		ss.deferred = append(ss.deferred, next)
		ss.resumeDeferred()
		return false
	}
	ss.reserve(bytes - t.reservedBytes)
	return true
}

// fits reports whether answers may hold so many bytes, more of them than now. The caller holds mu.
func (ss *session) fits(bytes, more int) bool {
	return bytes <= ss.limit.maxBytes && ss.server.limit.fits(more)
}

// reserve adds to what answers hold. The caller holds mu.
func (ss *session) reserve(bytes int) {
	ss.responseBytes += bytes
	ss.server.limit.addBytes(bytes)
}

// resumeDeferred begins the reads anew that were put off and have room now, in their order. The caller holds mu.
func (ss *session) resumeDeferred() {
	n := 0
	for ; n < len(ss.deferred); n++ {
		t := ss.deferred[n]
		if ss.responseBytes > 0 && !ss.fits(ss.responseBytes+t.reservedBytes, t.reservedBytes) {
			break
		}
		ss.reserve(t.reservedBytes)
	}
	if n == 0 {
		return
	}
	ss.server.workers.Submit(ss.deferred[:n], nil)
	ss.deferred = slices.Delete(ss.deferred, 0, n)
}

// dropDeferred ends a read that was put off, and whose client is gone. The caller holds mu.
func (ss *session) dropDeferred(t *task) {
	t.deadline.unref()
	ss.running--
	ss.release(reply{operations: 1, requestBytes: t.requestBytes})
}
