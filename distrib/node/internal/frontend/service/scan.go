package service

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

const (
	// A scan response holds at most pageKeys entries and pageBytes of encoded entries, which is
	// well below gRPC's default message limit. A larger entry is sent alone.
	pageKeys, pageBytes = 256, 1 << 20
	// pageInterval is the time after which a response is sent even if it is not full, or empty. A
	// client would otherwise time out while the replicas skip keys.
	pageInterval = 100 * time.Millisecond
	// scanTurn is the time for which a scan keeps its memory although other requests are waiting.
	// A scan reads a page for each ring segment and two for each large record, so it would starve
	// if it queued for every page.
	scanTurn = time.Second
	// hiddenTokenBits are the bits of a skipped key's token that a response omits. The key may
	// belong to another tenant, and its whole token would let the client confirm a guess of it.
	hiddenTokenBits = 1<<44 - 1
)

// errLimitReached stops a scan that has found the requested number of keys.
var errLimitReached = errors.New("scan found the requested number of keys")

// ErrStopScan ends a scan without a failure, if the function of a ScanStream returns it.
var ErrStopScan = errors.New("the caller has stopped the scan")

// Scan implements api.KVServer. The default timeout does not apply, so a scan continues for as long
// as the client reads pages.
func (s *Server) Scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	since := time.Now()
	f := s.scan(q, stream, nil)
	s.recordMetrics(q, f, since)
	if f != nil {
		return statusOf(f)
	}
	return nil
}

// ScanStream returns a stream for calling Scan in process. It passes each response to send.
func ScanStream(ctx context.Context, send func(*api.ScanResponse) error) grpc.ServerStreamingServer[api.ScanResponse] {
	return localScan{ctx: ctx, send: send}
}

// localScan implements the methods of a stream that Scan uses.
type localScan struct {
	grpc.ServerStream
	ctx  context.Context
	send func(*api.ScanResponse) error
}

func (s localScan) Context() context.Context       { return s.ctx }
func (s localScan) Send(r *api.ScanResponse) error { return s.send(r) }

// scan runs q. visit, if not nil, receives the siblings of each key, even with q.KeysOnly. They may
// then lack their values.
func (s *Server) scan(q *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse], visit func(key []byte, siblings []*api.Sibling)) *api.Failure {
	admitted, f := s.admit(stream.Context(), q, limits{node: s.limit})
	if f != nil {
		return f
	}
	defer admitted.release()
	a := opInfo{op: "scan", began: s.opts.Now()}
	ns, keyErr := s.namespace(stream.Context(), q.GetNamespace(), false)
	now, clockErr := s.opts.Time.Now()
	o, err := scanOptions(q, ns, now.Earliest)
	if !now.Checked && o.R != 1 {
		clockErr = clockoffset.ErrUnchecked
	}
	if err = cmp.Or(keyErr, err, clockErr); err == nil {
		p := scanPage{send: stream.Send, request: q, namespace: ns, now: o.Now, clock: s.opts.Now, sentAt: s.opts.Now()}
		p.visit = visit
		p.cutoff = cutoffOf(stream.Context())
		p.clusterTime = s.opts.Time.Wall
		if q.GetRepair() {
			o.Repair = p.omitsVersions
		}
		memory := s.opts.Memory.Reservation()
		defer memory.Release()
		o.Progress, o.MaxRecordBytes = p.flushIfDue, unreservedBytes
		var grantedAt time.Time
		o.Reserve = func(bytes int) error {
			bytes += min(bytes, pageBytes) // for the response
			switch _, waiters := s.opts.Memory.Usage(); {
			case waiters == 0 && bytes == memory.Bytes():
				return nil
			case waiters > 0 && bytes <= memory.Bytes() && s.opts.Now().Sub(grantedAt).Abs() < scanTurn:
				return nil
			}
			// Let the waiting requests go first, and hold nothing meanwhile.
			if len(p.entries) > 0 {
				if err := p.flush(); err != nil {
					return err
				}
			}
			memory.Release()
			err := waitForMemory(stream.Context(), &memory, bytes, 0)
			grantedAt = s.opts.Now()
			return err
		}
		if err = s.opts.Quorum.Scan(stream.Context(), o, p.add); errors.Is(err, errLimitReached) {
			err = nil
		}
		if err == nil && len(p.entries) > 0 {
			err = p.flush()
		}
		if o.Range != nil && p.keys > 0 {
			s.recordPartitionTraffic(hotkey.Read, o.Range.Start, p.sentBytes)
		}
	}
	if err != nil && !errors.Is(err, ErrStopScan) {
		return s.failure(stream.Context(), a, err)
	}
	return nil
}

