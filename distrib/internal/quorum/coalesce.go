package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/hotkey"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// Overview of coalesced gets and batched overwrites
//
// Once a key has Options.CoalesceFrom operations in flight, further ones go through a
// hotkey.Batcher. Each batch is one ordinary get or put, which starts after all of its operations
// have arrived. All of them have the same options.
//
// All gets of a batch return its result. Each of them could have performed the same read itself.
//
// The overwrites of a batch are concurrent, so one of them may replace the others. Only that one,
// the winner, is stored:
//
//  1. The winner is the write with the latest Since, because a write must not replace a later one.
//  2. Its version names the other operations as overwritten. Their retries are therefore recognized
//     as if each had been stored.
//  3. If the winner succeeds with that version, so do the others.
//  4. If no replica can have stored that version, for example because the key is linearizable, each
//     of the others runs as a separate put.
//  5. The key may become linearizable after the winner has sent its version. The register's version
//     then names the others too. They succeed with the winner, unless OpStatus has cancelled them.
//  6. In any other case their outcome is Unknown.
//
// Writes with a context and retries are never batched, because they depend on the key's versions.

// getKey and putKey identify the operations that can form a batch.
type (
	getKey struct {
		key  string
		opts ReadOptions
	}
	putKey struct {
		key    string
		w      int
		strict bool
		sync   core.Sync
	}
)

// overwrite is a write in a batch.
type overwrite struct {
	value distrib.Value
	opts  WriteOptions
	// refs counts the users of the write's admission. They are its caller and, for a winner, its
	// batch, which keeps the value if the caller cancels.
	refs atomic.Int32
}

// unref releases the admission of w after its last use.
func (c *Coordinator) unref(key []byte, w *overwrite) {
	if w.refs.Add(-1) == 0 {
		c.Release(key, len(key)+len(w.value.Data))
	}
}

// since returns the Since that the write's version would have.
func (w *overwrite) since() distrib.Timestamp { return cmp.Or(w.opts.Since, w.value.Time) }

// replacedBy returns the result of a write that the winner of its batch has replaced.
func (w *overwrite) replacedBy(winner *WriteResult) *WriteResult {
	return &WriteResult{OpID: w.opts.Op, Siblings: winner.Siblings, Acks: winner.Acks, Linearizable: winner.Linearizable}
}

// batchResult is the result of the winner of a batch.
type batchResult struct {
	winner distrib.OpID
	result *WriteResult // nil if the winner has not succeeded
	// record is set if the winner has succeeded with a version that names the other writes. It
	// holds that version, or one that has overwritten it.
	record core.Record
	named  bool // a replica may have stored a version that names the other writes as overwritten
}

// replaces reports whether the winner has succeeded with a version that names w as overwritten.
func (b *batchResult) replaces(w *overwrite) bool {
	return statusFromRecord(b.record, w.opts.Op, w.since()) != NotSeen
}

func (c *Coordinator) initBatchers() {
	afterFunc := func(d time.Duration, f func()) func() bool {
		return c.Clock.AfterFunc(d, func() {
			c.Work.Add(1) // the callers, which count in Work, may cancel while their batch starts
			defer c.Work.Done()
			f()
		}).Stop
	}
	c.gets.Go, c.gets.AfterFunc, c.gets.Run = c.Background, afterFunc, c.runCoalescedGet
	c.puts.Go, c.puts.AfterFunc, c.puts.Run = c.Background, afterFunc, c.runBatch
}

// startCoalescedGet is like startGet, but lets one read serve several gets.
func (c *Coordinator) startCoalescedGet(key []byte, o ReadOptions, done func(*ReadResult, error)) (cancel func(cause error)) {
	c.Work.Add(1)
	return c.gets.Start(getKey{string(key), o}, struct{}{}, func(r *ReadResult, err error) {
		defer c.Work.Done()
		done(r, err)
	})
}

func (c *Coordinator) runCoalescedGet(ctx context.Context, k getKey, _ []struct{}, done func(*ReadResult, error)) (cancel func(cause error)) {
	return c.startGet(ctx, []byte(k.key), k.opts, done)
}

// canBatch reports whether a write may be part of a batch.
func canBatch(o *WriteOptions) bool { return o.Overwrite && !o.Retried && o.Context.Empty() }

// startBatchedPut is like startPut, but adds the write to a batch. The winner of that batch may
// replace the write, which is then never stored.
func (c *Coordinator) startBatchedPut(ctx context.Context, key []byte, w *overwrite, done func(*WriteResult, error)) (cancel func(cause error)) {
	c.Work.Add(1)
	var canceler hotkey.Canceler
	canceler.Add(c.puts.Start(putKey{string(key), w.opts.W, w.opts.Strict, w.opts.Sync}, w, func(b batchResult, err error) {
		defer c.Work.Done()
		var canceled *hotkey.CanceledError
		switch {
		case errors.As(err, &canceled) && canceled.Started:
			done(nil, c.unknownOutcome(key, w, nil, canceled))
		case canceled != nil:
			done(nil, fmt.Errorf("%s %q: %w", verb(w.value.Deleted), key, err))
		case b.winner == w.opts.Op:
			done(b.result, err)
		case b.replaces(w) && b.result.Linearizable:
			c.Background(func() { canceler.Add(c.confirmReplaced(key, w, b.result, done)) })
		case b.replaces(w):
			done(w.replacedBy(b.result), nil)
		case b.named:
			done(nil, c.unknownOutcome(key, w, err, nil))
		default: // the local replica may block, and other writes of the batch wait for this goroutine
			c.Background(func() { canceler.Add(c.startPut(ctx, key, w.value, w.opts, done)) })
		}
	}))
	return canceler.Cancel
}

