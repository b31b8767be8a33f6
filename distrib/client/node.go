package client

import (
	"bytes"
	"errors"
	"regexp"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/buffers"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
)

// node holds the client's connection, session and health state for one node of the cluster.
//
// A node becomes suspect if a request outlasts the node's hedge delay, or if the node sends nothing
// for unusually long while requests are pending. Under load, the second condition detects a failure
// within milliseconds. A successful response clears the suspicion once the node's penalty has
// passed. The penalty is 0 at first, and grows if the node soon becomes suspect again. The client
// sends probes to obtain that response, so that no caller has to wait for a suspect node.
type node struct {
	client        *Client
	addr          string
	preference    uint64                   // random; reachesMembers samples the nodes with the lowest
	inFlight      atomic.Int64             // requests that are queued or awaiting a response
	name          atomic.Pointer[string]   // name in the ring, or nil if unknown
	identity      atomic.Pointer[identity] // nil until the address has sent a ring
	identityStale atomic.Bool              // a call to a member has failed here since then
	hedge         hedgeDelay               // tracks response latencies
	silence       hedgeDelay               // tracks gaps between messages while requests are pending
	lastHeard     atomic.Int64             // Client.now of the last message received
	awaitedSince  atomic.Int64             // Client.now of the first request after that message, or 0
	state         atomic.Uint32
	suspect       atomic.Bool
	suspectUntil  atomic.Int64 // Client.now before which no response clears the suspicion
	penalty       atomic.Int64 // the least duration of the latest suspicion
	probeSentAt   atomic.Int64 // Client.now of the unanswered probe, or 0 if there is none
	lastProbe     atomic.Int64 // Client.now of the last probe

	mu      sync.Mutex // guards the fields below; acquired after session.mu
	conn    *grpc.ClientConn
	session *session // nil unless a session is open or opening
	lastErr error    // why the last session ended
	retryAt time.Duration
	backoff time.Duration
	closed  bool

	watchMu sync.Mutex   // guards watches and its waiters
	watches *watchStream // the latest one, which may have ended, or nil
}

// Values of node.state.
const (
	stateNew uint32 = iota // no session has opened or failed yet; requests wait for the first one
	stateUp
	stateDown // the last session ended; requests do not wait for the next one
)

const (
	minBackoff, maxBackoff = 50 * time.Millisecond, time.Second

	connectTimeout = 2 * time.Second
	// maxSilence is how long a suspect node may stay silent before the client reconnects. After a
	// network partition heals, TCP's exponential backoff can stall the old connection for as long
	// as the partition lasted. A new connection works immediately.
	maxSilence = 4 * time.Second

	probeInterval = 100 * time.Millisecond
	// The penalty doubles, from minPenalty to maxPenalty, if a node becomes suspect within
	// penaltyWindow of the end of its last one.
	minPenalty, maxPenalty, penaltyWindow = 500 * time.Millisecond, 10 * time.Second, 500 * time.Millisecond
)

var errConnecting = errors.New("not connected yet")

// String returns the node's name, or its address if the name is unknown.
func (n *node) String() string {
	if name := n.name.Load(); name != nil {
		return *name
	}
	return n.addr
}

// SimplifyRPCError strips gRPC's decoration, such as "rpc error: code = ... desc =", from err, so
// that it can be shown to a user. The result no longer carries the status code. An error that is
// not a gRPC status is returned unchanged. Use it for errors from an api.ClusterClient.
func SimplifyRPCError(err error) error {
	s, ok := status.FromError(err)
	if !ok || err == nil {
		return err
	}
	return errors.New(rpcDecoration.ReplaceAllString(s.Message(), "$1"))
}

// rpcDecoration matches the text that gRPC puts around a cause. It can be anywhere in a message,
// because a node may quote the errors of its calls to other nodes.
var rpcDecoration = regexp.MustCompile(`rpc error: code = \w+ desc = |` +
	`(?:(?:last connection|latest balancer) error: )*connection error: desc = "transport: Error while dialing: ((?:[^"\\]|\\.)*)"`)

