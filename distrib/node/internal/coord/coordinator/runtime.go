// Package coordinator holds the state and types that a node's two coordinators share. Package
// quorum coordinates Dynamo-style operations, and package linear coordinates linearizable ones.
// Both run on one Runtime, so they share admission limits, latency estimates and probes:
//
//	rt := coordinator.NewRuntime(coordinator.Options{Self: 1, View: view, Transport: transport})
//	lin := linear.New(rt, linear.Options{Registers: transport, Incarnation: incarnation})
//	defer lin.Close()
//	q := quorum.New(rt, quorum.Options{Linear: lin})
//
// All methods are safe for concurrent use.
//
// # Errors
//
// An operation that was admitted but did not succeed returns an *Error. Its Outcome is Failed if
// the operation had no effect, and Unknown if it may have taken effect or may still do so. A write
// with an unknown outcome can be retried with the same ticket or operation ID, and is not applied
// twice. A canceled get that was in a batch returns an error that wraps only the cause.
//
// If too few nodes are marked up to form a quorum, the coordinator probes the nodes that are marked
// down and uses those that reply. If there are still too few, the operation fails without having
// sent anything but the probes.
package coordinator

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// Options configures a Runtime. Self, View and Transport are required.
type Options struct {
	// Self is the ID of the local node.
	Self uint64
	// View returns the current placement of keys. The caller must call release when it no longer
	// has requests in flight under that view.
	View func() (v *ring.View, release func())
	// Transport sends requests to replicas, including the local one.
	Transport core.AsyncTransport
	// CanServe returns an error if the node must reject new operations. If it is nil, the node
	// always serves.
	CanServe func() error
	// Detector is optional. Without it, every node is up.
	Detector FailureDetector
	// NodeName returns a node's name for error messages. The default has the form "node 7".
	NodeName func(node uint64) string
	// MarkDirty is called with a key whose replicas may have diverged, for example because a write
	// reached neither an owner nor a fallback for it. Anti-entropy must then repair the key.
	// MarkDirty is optional.
	MarkDirty func(key []byte)
	// Congested, if set, reports whether a large message is moving slowly to or from a node. An
	// operation then neither repeats its request to that node nor gives up on it, until the
	// transport fails the request.
	Congested func(node uint64) bool

	// ReplicaTimeout is the longest wait for one replica's reply. Writes get another quarter of it
	// for each whole MiB. A slow replica is replaced much sooner; see peerstats.SlowThreshold. The
	// default is 2 s.
	ReplicaTimeout time.Duration
	// BackgroundTimeout is the deadline of a request to a replica, which a slow link can postpone.
	// The request stays open after the operation has stopped waiting for it, because a late reply
	// still counts. The default is 10 s.
	BackgroundTimeout time.Duration
	// MaxOperations and MaxBytes limit the number of admitted operations and the total size of
	// their keys and values. The defaults are 4096 and 256 MiB.
	MaxOperations int
	MaxBytes      int64

	// Clock provides time and timers for all operations except scans, which use real time. The
	// default is the system's monotonic clock.
	Clock Clock
	// Go runs f concurrently with the caller, and must not call f synchronously. The default starts
	// a goroutine.
	Go func(f func())
	// Scheduler blocks the callers of Wait and runs the requests of scans. It is optional.
	Scheduler sched.Scheduler
}

// FailureDetector tracks which peers are up.
type FailureDetector interface {
	// Liveness returns the status of a peer. Suspect nodes are tried last, and nodes that are down
	// are skipped.
	Liveness(node uint64) core.Liveness
	// Observe receives the result of each request to a peer. err is nil if the peer replied, even
	// with a rejection. Otherwise it is core.ErrUnreachable or another reason for the missing
	// reply.
	Observe(node uint64, err error)
}

// Runtime is the state that one node's quorum and linearizable coordinators share. Its fields must
// not be modified once operations have started.
type Runtime struct {
	// Options has its defaults filled in.
	Options
	// Peers holds the latency estimates of all nodes.
	Peers peerstats.Table
	// Shedder admits the operations of clients, and those that peers forward.
	Shedder admission.Shedder
	// Work counts operations and their background work, for Wait.
	Work sched.WaitGroup

	admitted admission.Inflight
	probes   probeTable
	retries  *retry.Throttler // see TakeRetryToken
}

