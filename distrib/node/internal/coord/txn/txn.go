// Package txn coordinates transactions on several keys. It runs the protocol of package model/txn
// on a node's linearizable coordinator, and ends the transactions that other nodes have abandoned.
//
//	c := txn.New(txn.Options{Linear: lin, Time: monitor, Incarnation: incarnation, Topology: topology})
//	result, err := c.Run(ctx, &txn.Request{Request: request})
//
// The code must follow the rules of package sched. All methods except Sweep are safe for concurrent
// use.
package txn

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/hlc"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
)

const (
	// snapshotAttempts is how often a read-only transaction tries to do without intents.
	snapshotAttempts = 2
	// The grace period of an attempt lies within these bounds. The upper one must let a key
	// recover from a dead coordinator within three seconds.
	minGrace, maxGrace = 100 * time.Millisecond, 1500 * time.Millisecond
	// It is at least graceWrites times the p99 write latency, and twice the transaction's age.
	graceWrites = 6
)

var (
	// ErrUpgradeRequired means that the cluster's version has no transactions yet.
	ErrUpgradeRequired = fmt.Errorf("transactions need cluster version %d: upgrade all nodes, and run kvctl cluster finalize-upgrade",
		version.Transactions)
	// ErrTooLarge means that a transaction exceeds distrib.MaxTxnBytes.
	ErrTooLarge = fmt.Errorf("a transaction can read at most %[1]d MiB of values, and write at most %[1]d MiB", distrib.MaxTxnBytes>>20)
)

// Options configures a Coordinator. All fields are required.
type Options struct {
	// Linear executes the steps. Its Options.Push must call Coordinator.Push.
	Linear *linear.Coordinator
	Time   *clockoffset.Monitor
	// Incarnation is as in linear.Options. It makes the node's slots unique.
	Incarnation uint64
	// Topology returns the latest topology.
	Topology func() *core.Topology
}

// Coordinator runs transactions on behalf of one node.
type Coordinator struct {
	opts  Options
	clock *hlc.Clock // the timestamps of values
	slots *slotPool

	pushing pushTable
	swept   map[distrib.OpID]*leftover // the attempts that the previous call of Sweep has found

	begun             atomic.Uint64 // see newTieBreaker
	conflicts, pushes atomic.Int64
}

// New returns a coordinator. linear.Coordinator.Close waits for its background work.
func New(opts Options) *Coordinator {
	return &Coordinator{opts: opts, clock: hlc.New(opts.Time.Wall), slots: newSlotPool(opts.Linear.Runtime, opts.Incarnation)}
}

// Stats counts events since the node has started.
type Stats struct {
	Conflicts int64 // attempts that this node has repeated
	Pushes    int64 // attempts that it has tried to abort or finish for a waiting operation
}

// Stats returns the current counts.
func (c *Coordinator) Stats() Stats { return Stats{c.conflicts.Load(), c.pushes.Load()} }

// Request is a transaction that admission control has accepted.
type Request struct {
	protocol.Request
	// Turn, if not 0, is the priority. It is normally Result.Turn of the caller's previous
	// transaction on these keys.
	Turn uint64
	// Reserve reports whether the transaction may keep that many bytes of records. If not, Run
	// fails with a *core.WithheldError that has the size of all records. Only the goroutine of Run
	// calls it.
	Reserve func(bytes int) bool
}

// Result is the result of Run.
type Result struct {
	protocol.Result
	// Turn is not 0 if the transaction has kept its keys.
	Turn uint64
}

// CheckVersion returns ErrUpgradeRequired until the cluster supports transactions.
func (c *Coordinator) CheckVersion() error {
	if c.opts.Topology().ClusterVersion() < version.Transactions {
		return ErrUpgradeRequired
	}
	return nil
}