// connection returns the node's connection, and creates it if necessary. Another goroutine may
// close the connection at any time.
func (n *node) connection() (*grpc.ClientConn, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	return n.dial(false)
}

// startConnecting connects to an unreached node in the background.
func (n *node) startConnecting() {
	if !n.isUnreached() {
		return
	}
	if conn, err := n.connection(); err == nil {
		conn.Connect()
	}
}

// dial returns the node's connection, and creates it if necessary. If redial is set, it replaces an
// existing connection. n.mu must be held.
func (n *node) dial(redial bool) (*grpc.ClientConn, error) {
	if n.closed {
		return nil, errClosed
	}
	if n.conn != nil && !redial {
		return n.conn, nil
	}
	if n.conn != nil {
		_ = n.conn.Close() // fails the calls that are in flight on it
	}
	b := backoff.DefaultConfig
	b.BaseDelay = minBackoff
	b.MaxDelay = maxBackoff
	conn, err := dial.GRPC(n.addr, n.client.opts.Credentials,
		grpc.WithAuthority(n.authority()), grpc.WithPerRPCCredentials(clusterHeader{n.client}),
		buffers.DialOption(),
		grpc.WithContextDialer(n.client.hooks.Dial),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: b, MinConnectTimeout: connectTimeout}),
		grpc.WithStaticStreamWindowSize(1<<20), grpc.WithStaticConnWindowSize(4<<20),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(api.MaxResponseBytes)))
	if err != nil {
		return nil, err
	}
	n.conn = conn
	return conn, nil
}

// authority returns the host that the node's certificate must be valid for, or "" for the host of
// its address. A node that the client found in the ring may have moved since its certificate was
// issued, so any node certificate is accepted from it.
func (n *node) authority() string {
	o := &n.client.opts
	//nolint:staticcheck // gRPC still refuses an authority that differs from this field.
	if info := o.Credentials.Info(); info.SecurityProtocol == "tls" && info.ServerName == "" && !slices.Contains(o.Endpoints, n.addr) {
		return certs.NodeHost
	}
	return ""
}

// currentSession returns the node's session. If there is none, it starts opening one. During the
// backoff after a failure, it returns that failure instead.
func (n *node) currentSession() (*session, error) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.session != nil {
		return n.session, nil
	}
	if !n.closed && n.lastErr != nil && n.client.now() < n.retryAt {
		return nil, n.lastErr
	}
	conn, err := n.dial(n.lastErr != nil)
	if err != nil {
		return nil, err
	}
	s := newSession(n)
	n.session = s
	n.client.spawn(func() { s.run(conn) })
	return s, nil
}

// submit queues t on the node's session. After an error, the node is certain not to receive t. If
// wait is set, t may wait in the queue for a connection or for a free slot.
func (n *node) submit(t *attempt, wait bool) error {
	s, err := n.currentSession()
	if err != nil {
		return err
	}
	t.node = n
	t.sentAt = n.client.now()
	n.markAwaited(t.sentAt)
	return s.submit(t, wait || n.state.Load() == stateNew)
}

// onSessionOpened is called when the stream of the node's session is open.
func (n *node) onSessionOpened() {
	n.state.Store(stateUp)
	n.markHeard()
}

// onSessionEnded is called when the session s has ended. responded reports whether s delivered any
// response, which resets the backoff.
func (n *node) onSessionEnded(s *session, err error, responded bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.session != s {
		return
	}
	n.session, n.lastErr = nil, err
	n.state.Store(stateDown)
	n.probeSentAt.Store(0)
	if responded {
		n.backoff = 0
	} else {
		n.backoff = min(max(2*n.backoff, minBackoff), maxBackoff)
	}
	n.retryAt = n.client.now() + n.backoff
	n.client.refreshSoon()
}

// close closes the node's session and connection permanently.
func (n *node) close() {
	n.mu.Lock()
	n.closed = true
	s, conn := n.session, n.conn
	n.conn = nil
	n.mu.Unlock()
	if s != nil {
		s.end(errClosed)
	}
	if conn != nil {
		_ = conn.Close() // the session has already failed its requests
	}
	n.clearSuspect()
}