// NewRuntime returns a Runtime for the given options.
func NewRuntime(opts Options) *Runtime {
	if opts.CanServe == nil {
		opts.CanServe = func() error { return nil }
	}
	if opts.NodeName == nil {
		opts.NodeName = core.UnknownNodeName
	}
	if opts.MarkDirty == nil {
		opts.MarkDirty = func([]byte) {}
	}
	if opts.Clock == nil {
		opts.Clock = realClock{}
	}
	if opts.Go == nil {
		opts.Go = func(f func()) { go f() }
	}
	opts.Scheduler = sched.OrSystem(opts.Scheduler)
	if opts.Congested == nil {
		opts.Congested = func(uint64) bool { return false }
	}
	opts.ReplicaTimeout = cmp.Or(opts.ReplicaTimeout, 2*time.Second)
	opts.BackgroundTimeout = cmp.Or(opts.BackgroundTimeout, 10*time.Second)
	opts.MaxOperations = cmp.Or(opts.MaxOperations, 4096)
	opts.MaxBytes = cmp.Or(opts.MaxBytes, 256<<20)
	return &Runtime{Options: opts, retries: retry.NewThrottler(), admitted: admission.Inflight{MaxOperations: opts.MaxOperations, MaxBytes: opts.MaxBytes}}
}

// Wait blocks until all operations and their background work have finished. The caller must not
// start an operation concurrently.
func (rt *Runtime) Wait() { rt.Work.Wait(rt.Scheduler) }

// Liveness returns the failure detector's status for a node. The local node is always up.
func (rt *Runtime) Liveness(node uint64) core.Liveness {
	if node == rt.Self || rt.Detector == nil {
		return core.Up
	}
	return rt.Detector.Liveness(node)
}

func (rt *Runtime) observe(node uint64, err error) {
	if rt.Detector != nil {
		rt.Detector.Observe(node, err)
	}
}

// ObserveReply passes the result of a request to the failure detector, and returns the current
// time. It ignores expired and canceled requests, because a deadline may be the caller's and then
// proves nothing about the node. Use ReportUnresponsive for a replica timeout.
func (rt *Runtime) ObserveReply(node uint64, err error) (now time.Time) {
	now = rt.Clock.Now()
	switch {
	case node == rt.Self:
		rt.Peers.Get(node).RecordReply(now)
	case replied(err):
		rt.Peers.Get(node).RecordReply(now)
		rt.observe(node, nil)
	case !errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, context.Canceled):
		rt.observe(node, err)
	}
	return now
}

// busySilence is the longest time for which a node that is merely busy sends no reply.
const busySilence = 20 * time.Millisecond

// TakeRetryToken reports whether an operation may repeat a request to which node has not replied,
// or may send it to another node. If node is busy, that adds load, and takes a token. If node has
// stopped replying, it only moves load, and is always allowed.
func (rt *Runtime) TakeRetryToken(now time.Time, node uint64) bool {
	return rt.Peers.Get(node).SilentSince(now.Add(-busySilence)) || rt.retries.Take()
}

// ErrNoResponse is passed to Options.Detector for a node whose reply timed out.
var ErrNoResponse = errors.New("no response before the timeout")

// ReportUnresponsive reports to the failure detector that requests to these nodes timed out.
func (rt *Runtime) ReportUnresponsive(nodes []uint64) {
	for _, node := range nodes {
		if node != rt.Self {
			rt.observe(node, ErrNoResponse)
		}
	}
}

// MarkDirtyAsync calls MarkDirty in the background. The caller may hold locks.
func (rt *Runtime) MarkDirtyAsync(key []byte) {
	rt.Background(func() { rt.MarkDirty(key) })
}

// Background runs f through Options.Go and counts it in Work.
func (rt *Runtime) Background(f func()) {
	rt.Work.Add(1)
	rt.Go(func() {
		defer rt.Work.Done()
		f()
	})
}

// TimeoutFor returns the longest wait for the reply to a request that carries the given number of
// bytes.
func (rt *Runtime) TimeoutFor(bytes int) time.Duration {
	return rt.ReplicaTimeout + rt.ReplicaTimeout/4*time.Duration(bytes>>20)
}

// Await turns a callback-style operation into a blocking call. It calls start and returns the
// values that are passed to done. If ctx ends first, Await cancels the operation and still waits
// for done.
func Await[T, E any](ctx context.Context, start func(done func(T, E)) (cancel func(cause error))) (out T, failure E) {
	ended := make(chan struct{})
	cancel := start(func(t T, f E) {
		out, failure = t, f
		close(ended)
	})
	select {
	case <-ended:
	case <-ctx.Done():
		cancel(context.Cause(ctx))
		<-ended
	}
	return out, failure
}

// ValueBytes returns the total size of the values in r.
func ValueBytes(r core.Record) (n int) {
	for i := range r {
		n += len(r[i].Value.Data)
	}
	return n
}
