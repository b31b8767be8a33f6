package client

import (
	"bytes"
	"cmp"
	"context"
	"crypto/md5"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// fakeCluster is a set of gRPC servers that share one in-memory map. Each node follows a script
// that can inject failures.
type fakeCluster struct {
	t     testing.TB
	nodes []*fakeNode
	// ignoreGets leaves gets, such as progress probes, unanswered and unrecorded.
	ignoreGets atomic.Bool
	// scriptReserves makes reservations follow the script. Otherwise they succeed at once, and are
	// not among a node's requests.
	scriptReserves atomic.Bool
	dialDelay      atomic.Int64 // how long a new connection takes, in nanoseconds
	tcp            bool         // only benchmarks use real sockets
	listeners      sync.Map     // of *bufconn.Listener, by address

	mu      sync.Mutex // guards the fields below
	ring    *api.RingResponse
	store   map[string]core.Record
	count   map[string]uint64 // the last dot counter of each key
	retried []bool            // the retried flag of each write request, in order
	tickets map[string]distrib.Sibling
	steps   []string // "reserve" or the ticket, for each request of an eventual write, in order
}

// fakeNode is one node of a fakeCluster.
type fakeNode struct {
	api.UnimplementedKVServer
	api.UnimplementedClusterServer
	cluster     *fakeCluster
	name        string
	addr        string
	server      *grpc.Server
	stub        bool         // answer every request with stubResponse, for benchmarks
	waits       atomic.Int32 // open watch streams
	refuseWaits atomic.Bool

	mu     sync.Mutex // guards the fields below
	script []string   // see setScript
	seen   []string   // the requests received, as "OP KEY"
	ops    [][]byte   // the identities of puts and swaps: tickets or operation IDs
	ends   map[chan struct{}]bool
}

// runSimulated runs a subtest in virtual time.
func runSimulated(t *testing.T, name string, test func(t *testing.T)) {
	t.Run(name, func(t *testing.T) { synctest.Test(t, test) })
}

// newFakeCluster starts the given number of nodes, named n1, n2 and so on.
func newFakeCluster(t testing.TB, nodes int) *fakeCluster {
	f := &fakeCluster{
		t:       t,
		store:   map[string]core.Record{},
		count:   map[string]uint64{},
		tickets: map[string]distrib.Sibling{},
		ring:    &api.RingResponse{ClusterId: "fake", Epoch: 1, Replicas: 3, Vnodes: 160},
	}
	_, f.tcp = t.(*testing.B)
	for i := range nodes {
		f.add(fmt.Sprintf("n%d", i+1))
	}
	t.Cleanup(func() {
		for _, n := range f.nodes {
			n.kill()
		}
	})
	return f
}

func (f *fakeCluster) add(name string) *fakeNode {
	n := &fakeNode{cluster: f, name: name, script: []string{"ok"}, ends: map[chan struct{}]bool{}}
	f.nodes = append(f.nodes, n)
	n.start()
	f.mu.Lock()
	defer f.mu.Unlock()
	f.ring.Members = append(f.ring.Members, &api.Member{Id: uint64(len(f.nodes)), Name: name, Addr: n.addr})
	return n
}

func (f *fakeCluster) listen(name string) (l net.Listener, addr string) {
	if f.tcp {
		l, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(f.t, err)
		return l, l.Addr().String()
	}
	l, addr = bufconn.Listen(1<<20), name+":7000"
	f.listeners.Store(addr, l)
	return l, addr
}

func (f *fakeCluster) dial(ctx context.Context, addr string) (net.Conn, error) {
	select {
	case <-time.After(time.Duration(f.dialDelay.Load())):
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	l, ok := f.listeners.Load(addr)
	if !ok {
		return nil, syscall.ECONNREFUSED
	}
	return l.(*bufconn.Listener).DialContext(ctx)
}

func (n *fakeNode) start() {
	listener, addr := n.cluster.listen(n.name)
	n.addr = addr
	n.server = grpc.NewServer(grpc.MaxRecvMsgSize(64 << 20))
	api.RegisterKVServer(n.server, n)
	api.RegisterClusterServer(n.server, n)
	server := n.server // a restart may replace the field before the goroutine runs
	go func() { _ = server.Serve(listener) }()
}

// kill stops the node and drops its connections.
func (n *fakeNode) kill() { n.server.Stop() }

// setScript sets how the node responds to its next requests, one word per request. The last word
// repeats. See respond for the words. A duration such as "600ms" or "600ms|mismatch" delays the
// response.
func (n *fakeNode) setScript(words ...string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.script = words
}

// requests returns the requests received so far.
func (n *fakeNode) requests() []string {
	n.mu.Lock()
	defer n.mu.Unlock()
	return slices.Clone(n.seen)
}

func (n *fakeNode) breakStreams() {
	n.mu.Lock()
	defer n.mu.Unlock()
	for end := range n.ends {
		delete(n.ends, end)
		close(end)
	}
}

// withDialer returns the context for opening a client of the cluster.
func (f *fakeCluster) withDialer(ctx context.Context) context.Context {
	if f.tcp {
		return ctx
	}
	return testhooks.With(ctx, testhooks.Hooks{Dial: f.dial})
}

// open returns a client of the cluster.
func (f *fakeCluster) open(t testing.TB, o Options) *Client {
	for _, n := range f.nodes {
		o.Endpoints = append(o.Endpoints, n.addr)
	}
	c, err := Open(f.withDialer(context.Background()), o)
	require.NoError(t, err)
	t.Cleanup(c.Close)
	return c
}

// order returns the nodes in the order in which an idle client tries them for key.
func (f *fakeCluster) order(c *Client, key []byte) (nodes []*fakeNode) {
	var all [maxCandidates]*node
	v := c.view.Load()
	for _, n := range all[:v.preferenceList(ring.TokenOf(key), &all)] {
		nodes = append(nodes, f.nodeNamed(n.String()))
	}
	return nodes
}

func (f *fakeCluster) nodeNamed(name string) *fakeNode {
	i := slices.IndexFunc(f.nodes, func(n *fakeNode) bool { return n.name == name })
	return f.nodes[i]
}

// Ring implements api.ClusterServer.
func (n *fakeNode) Ring(_ context.Context, r *api.RingRequest) (*api.RingResponse, error) {
	n.cluster.mu.Lock()
	defer n.cluster.mu.Unlock()
	m := proto.Clone(n.cluster.ring).(*api.RingResponse)
	m.Node = n.name
	if r.GetKnownEpoch() == m.GetEpoch() {
		m.Members = nil
	}
	return m, nil
}

// Session implements api.KVServer.
func (n *fakeNode) Session(stream grpc.BidiStreamingServer[api.SessionRequest, api.SessionResponse]) error {
	end := make(chan struct{})
	n.mu.Lock()
	n.ends[end] = true
	n.mu.Unlock()
	var sending sync.Mutex
	var running sync.WaitGroup
	defer running.Wait()
	requests := make(chan *api.SessionRequest)
	broken := make(chan error, 1)
	go func() {
		for {
			r, err := stream.Recv()
			if err != nil {
				broken <- err
				return
			}
			select {
			case requests <- r:
			case <-end:
			case <-stream.Context().Done():
			}
		}
	}()
	for {
		select {
		case r := <-requests:
			all := r.GetBatch().GetRequests()
			if r.GetBatch() == nil {
				all = []*api.SessionRequest{r}
			}
			var batch []*api.SessionResponse
			for _, r := range all {
				word := n.next(r)
				before, word, _ := strings.Cut(word, "|")
				delay, err := time.ParseDuration(before)
				if err != nil {
					word = before
				} else {
					running.Go(func() {
						select {
						case <-time.After(delay):
						case <-stream.Context().Done():
							return
						}
						m := n.respond(r, cmp.Or(word, "ok"))
						sending.Lock()
						defer sending.Unlock()
						_ = stream.Send(m) // the client may have disconnected
					})
					continue
				}
				switch m := n.respond(r, word); {
				case word == "break":
					return status.Error(codes.Unavailable, "broken")
				case word == "chunks", word == "bad chunk":
					list := chunksOf(n.cluster.t, m, 20)
					if word == "bad chunk" {
						list[len(list)-1].GetChunk().Remaining++
					}
					batch = append(batch, list...)
				case m != nil:
					batch = append(batch, m)
				}
			}
			if len(batch) == 0 {
				continue
			}
			m := batch[0]
			if len(batch) > 1 {
				m = &api.SessionResponse{Result: &api.SessionResponse_Batch{Batch: &api.SessionResponses{Responses: batch}}}
			}
			sending.Lock()
			err := stream.Send(m)
			sending.Unlock()
			if err != nil {
				return err
			}
		case err := <-broken:
			return err
		case <-end:
			return status.Error(codes.Unavailable, "broken")
		case <-stream.Context().Done():
			return stream.Context().Err()
		}
	}
}

var stubResponse = &api.SessionResponse_Put{Put: &api.PutResponse{Context: make([]byte, 50), Siblings: 1,
	Acknowledged: []*api.Ack{{Node: "n1"}, {Node: "n2"}}}}

var stubTicket = &api.SessionResponse_Reserve{Reserve: &api.ReserveResponse{Ticket: make([]byte, 60)}}

// next records a request and returns the script word for it.
func (n *fakeNode) next(r *api.SessionRequest) string {
	if n.stub {
		return "ok"
	}
	if r.GetGet() != nil && n.cluster.ignoreGets.Load() {
		return "hang"
	}
	n.cluster.mu.Lock()
	if r.GetPut() != nil || r.GetDelete() != nil || r.GetCompareAndSwap() != nil {
		n.cluster.retried = append(n.cluster.retried, r.GetPut().GetRetried() || r.GetDelete().GetRetried() || r.GetCompareAndSwap().GetRetried())
	}
	if ticket := slices.Concat(r.GetPut().GetTicket(), r.GetDelete().GetTicket()); len(ticket) > 0 || r.GetReserve() != nil {
		n.cluster.steps = append(n.cluster.steps, cmp.Or(string(ticket), "reserve"))
	}
	n.cluster.mu.Unlock()
	if r.GetReserve() != nil && !n.cluster.scriptReserves.Load() {
		return "ok"
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	switch {
	case r.GetGet() != nil:
		n.seen = append(n.seen, "get "+string(r.GetGet().GetKey()))
	case r.GetPut() != nil:
		n.seen = append(n.seen, "put "+string(r.GetPut().GetKey()))
		n.ops = append(n.ops, slices.Concat(r.GetPut().GetTicket(), r.GetPut().GetOpId()))
	case r.GetDelete() != nil:
		n.seen = append(n.seen, "delete "+string(r.GetDelete().GetKey()))
	case r.GetOpStatus() != nil:
		n.seen = append(n.seen, "status "+string(r.GetOpStatus().GetKey()))
	case r.GetCompareAndSwap() != nil:
		n.seen = append(n.seen, "swap "+string(r.GetCompareAndSwap().GetKey()))
		n.ops = append(n.ops, r.GetCompareAndSwap().GetOpId())
	}
	word := n.script[0]
	if len(n.script) > 1 {
		n.script = n.script[1:]
	}
	return word
}

// respond returns the response that a script word calls for, or nil if the node sends none.
func (n *fakeNode) respond(r *api.SessionRequest, word string) *api.SessionResponse {
	if n.stub && r.GetReserve() != nil {
		return &api.SessionResponse{Id: r.GetId(), Result: stubTicket}
	}
	if n.stub {
		return &api.SessionResponse{Id: r.GetId(), Result: stubResponse}
	}
	word, arg, _ := strings.Cut(word, ":")
	fail := func(code codes.Code, outcome api.Failure_Outcome, reason string) *api.SessionResponse {
		f := &api.Failure{Code: uint32(code), Message: fmt.Sprintf("put: %s: %s", outcome, strings.ToLower(reason)), Outcome: outcome, Reason: reason,
			Replicas: []*api.ReplicaState{{Node: n.name, State: "down", Cause: "fake"}}, Suggestion: "after " + word}
		if arg != "" {
			d, err := time.ParseDuration(arg)
			require.NoError(n.cluster.t, err)
			f.RetryAfterMs = uint32(d.Milliseconds())
		}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Failure{Failure: f}}
	}
	switch word {
	case "ok", "chunks", "bad chunk":
		return n.cluster.apply(n, r)
	case "hang", "break":
		return nil
	case "failed":
		return fail(codes.Unavailable, api.Failure_FAILED, api.ReasonUnavailable)
	case "unknown":
		return fail(codes.Unavailable, api.Failure_UNKNOWN, api.ReasonTimeout)
	case "overloaded":
		return fail(codes.ResourceExhausted, api.Failure_FAILED, api.ReasonOverloaded)
	case "hot":
		hot := fail(codes.ResourceExhausted, api.Failure_FAILED, api.ReasonOverloaded)
		hot.GetFailure().HotKey = true
		return hot
	case "siblings":
		return fail(codes.FailedPrecondition, api.Failure_FAILED, api.ReasonTooManySiblings)
	case "invalid":
		return fail(codes.InvalidArgument, api.Failure_FAILED, api.ReasonInvalidArgument)
	case "unimplemented":
		return fail(codes.Unimplemented, api.Failure_FAILED, api.ReasonUnimplemented)
	case "mismatch":
		return fail(codes.Aborted, api.Failure_FAILED, api.ReasonMismatch)
	case "aborted":
		return fail(codes.Aborted, api.Failure_FAILED, api.ReasonAborted)
	case "expired":
		return fail(codes.Unavailable, api.Failure_UNKNOWN, api.ReasonHistoryExpired)
	case "old-ticket":
		return fail(codes.FailedPrecondition, api.Failure_FAILED, api.ReasonTicketExpired)
	case "swapped", "unswapped":
		m := &api.CompareAndSwapResponse{Swapped: word == "swapped", Current: &api.GetResponse{Answered: []*api.Ack{{Node: n.name}}}}
		if word == "unswapped" {
			m.Mismatch = api.CompareAndSwapResponse_MISMATCH
		} else {
			m.Current.Siblings = []*api.Sibling{{OpId: r.GetCompareAndSwap().GetOpId()}}
		}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_CompareAndSwap{CompareAndSwap: m}}
	case "applied", "unapplied", "short", "no-quorum", "old-node":
		return fakeTxnResponse(r, word)
	case "contended":
		// Another client's write is in flight. A swap always loses to it.
		current := &api.GetResponse{Context: []byte("c"), Siblings: []*api.Sibling{{Value: []byte("committed")}}}
		if r.GetGet().GetUncommitted() || r.GetCompareAndSwap().GetUncommitted() {
			current = &api.GetResponse{Uncommitted: true, Siblings: []*api.Sibling{{Value: []byte("uncommitted"), OpId: []byte{1}}}}
		}
		if r.GetGet() != nil {
			return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_Get{Get: current}}
		}
		m := &api.CompareAndSwapResponse{Mismatch: api.CompareAndSwapResponse_MISMATCH, Current: current}
		return &api.SessionResponse{Id: r.GetId(), Result: &api.SessionResponse_CompareAndSwap{CompareAndSwap: m}}
	case "empty":
		return &api.SessionResponse{Id: r.GetId()}
	}
	panic("unknown script word: " + word)
}

