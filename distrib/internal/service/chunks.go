package service

import (
	"slices"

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

// reserveOrDefer reserves memory for the response of t and returns true. If t is a get with a large
// response that does not fit, it discards the response and returns false. The get then runs again
// after the client has consumed other responses. Small responses are never deferred.
func (ss *session) reserveOrDefer(t *task, bytes int) bool {
	ss.mu.Lock()
	defer ss.mu.Unlock()
	others := ss.responseBytes - t.reservedBytes
	if bytes > max(chunkBytes, t.reservedBytes) && others > 0 && t.request.GetGet() != nil && ss.ended == nil && !ss.fits(others+bytes, bytes-t.reservedBytes) {
		ss.reserve(-t.reservedBytes)
		// Use a new task, because the worker that started t may still be using it.
		next := &task{session: ss, deadline: t.deadline, request: t.request, receivedAt: t.receivedAt, requestBytes: t.requestBytes, reservedBytes: bytes}
		ss.deferred = append(ss.deferred, next)
		ss.resumeDeferred()
		return false
	}
	ss.reserve(bytes - t.reservedBytes)
	return true
}

// fits reports whether the session's responses may grow by more, to a total of bytes. The caller
// must hold mu.
func (ss *session) fits(bytes, more int) bool {
	return bytes <= ss.limit.maxBytes && ss.server.limit.fits(more)
}

// reserve adds bytes, which may be negative, to the memory reserved for responses. The caller must
// hold mu.
func (ss *session) reserve(bytes int) {
	ss.responseBytes += bytes
	ss.server.limit.addBytes(bytes)
}

// resumeDeferred restarts deferred gets in order, for as long as their responses fit. The caller
// must hold mu.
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

// dropDeferred ends a deferred get whose session has ended. The caller must hold mu.
func (ss *session) dropDeferred(t *task) {
	t.deadline.unref()
	ss.running--
	ss.release(reply{operations: 1, requestBytes: t.requestBytes})
}