// Run repeats attempts until one succeeds, fails for good, or ctx is done. It calls q.Decide only
// on its own goroutine. It returns the errors of package model/txn, which may wrap those of package
// linear.
func (c *Coordinator) Run(ctx context.Context, q *Request) (Result, error) {
	if err := c.CheckVersion(); err != nil {
		return Result{}, err
	}
	began, err := c.opts.Time.Now()
	if err != nil {
		return Result{}, err
	}
	x := c.newExecutor(ctx)
	x.reserve = q.Reserve
	request := *q
	request.Decide = limitWrites(q.Decide)
	switch {
	case q.Turn != 0:
		return c.runAttempts(x, &request, q.Turn)
	case !q.IsReadOnly():
		return c.runAttempts(x, &request, c.newPriority(began.Earliest))
	}
	for n := 1; ; n++ {
		if r, err := protocol.Snapshot(x.execute, &request.Request); !errors.Is(err, protocol.ErrConflict) || ctx.Err() != nil {
			return Result{Result: r}, err
		}
		c.conflicts.Add(1)
		if n != snapshotAttempts {
			continue
		}
		// A full disk refuses intents, but must not fail a read.
		if r, err := c.runAttempts(x, &request, c.newPriority(began.Earliest)); !errors.Is(err, core.ErrDiskFull) {
			return r, err
		}
	}
}

// newPriority returns began in Unix nanoseconds, with the digits below one millisecond replaced by
// a tie-breaker.
func (c *Coordinator) newPriority(began time.Time) uint64 {
	return uint64(began.Truncate(time.Millisecond).UnixNano()) + c.newTieBreaker()
}

// newTieBreaker returns a number below one million, made of a counter and the node's ID.
// Transactions with equal priorities would keep aborting each other.
func (c *Coordinator) newTieBreaker() uint64 {
	return c.begun.Add(1)%1000*1000 + c.opts.Linear.Self%1000
}

// runAttempts runs attempts with intents, for a transaction with the given priority.
func (c *Coordinator) runAttempts(x *executor, q *Request, priority uint64) (Result, error) {
	lin, start := c.opts.Linear, time.Unix(0, int64(priority))
	for {
		now, err := c.opts.Time.Now()
		if err != nil {
			return Result{}, err
		}
		age := min(now.Earliest.Sub(start), maxGrace)
		grace := min(max(minGrace, 2*age, graceWrites*lin.Peers.Get(lin.Self).WriteP99()), maxGrace)
		attempt := protocol.Attempt{
			Coordinator: lin.Self, Priority: priority, Grace: grace,
			Tick: func() distrib.Timestamp { return c.clock.Tick() },
		}
		s := c.slots.take(len(c.opts.Topology().Members))
		r, err := protocol.Try(x.execute, &q.Request, &s.Slot, attempt)
		c.slots.put(s)
		switch {
		case r.KeptKeys:
			return Result{r, attempt.Priority}, err
		case !errors.Is(err, protocol.ErrConflict) || x.ctx.Err() != nil:
			return Result{Result: r}, err
		}
		c.conflicts.Add(1)
		// The first attempt of a retry takes over the keys of its turn. The conflict may have been
		// with another request of this transaction, which has the same turn.
		if q.Retried && priority == q.Turn {
			priority += 1 + c.newTieBreaker()
		}
	}
}

// limitWrites makes decide fail with ErrTooLarge if its writes exceed the limit.
func limitWrites(decide func([]protocol.Read) ([]protocol.Write, error)) func([]protocol.Read) ([]protocol.Write, error) {
	return func(reads []protocol.Read) ([]protocol.Write, error) {
		writes, err := decide(reads)
		bytes := 0
		for i := range writes {
			bytes += len(writes[i].Value.Data)
		}
		if err == nil && bytes > distrib.MaxTxnBytes {
			return nil, ErrTooLarge
		}
		return writes, err
	}
}

// Status is protocol.Status on this node.
func (c *Coordinator) Status(ctx context.Context, q *protocol.Request) (protocol.Result, error) {
	if err := c.CheckVersion(); err != nil {
		return protocol.Result{}, err
	}
	return protocol.Status(c.newExecutor(ctx).execute, q)
}