// apply executes a request against the shared map.
func (f *fakeCluster) apply(n *fakeNode, r *api.SessionRequest) *api.SessionResponse {
	m := &api.SessionResponse{Id: r.GetId()}
	switch op := r.GetOp().(type) {
	case *api.SessionRequest_Get:
		m.Result = &api.SessionResponse_Get{Get: f.get(op.Get.GetKey(), n.name)}
	case *api.SessionRequest_Reserve:
		q := op.Reserve
		v := distrib.Value{Deleted: q.GetDelete()}
		if ttl := q.GetTtlMs(); ttl > 0 {
			v.Expires = time.Now().UnixMilli() + int64(ttl)
		}
		m.Result = &api.SessionResponse_Reserve{Reserve: &api.ReserveResponse{Ticket: f.reserve(q.GetKey(), q.GetContext(), v)}}
	case *api.SessionRequest_Put:
		m.Result = &api.SessionResponse_Put{Put: f.write(n.name, op.Put, distrib.Value{Data: op.Put.GetValue()})}
	case *api.SessionRequest_Delete:
		m.Result = &api.SessionResponse_Put{Put: f.write(n.name, op.Delete, distrib.Value{Deleted: true})}
	case *api.SessionRequest_OpStatus:
		opStatus := api.OpStatusResponse_ABORTED
		f.mu.Lock()
		for _, s := range f.store[string(op.OpStatus.GetKey())] {
			if bytes.Equal(s.Op[:], op.OpStatus.GetOpId()) {
				opStatus = api.OpStatusResponse_COMMITTED
			}
		}
		f.mu.Unlock()
		m.Result = &api.SessionResponse_OpStatus{OpStatus: &api.OpStatusResponse{Status: opStatus}}
	}
	return m
}

