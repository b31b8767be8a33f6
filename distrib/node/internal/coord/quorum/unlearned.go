package quorum

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/linear"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Reads of linearizable writes
//
// A register acknowledges a write once a majority of the owners has accepted it. The owners merge
// the value into their records only when they learn of the decision, which is later, or at the next
// repair if the proposer dies. A read that overlaps every majority finds such a write as follows:
//
//  1. Each owner reports the ballot of its accepted value, and the versions of that value that its
//     record lacks (core.AcceptorStatus).
//  2. One of these owners accepted the write, so the value with the highest reported ballot
//     descends from the write (claim 2 in package register). If the merged records cover that
//     value, they cover the write, and the read is complete.
//  3. Otherwise the value may or may not be decided. The coordinator reads the register and merges
//     the result with the records, which may hold eventual writes that the register lacks.
//  4. If the result does not cover the value either, the value's round failed. The coordinator
//     runs a round of its own, so that later reads find a higher ballot in step 2.
//  5. Read repair sends the result to the owners, so later reads end at step 2.

// ReadDecided returns a record that covers every write that key's register has decided. It may
// decide a write whose outcome was still open. It is a get at QUORUM for repairs, so it bypasses
// the admission of client operations and waits through the scheduler.
func (c *Coordinator) ReadDecided(ctx context.Context, key []byte) (core.Record, error) {
	if err := c.CanServe(); err != nil {
		return nil, err
	}
	return c.awaitRecord(ctx, key, func(done func(*ReadResult, error)) func(error) {
		return c.startGet(ctx, key, ReadOptions{Strict: true}, done)
	})
}

// awaitRecord calls start, and waits through the scheduler for the record of the get of key. It
// gives up after BackgroundTimeout, unless the link to an owner is congested.
func (c *Coordinator) awaitRecord(
	ctx context.Context, key []byte, start func(done func(*ReadResult, error)) func(error),
) (record core.Record, err error) {
	ended := make(chan struct{})
	cancel := start(func(r *ReadResult, failure error) {
		if err = failure; err == nil {
			record = r.Record
		}
		close(ended)
	})
	for {
		cause := c.Scheduler.Wait(ctx, ended, c.BackgroundTimeout)
		select {
		case <-ended:
			return record, err
		default:
		}
		if cause != nil || !c.hasCongestedOwner(key) {
			cancel(cmp.Or(cause, context.DeadlineExceeded))
			_ = c.Scheduler.Wait(context.Background(), ended, sched.Forever) // this context is never done
			return record, err
		}
	}
}

func (c *Coordinator) hasCongestedOwner(key []byte) bool {
	view, release := c.View()
	defer release()
	return slices.ContainsFunc(view.AppendReplicas(nil, ring.TokenOf(key)), func(o ring.Replica) bool { return c.Congested(o.Node) })
}

// acceptorQuery returns the query for a read of need replicas, out of the given number of owners.
func acceptorQuery(need, owners int) core.AcceptorQuery {
	switch {
	// If an owner has lost a value, the read finds it on the other owners that accepted it.
	case need == owners:
		return core.AcceptorWanted
	case need > 1 && need+owners/2+1 > owners:
		return core.AcceptorRequired
	}
	return core.AcceptorIgnored
}

// latestAccepted is the status with the highest ballot among the replies to a read.
type latestAccepted core.AcceptorStatus

// add takes one more reply into account.
func (l *latestAccepted) add(s *core.AcceptorStatus) {
	if slices.Compare(s.Ballot[:], l.Ballot[:]) > 0 {
		*l = latestAccepted(*s)
	}
}

// missingFrom reports whether the accepted value has a version that merged neither contains nor
// supersedes. merged must cover the records of all replies.
func (l *latestAccepted) missingFrom(merged core.Record) bool {
	return slices.ContainsFunc(l.Unlearned, func(d vclock.Dot) bool { return !vclock.Covers(merged, d) }) &&
		!mutants.Enabled(mutants.IgnoreUnlearned)
}

// readRegister performs step 3, or step 4 if barrier is set. The caller must have counted the
// operation in g.pending.
func (g *getOp) readRegister(barrier bool) {
	op := register.Operation{Kind: register.Get, IgnoreIntent: true} // a transaction succeeds only after Resolve
	if barrier {
		op = register.Operation{Kind: register.Barrier}
	}
	abandon := g.c.opts.Linear.StartAdmitted(g.ctx, g.key, op, g.handleRegisterResult)
	g.mu.Lock()
	g.cancelRegister = append(g.cancelRegister, abandon)
	cause := g.err
	g.mu.Unlock()
	if cause != nil {
		abandon(cause)
	}
}

// handleRegisterResult handles the result of readRegister.
func (g *getOp) handleRegisterResult(r *linear.Result, err error) {
	g.mu.Lock()
	g.pending--
	switch {
	case g.decided:
	case err != nil:
		if e, ok := errors.AsType[*coordinator.Error](err); ok {
			// Report the owners that the register needed, not those that answered the first step.
			g.replicas, err = slices.Clone(e.Replicas), e.Err
		}
		g.decide(coordinator.Failed, &g.state.quorumTracker, unconfirmed(err))
	default:
		if bytes := (core.PageEntry{Key: g.key, Record: r.Record}).Bytes(); g.maxBytes > 0 && bytes > g.maxBytes {
			g.decide(coordinator.Failed, &g.state.quorumTracker, &core.WithheldError{Bytes: bytes})
			break
		}
		g.state.handleRegister(r.Record)
	}
	g.advance(g.c.Clock.Now(), nil, false)
}

// ErrUnconfirmed means that a read has found a linearizable write in flight, and could not reach a
// majority to learn its outcome.
var ErrUnconfirmed = errors.New("the key's latest linearizable write could not be confirmed")

// unconfirmed returns the error of a get whose register operation ended with cause, which may be
// nil.
func unconfirmed(cause error) error {
	if cause == nil {
		return ErrUnconfirmed
	}
	return fmt.Errorf("%w: %w", ErrUnconfirmed, cause)
}
