package linear

import (
	"cmp"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hlc"
)

// Options configures a Coordinator.
type Options struct {
	// Registers sends Paxos requests and forwarded operations. If it is nil, every operation fails.
	Registers core.RegisterTransport
	// Incarnation counts the starts of this node. It is part of every ballot, so it must never be
	// reused.
	Incarnation uint64
	// HLC provides the timestamps of ballots. The default is a new clock on top of Runtime.Clock.
	HLC *hlc.Clock
	// MaxIdleProposers and MaxIdleProposerBytes limit the cache of idle proposers. The next update
	// of a cached key needs only one round trip. The defaults are 16384 and 64 MiB.
	MaxIdleProposers     int
	MaxIdleProposerBytes int64
}

// Coordinator executes linearizable operations on behalf of one node.
type Coordinator struct {
	*coordinator.Runtime
	opts Options

	proposers  proposerTable
	confirmers confirmerTable
	acked      ackedTimes

	serving sync.Mutex // guards closed, and orders Work.Add for forwarded operations before Close
	closed  bool
}

// New returns a coordinator that runs on rt.
func New(rt *coordinator.Runtime, opts Options) *Coordinator {
	if opts.HLC == nil {
		opts.HLC = hlc.New(rt.Clock.Now)
	}
	opts.MaxIdleProposers = cmp.Or(opts.MaxIdleProposers, 16384)
	opts.MaxIdleProposerBytes = cmp.Or(opts.MaxIdleProposerBytes, 64<<20)
	return &Coordinator{Runtime: rt, opts: opts, proposers: newProposerTable(rt.Self, opts.Incarnation)}
}

// Close refuses the operations that other nodes hand in from now on, and returns when nothing goes on any more. No other
// operation may begin meanwhile.
func (c *Coordinator) Close() {
	c.serving.Lock()
	c.closed = true
	c.serving.Unlock()
	c.Wait()
}

// beginForwarded counts an operation of another node, unless the coordinator is closed.
func (c *Coordinator) beginForwarded() bool {
	c.serving.Lock()
	defer c.serving.Unlock()
	if !c.closed {
		c.Work.Add(1)
	}
	return !c.closed
}
