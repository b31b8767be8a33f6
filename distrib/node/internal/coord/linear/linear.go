// Package linear coordinates linearizable operations. It drives the Paxos proposers of package
// register with real clocks, timers and messages. Package register describes the protocol and why
// it is safe.
//
//	c := linear.New(rt, linear.Options{Registers: transport, Incarnation: incarnation})
//	defer c.Close()
//	result, err := c.Operate(ctx, key, register.Operation{Kind: register.Put, Value: value})
//
// All methods of Coordinator are safe for concurrent use. Package coordinator describes the errors.
//
// # Overview of a linearizable operation
//
// The diagram shows a write that arrives at a node other than the key's first owner:
//
//	any node       first owner (proposer)       other owners
//	    |--- forward ---->|                          |
//	    |                 |--- prepare ------------->|    or a query, if a promise is cached
//	    |                 |<-- promise --------------|
//	    |                 |--- accept -------------->|
//	    |                 |<-- accepted -------------|
//	    |<-- result ------|                          |
//	    |                 |--- commit -------------->|    piggybacked or batched
//
// The steps are:
//
//  1. The coordinator admits the operation and looks up the key's owners. If no majority is marked
//     up, it probes the others, and fails if there is still no majority (op.go).
//  2. It forwards the operation to the first owner that is neither down nor suspect, so that one
//     proposer normally serves each key (forward.go). If that node fails or stops answering pings
//     (ping.go), the operation goes to the next owner, which may be this node. A slow response
//     alone does not replace a node.
//  3. The key's proposer batches the waiting operations into one round (proposer.go).
//  4. The round's prepare or query collects the eventual writes that the register lacks. A round
//     that changes nothing normally ends here, without an accept.
//  5. The proposer sends most requests only to a quorum at first, and resends them until they time
//     out (calls.go).
//  6. A preempted proposer backs off. It then retries, or forwards its operations to the node that
//     preempted it, if that node comes earlier in the preference list.
//  7. When a quorum has accepted, the callers get their results. The owners learn the decision from
//     the key's next request or from a batched commit (commit.go).
//  8. On a contended key, the losers of compare-and-swaps take turns (turn.go and holdback.go).
//  9. An operation on a key that a transaction holds waits at the proposer (waiting.go).
//  10. An idle proposer is serialized into a bounded cache (table.go).
//
// Invariants:
//
//   - A node has at most one proposer per key. A new proposer starts above the ballots of all
//     evicted ones, so no ballot is used twice.
//   - An operation travels at most two hops. If a peer may still execute it, every later attempt is
//     flagged as a retry, and the register's history prevents a second application.
//   - A write is reported as Failed only if neither this node nor a peer can still apply it.
//   - Forwarding, pings, turns and all timeouts affect only progress. Safety holds with any number
//     of competing proposers.
//   - Locks are taken in this order: keyProposer.mu, linearizableOp.mu, proposerTable.mu.
package linear

import (
	"cmp"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// Options configures a Coordinator.
type Options struct {
	// Registers sends Paxos requests and forwarded operations. If it is nil, every operation fails.
	Registers core.RegisterTransport
	// Incarnation identifies this start of the node. It is part of every ballot, so it must never
	// be reused, but it need not increase.
	Incarnation uint64
	// Time provides the time by which values expire. While it reports an error, this node proposes
	// nothing. The default trusts Runtime.Clock.
	Time *clockoffset.Monitor
	// HLC provides the timestamps of ballots. The default is a new clock on top of Time.
	HLC *hlc.Clock
	// MaxIdleProposerBytes limits the cache of idle proposers. The next update of a cached key
	// needs no prepare phase. The default is 32 MiB.
	MaxIdleProposerBytes int64
	// StoredBytes, if not nil, returns the size of the local replica's record of a key. An
	// operation on a large record counts that size for admission, because its messages carry the
	// record.
	StoredBytes func(key []byte) int
	// Slow, if not nil, reports whether this node's store is much slower than those of the others.
	Slow func() bool
	// Incomplete, if not nil, reports whether this node's acceptor may refuse requests for a token,
	// because the node is rebuilding or healing it.
	Incomplete func(ring.Token) bool
	// Push ends the intent on a key, and aborts its attempt unless that has committed. It must
	// not block, and must call done exactly once, after it has returned. Only a cluster without
	// transactions can do without it.
	Push func(key []byte, intent *register.Intent, done func(error))
}

// Coordinator executes linearizable operations on behalf of one node.
type Coordinator struct {
	*coordinator.Runtime
	opts Options

	proposers proposerTable
	sequences core.SequencePool // for writes without an operation ID
	detours   detours
	allowance *admission.Allowance

	serving sync.Mutex // guards closed, and orders Work.Add for forwarded operations before Close
	closed  bool
}

// New returns a coordinator that runs on rt.
func New(rt *coordinator.Runtime, opts Options) *Coordinator {
	if opts.Time == nil {
		opts.Time = clockoffset.Trusting(rt.Clock.Now)
	}
	if opts.HLC == nil {
		opts.HLC = hlc.New(opts.Time.Wall)
	}
	opts.MaxIdleProposerBytes = cmp.Or(opts.MaxIdleProposerBytes, 32<<20)
	return &Coordinator{Runtime: rt, opts: opts, allowance: admission.NewAllowance(), proposers: newProposerTable(rt.Self, opts.Incarnation)}
}

// Close rejects all further forwarded operations, and then waits for all work on the Runtime. The
// caller must not start an operation concurrently.
func (c *Coordinator) Close() {
	c.serving.Lock()
	c.closed = true
	c.serving.Unlock()
	c.Wait()
}

// beginForwarded counts a forwarded operation in Work. It returns false if the coordinator is
// closed.
func (c *Coordinator) beginForwarded() bool {
	c.serving.Lock()
	defer c.serving.Unlock()
	if !c.closed {
		c.Work.Add(1)
	}
	return !c.closed
}
