// Package quorum coordinates eventually consistent operations: puts, gets, scans and read repair
// with tunable N, R and W, sloppy quorums and hints (DeCandia et al., "Dynamo", SOSP 2007, sections
// 4.4 to 4.6).
//
//	c := quorum.New(rt, quorum.Options{Linear: lin})
//	got, err := c.Get(ctx, key, quorum.ReadOptions{R: 2})
//	put, err := c.Put(ctx, key, value, quorum.WriteOptions{W: 2, Context: got.Context})
//
// A put is a reservation followed by a store. A caller that wants to retry performs the two steps
// itself, with StartReserve and StartStore.
//
// The overviews in reserve.go, store.go and get.go describe the protocols. writeState and readState
// make the decisions, and are state machines without clocks, goroutines or I/O. Package coordinator
// describes the errors.
//
// All methods of Coordinator are safe for concurrent use.
package quorum

import (
	"cmp"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
)

// Options configures a Coordinator. The zero value is valid.
type Options struct {
	// Linear reads the register of a key whose latest linearizable write is not in the records yet.
	// If it is nil, such reads fail.
	Linear *linear.Coordinator
	// CanAcceptWrites returns an error if this node must not coordinate new puts, for example
	// because it is leaving and could not repair a partial write later. If nil, puts are allowed.
	CanAcceptWrites func() error
	// SyncAsync makes all earlier local writes durable and then calls done. If it is set, no
	// goroutine waits for the local fsync of a write.
	SyncAsync func(done func(error))
	// AsyncLocalCalls runs every request to the local replica through Runtime.Go. By default the
	// goroutine that starts an operation makes these calls itself while the local replica is fast.
	AsyncLocalCalls bool

	// MaxBackgroundWrites and MaxBackgroundBytes limit the puts that keep replicating after their
	// callers have been answered, by number and by the size of their keys and values. Excess puts
	// are shed and their keys marked dirty. The defaults are four times Runtime.MaxOperations, but
	// at least 16384, and half of Runtime.MaxBytes.
	MaxBackgroundWrites int
	MaxBackgroundBytes  int64
	// MaxRepairs limits concurrent background read repairs. Excess reads mark their keys dirty
	// instead. The default is 256.
	MaxRepairs int
}

// One read in hedgeEvery may be hedged, in bursts of at most hedgeBurst.
const hedgeEvery, hedgeBurst = 20, 10

// Coordinator executes quorum operations on behalf of one node.
type Coordinator struct {
	*coordinator.Runtime
	opts Options

	hedges     retry.Throttler    // for the reads that are hedged before they count as slow
	hedged     atomic.Int64       // hedged reads so far
	background admission.Inflight // puts that are still replicating after their result
	repairs    admission.Inflight

	gets hotkey.Batcher[getKey, *ReadResult]

	// These flags are set while the local replica is slow. Local requests then run through
	// Runtime.Go, so that callers do not block on a hanging disk. A replica whose writes are
	// stalled still answers reads and reservations, so writes have their own flag.
	slowLocalReads, slowLocalWrites atomic.Bool
}

// New returns a coordinator that runs on rt.
func New(rt *coordinator.Runtime, opts Options) *Coordinator {
	if opts.Linear == nil {
		opts.Linear = linear.New(rt, linear.Options{})
	}
	if opts.CanAcceptWrites == nil {
		opts.CanAcceptWrites = func() error { return nil }
	}
	c := &Coordinator{Runtime: rt, opts: opts, hedges: retry.Throttler{Every: hedgeEvery, Burst: hedgeBurst}}
	c.background.MaxOperations = cmp.Or(opts.MaxBackgroundWrites, max(4*rt.MaxOperations, 16384))
	c.background.MaxBytes = cmp.Or(opts.MaxBackgroundBytes, rt.MaxBytes/2)
	c.repairs.MaxOperations = cmp.Or(opts.MaxRepairs, 256)
	c.initBatcher()
	return c
}

// Load is a snapshot of a node's work in flight. Operations and Bytes cover all admitted
// operations, including linearizable ones.
type Load struct {
	Operations, Background, Repairs int64
	Bytes, BackgroundBytes          int64
	Hedged                          int64 // hedged reads since the coordinator was created
}

// Load returns the current load.
func (c *Coordinator) Load() Load {
	operations, bytes := c.Admitted()
	background, backgroundBytes := c.background.Load()
	repairs, _ := c.repairs.Load()
	return Load{
		Operations: operations, Bytes: bytes, Background: background, BackgroundBytes: backgroundBytes,
		Repairs: repairs, Hedged: c.hedged.Load(),
	}
}