// scanPage collects the entries of the next scan response.
type scanPage struct {
	send      func(*api.ScanResponse) error
	visit     func(key []byte, siblings []*api.Sibling) // may be nil
	request   *api.ScanRequest
	namespace *core.Namespace
	now       int64
	entries   []*api.ScanEntry
	clock     func() time.Time
	sentAt    time.Time // by clock
	position  uint64    // as in api.ScanResponse
	bytes     int
	sentBytes int    // of all earlier responses
	keys      uint32 // keys returned so far, over all pages

	cutoff      Cutoff // see WithCutoff
	clusterTime func() time.Time
}

// selectVersions returns the versions of r that the scan returns, and the type of the latest value.
// The result is empty if none of those versions is a visible value.
func (p *scanPage) selectVersions(r core.Record) (core.Record, api.ValueType) {
	if p.cutoff != 0 {
		r = p.cutoff.coveredVersions(r, p.clusterTime().UnixMilli())
	}
	visible := r
	if p.namespace.LastWriteWins() {
		visible = core.Latest(r)
	}
	current, live := core.AsOf(visible, p.now)
	if live == 0 {
		return nil, 0
	}
	return r, latestType(current)
}

// omitsVersions reports whether the scan leaves out a version of r. Such a version needs a repair,
// because it may hide a value that other quorums still read. A key that the scan returns in full
// needs no repair, because its context covers the older values. Skipping that repair also avoids
// writing a value to a full replica.
func (p *scanPage) omitsVersions(r core.Record) bool {
	selected, _ := p.selectVersions(r)
	return len(selected) < len(r)
}

func (p *scanPage) add(stored []byte, r core.Record) error {
	r, latest := p.selectVersions(r)
	if len(r) == 0 {
		return nil
	}
	token := ring.TokenOf(stored).Hi
	e := p.entry(stored, token, r, latest)
	size := e.SizeVT()
	if n := len(p.entries); n == pageKeys || (n > 0 && p.bytes+size > pageBytes) {
		if err := p.flush(); err != nil {
			return err
		}
	}
	p.entries = append(p.entries, e)
	p.bytes += size
	p.position = token
	p.keys++
	if p.keys == p.request.GetLimit() {
		return errLimitReached
	}
	return nil
}

// entry returns as much of a live key as the request asks for.
func (p *scanPage) entry(stored []byte, token uint64, r core.Record, latest api.ValueType) *api.ScanEntry {
	key, _ := p.namespace.Cut(stored)
	if p.visit != nil {
		p.visit(key, siblingsProto(p.namespace, r, p.now))
	}
	contents := func() (siblings []*api.Sibling, causalContext []byte) {
		return siblingsProto(p.namespace, r, p.now), core.AppendContext(nil, stored, vclock.Context(r))
	}
	if known := p.request.GetKnownTags(); len(known) > 0 {
		siblings, causalContext := contents()
		if i := slices.Index(known, api.ScanTag(key, siblings, causalContext)); i >= 0 {
			return &api.ScanEntry{Known: uint32(i + 1)}
		}
	}
	e := &api.ScanEntry{Key: key, Token: token, Type: latest}
	if !p.request.GetKeysOnly() {
		e.Siblings, e.Context = contents()
	}
	return e
}

func (p *scanPage) flushIfDue(position uint64) error {
	p.position = max(p.position, p.request.GetFirst(), position&^hiddenTokenBits)
	if p.clock().Sub(p.sentAt).Abs() < pageInterval {
		return nil
	}
	return p.flush()
}

func (p *scanPage) flush() error {
	err := p.send(&api.ScanResponse{Entries: p.entries, Position: p.position})
	p.sentBytes += p.bytes
	p.entries, p.bytes, p.sentAt = nil, 0, p.clock()
	return err
}