// confirmReplaced completes a write that the register's record names as overwritten. OpStatus may
// have cancelled the write earlier, which only the register's history shows. confirmReplaced
// therefore submits a retry. The register does not apply it, because the record has either the
// write's ID or a watermark that covers it. A watermark yields ErrHistoryExpired, which therefore
// counts as success. confirmReplaced misses a cancellation that the history has evicted.
func (c *Coordinator) confirmReplaced(key []byte, w *overwrite, winner *WriteResult, done func(*WriteResult, error)) (cancel func(cause error)) {
	retry := register.Operation{Kind: register.Put, ID: w.opts.Op, Value: w.value, Since: w.since(), Eventual: true, Retried: true}
	return c.opts.Linear.StartAdmitted(key, retry, func(_ *linear.Result, err error) {
		if err == nil || errors.Is(err, linear.ErrHistoryExpired) {
			done(w.replacedBy(winner), nil)
			return
		}
		cause := err
		if failed, ok := errors.AsType[*coordinator.Error](err); ok {
			cause = failed.Err
		}
		done(nil, c.unknownOutcome(key, w, err, cause))
	})
}

// runBatch starts the put of a batch's winner.
func (c *Coordinator) runBatch(ctx context.Context, k putKey, batch []*overwrite, done func(batchResult, error)) (cancel func(cause error)) {
	slices.Reverse(batch) // a history starts with the most recent operation
	winner := slices.MaxFunc(batch, func(a, b *overwrite) int { return cmp.Compare(a.since(), b.since()) })
	b := batchResult{winner: winner.opts.Op}
	p, err := c.newPut(ctx, []byte(k.key), winner.value, winner.opts)
	if err != nil {
		return reject(done, err)
	}
	for _, w := range batch {
		if w.opts.Op != b.winner {
			p.replaces = append(p.replaces, distrib.Sibling{Op: w.opts.Op, Since: uint64(w.since())})
		}
	}
	admitted := winner.refs.CompareAndSwap(1, 2) // false if its caller has just canceled
	p.notify = func() {
		b.record, b.named = p.replacingRecord()
		p.detachCaller()
		if admitted {
			c.unref(p.key, winner)
		}
		b.result, err = p.callerResult()
		done(b, err)
	}
	return p.start()
}

// replacingRecord returns batchResult.record and batchResult.named for the decided winner of a
// batch. The put may have succeeded only because another attempt of it was applied. The version of
// that attempt has another timestamp, and does not replace the batch.
func (p *putOp) replacingRecord() (record core.Record, named bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	named, replaced := p.mayHaveNamedBatch(), p.hasOwnVersion()
	if p.routed || p.result.Linearizable {
		replaced = p.namedInRegister && p.appliedInRegister
	}
	if replaced && p.outcome == coordinator.OK {
		record = p.record
	}
	return record, named
}

// mayHaveNamedBatch reports whether a replica or the register may have stored a version that names
// the other writes of the put's batch. The caller must hold p.mu.
func (p *putOp) mayHaveNamedBatch() bool {
	return p.namedInRegister || slices.ContainsFunc(p.state.attempts, func(t attempt) bool {
		return t.kind == kindWithdrawn || t.syncing || ((t.kind == kindReserve || t.kind == kindFirst) && (t.state != attemptFailed || t.lost))
	})
}

// hasOwnVersion reports whether p.record has or has overwritten a version that this attempt of the
// put has created. The caller must hold p.mu.
func (p *putOp) hasOwnVersion() bool {
	return p.coversReservedDot(p.record) ||
		slices.ContainsFunc(p.record, func(v distrib.Sibling) bool { return v.Op == p.opts.Op && v.Value.Time == p.value.Time })
}

// unknownOutcome returns the error of a write that the winner of its batch may have replaced. It
// takes the states of the replicas from winnerErr, which may be nil.
func (c *Coordinator) unknownOutcome(key []byte, w *overwrite, winnerErr, cause error) error {
	view, release := c.View()
	defer release()
	e := &coordinator.Error{
		Op: verb(w.value.Deleted), Key: key, OpID: w.opts.Op, Outcome: coordinator.Unknown, Err: cause,
		Owners: view.ReadRing().IDs(ring.TokenOf(key)), NodeName: c.NodeName,
	}
	e.Need, _ = quorumSize(min(w.opts.W, len(e.Owners)), len(e.Owners), "W") // only for the message
	if failed := (*coordinator.Error)(nil); errors.As(winnerErr, &failed) {
		e.Replicas = failed.Replicas
	}
	return e
}