// newVersion returns a version of key with the next dot. Unlike on a real node, it replaces nothing
// if token is empty. The caller must hold f.mu.
func (f *fakeCluster) newVersion(key, token []byte, v distrib.Value) distrib.Sibling {
	past, err := core.DecodeContext(key, token)
	require.NoError(f.t, err)
	f.count[string(key)]++
	counter := f.count[string(key)]
	v.Time = distrib.Timestamp(counter << 16)
	return distrib.Sibling{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 7}, Counter: counter}, Past: past, Value: v}
}

func (f *fakeCluster) reserve(key, token []byte, v distrib.Value) (ticket []byte) {
	f.mu.Lock()
	defer f.mu.Unlock()
	s := f.newVersion(key, token, v)
	ticket = fmt.Appendf(nil, "%s@%d", key, s.Dot.Counter)
	f.tickets[string(ticket)] = s
	return ticket
}

// writeRequest is a put or a delete request.
type writeRequest interface {
	GetKey() []byte
	GetContext() []byte
	GetTicket() []byte
	GetOpId() []byte
}

// write stores v under the identity in q, or as a new version if q has none.
func (f *fakeCluster) write(node string, q writeRequest, v distrib.Value) *api.PutResponse {
	f.mu.Lock()
	defer f.mu.Unlock()
	key, record := q.GetKey(), f.store[string(q.GetKey())]
	s, reserved := f.tickets[string(q.GetTicket())]
	switch applied := slices.IndexFunc(record, func(s distrib.Sibling) bool { return bytes.Equal(s.Op[:], q.GetOpId()) }); {
	case reserved:
		s.Value.Data = v.Data
	case applied >= 0:
		s = record[applied]
	default:
		s = f.newVersion(key, q.GetContext(), v)
		copy(s.Op[:], q.GetOpId())
	}
	record = vclock.Merge(record, core.Record{s})
	f.store[string(key)] = record
	_, live := core.AsOf(record, time.Now().UnixMilli())
	return &api.PutResponse{
		Context: core.AppendContext(nil, key, s.Context()), Siblings: uint32(live), Acknowledged: []*api.Ack{{Node: node}}, OpId: q.GetOpId(),
	}
}