func (n *node) markHeard() {
	n.lastHeard.Store(int64(n.client.now()))
	n.awaitedSince.Store(0)
}

// markAwaited records that the client has expected a message since the given value of Client.now.
func (n *node) markAwaited(since time.Duration) {
	n.awaitedSince.CompareAndSwap(0, int64(max(since, 1)))
}

// isUnresponsive reports whether the client has awaited a message for maxSilence. The time in which
// the client was idle does not count.
func (n *node) isUnresponsive(now time.Duration) bool {
	since := time.Duration(n.awaitedSince.Load())
	return since != 0 && now-since >= maxSilence && n.silentSince(now-maxSilence)
}

// silentSince reports whether no message has arrived since the given value of Client.now.
func (n *node) silentSince(since time.Duration) bool { return n.lastHeard.Load() < int64(since) }

func (n *node) markSuspect() {
	if !n.suspect.CompareAndSwap(false, true) {
		return
	}
	n.client.suspects.Add(1)
	now, penalty := n.client.now(), time.Duration(0)
	if last := time.Duration(n.suspectUntil.Load()); last != 0 && now-last < penaltyWindow && !n.client.mostNodesSuspect() {
		penalty = min(max(2*time.Duration(n.penalty.Load()), minPenalty), maxPenalty)
	}
	n.penalty.Store(int64(penalty))
	n.suspectUntil.Store(int64(now + penalty))
}

// onSuccess is called for each successful response.
func (n *node) onSuccess() {
	if n.suspect.Load() && n.client.now() >= time.Duration(n.suspectUntil.Load()) {
		n.clearSuspect()
	}
}

func (n *node) clearSuspect() {
	if n.suspect.CompareAndSwap(true, false) {
		n.client.suspects.Add(-1)
	}
}

// rankAndProbe is like rank, but also probes a suspect node with key, and reconnects to a node
// that is down or unreached.
func (n *node) rankAndProbe(key []byte) int {
	rank := n.rank()
	switch rank {
	case rankDown, rankUnreached:
		_, _ = n.currentSession() // the new session marks the node as up once it is open
	case rankSuspect:
		n.probe(key)
	}
	return rank
}

// probe sends the node a get of key, only to test whether it responds. It does nothing if another
// probe was sent less than probeInterval ago, or has been pending for less than maxSilence.
func (n *node) probe(key []byte) {
	now := n.client.now()
	last, open := time.Duration(n.lastProbe.Load()), time.Duration(n.probeSentAt.Load())
	if now-last < probeInterval || (open != 0 && now-open < maxSilence) || !n.lastProbe.CompareAndSwap(int64(last), int64(now)) {
		return
	}
	if n.isUnresponsive(now) {
		n.mu.Lock()
		s := n.session
		n.mu.Unlock()
		if s != nil { // opening the next session counts as hearing from the node
			s.end(errors.New("no response for " + maxSilence.String()))
		}
	}
	get := &api.GetRequest{Key: bytes.Clone(key), AcceptCollections: true}
	t := &attempt{request: &api.SessionRequest{TimeoutMs: 1000, AcceptChunks: true, Op: &api.SessionRequest_Get{Get: get}}}
	if n.submit(t, true) == nil {
		n.probeSentAt.Store(int64(t.sentAt))
	}
}

// onProbeResponse handles the response to a probe. It runs with session.mu held and must not block.
func (n *node) onProbeResponse(t *attempt, response *api.SessionResponse) {
	n.probeSentAt.Store(0)
	n.hedge.record(n.client.now() - t.sentAt)
	if f := response.GetFailure(); f.GetReason() == api.ReasonUnavailable || f.GetReason() == api.ReasonTimeout || f.GetReason() == api.ReasonClockSkew {
		return
	}
	n.onSuccess()
}

// clusterClient returns a Cluster service client on the node's connection.
func (n *node) clusterClient() (api.ClusterClient, error) {
	conn, err := n.connection()
	if err != nil {
		return nil, err
	}
	return api.NewClusterClient(conn), nil
}
