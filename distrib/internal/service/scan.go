package service

import (
	"cmp"
	"errors"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// A scan response is sent once it has pageKeys keys, or pageBytes of keys and values.
const pageKeys, pageBytes = 256, 1 << 20

// errLimitReached stops a scan that has found the requested number of keys.
var errLimitReached = errors.New("scan found the requested number of keys")

// Scan implements api.KVServer. The default timeout does not apply, so a scan continues for as long
// as the client reads pages.
func (s *Server) Scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	since := time.Now()
	f := s.scan(q, stream)
	s.recordMetrics(q, f, since)
	if f != nil {
		return statusOf(f)
	}
	return nil
}

func (s *Server) scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) *api.Failure {
	if err := s.limit.acquire(operationOverhead + pageBytes); err != nil {
		return s.rejection(err)
	}
	defer s.limit.release(1, operationOverhead+pageBytes)
	a := opInfo{op: "scan", began: s.opts.Now()}
	ns, keyErr := s.namespace(q.GetNamespace())
	o, err := scanOptions(q, ns, a.began)
	if err = cmp.Or(keyErr, err); err == nil {
		p := scanPage{send: stream.Send, request: q, namespace: ns, now: o.Now}
		if err = s.opts.Quorum.Scan(stream.Context(), o, p.add); err == nil || errors.Is(err, errLimitReached) {
			err = p.flush()
		}
	}
	if err != nil {
		return s.failure(stream.Context(), a, err)
	}
	return nil
}

// scanPage collects the entries of the next scan response.
type scanPage struct {
	send      func(*api.ScanResponse) error
	request   *api.ScanRequest
	namespace *core.Namespace
	now       int64
	entries   []*api.ScanEntry
	skipped   int // keys in this page that belong to other namespaces
	bytes     int
	keys      uint32 // keys returned so far, over all pages
}

func (p *scanPage) add(stored []byte, r core.Record) error {
	key, ok := p.namespace.Cut(stored)
	if !ok {
		return p.skip(r)
	}
	e := &api.ScanEntry{Key: key, Token: ring.TokenOf(stored).Hi}
	p.bytes += len(key)
	if !p.request.GetKeysOnly() {
		e.Siblings, e.Context = siblingsProto(r, p.now), core.AppendContext(nil, stored, vclock.Context(r))
		for _, s := range e.Siblings {
			p.bytes += len(s.Value)
		}
	}
	p.entries = append(p.entries, e)
	p.keys++
	if p.keys == p.request.GetLimit() {
		return errLimitReached
	}
	return p.flushIfFull()
}

// skip omits a key of another namespace. The key still counts toward the page size, because the
// client would time out if it received no page for a long time.
func (p *scanPage) skip(r core.Record) error {
	p.skipped++
	for i := range r {
		p.bytes += len(r[i].Value.Data)
	}
	return p.flushIfFull()
}

func (p *scanPage) flushIfFull() error {
	if len(p.entries)+p.skipped < pageKeys && p.bytes < pageBytes {
		return nil
	}
	return p.flush()
}

func (p *scanPage) flush() error {
	if len(p.entries)+p.skipped == 0 {
		return nil
	}
	err := p.send(&api.ScanResponse{Entries: p.entries})
	p.entries, p.skipped, p.bytes = nil, 0, 0
	return err
}