func (f *fakeCluster) get(key []byte, node string) *api.GetResponse {
	f.mu.Lock()
	defer f.mu.Unlock()
	record := f.store[string(key)]
	return &api.GetResponse{
		Siblings: siblingMessages(record),
		Context:  core.AppendContext(nil, key, vclock.Context(record)),
		Answered: []*api.Ack{{Node: node}},
	}
}

func siblingMessages(r core.Record) (ms []*api.Sibling) {
	for _, s := range r {
		m := &api.Sibling{Value: s.Value.Data, Deleted: s.Value.Deleted, ExpiresMs: s.Value.Expires, Time: uint64(s.Value.Time), OpId: s.Op[:],
			Dot: &api.Dot{Node: s.Dot.Node, ActorEpoch: s.Dot.ActorEpoch, Counter: s.Dot.Counter}}
		for a, span := range s.Past.All() {
			entry := &api.ClockEntry{Node: a.Node, ActorEpoch: a.ActorEpoch, Last: span.Last}
			for _, r := range span.Beyond {
				entry.Beyond = append(entry.Beyond, &api.CounterRange{First: r.First, Last: r.Last})
			}
			m.Past = append(m.Past, entry)
		}
		ms = append(ms, m)
	}
	return ms
}

func (n *fakeNode) scan(r *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	n.cluster.mu.Lock()
	keys := make([]string, 0, len(n.cluster.store))
	for key := range n.cluster.store {
		keys = append(keys, key)
	}
	n.cluster.mu.Unlock()
	position := func(k string) string {
		sum := md5.Sum([]byte(k))
		return string(sum[:8]) + k
	}
	slices.SortFunc(keys, func(a, b string) int { return strings.Compare(position(a), position(b)) })
	sent := uint32(0)
	for _, key := range keys {
		token := ring.TokenOf([]byte(key)).Hi
		if token < r.GetFirst() || (r.GetLast() > 0 && token > r.GetLast()) ||
			(len(r.GetAfter()) > 0 && position(key) <= position(string(r.GetAfter()))) || (r.GetLimit() > 0 && sent == r.GetLimit()) {
			continue
		}
		if word := n.next(&api.SessionRequest{}); word == "break" {
			return status.Error(codes.Unavailable, "broken")
		} else if word == "invalid" {
			return status.Error(codes.InvalidArgument, "first: rejected by the script")
		} else if word == "hang" {
			<-stream.Context().Done()
			return nil
		}
		sent++
		m := n.cluster.get([]byte(key), n.name)
		entry := &api.ScanEntry{Key: []byte(key), Token: token}
		if !r.GetKeysOnly() {
			entry.Siblings = m.GetSiblings()
			entry.Context = m.GetContext()
		}
		if err := stream.Send(&api.ScanResponse{Entries: []*api.ScanEntry{entry}}); err != nil {
			return err
		}
	}
	return nil
}

// Scan implements api.KVServer.
func (n *fakeNode) Scan(r *api.ScanRequest, stream grpc.ServerStreamingServer[api.ScanResponse]) error {
	return n.scan(r, stream)
}
