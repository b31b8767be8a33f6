package client

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/flow/retry"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// operation is one call of the client, with all of its attempts. The caller's goroutine drives it:
//
//  1. newOperation takes it from a pool, and the caller sets newRequest.
//  2. start picks the candidate nodes and submits the first attempt to a session.
//  3. finish waits for responses and timers, passes these events to the retry.State, and carries
//     out the steps that it returns.
//  4. free withdraws the unfinished attempts and returns the operation to the pool.
type operation struct {
	client *Client
	name   string // for error messages
	key    []byte // a copy of the caller's key
	// newRequest returns the request for one attempt. retried is set if an earlier attempt may
	// have been applied.
	newRequest    func(retried bool) *api.SessionRequest
	id            distrib.OpID  // of a linearizable write
	ticket        []byte        // of an eventually consistent write
	timeSpent     time.Duration // the part of Options.Timeout that the reservation has used
	readOnly      bool          // the operation writes no value, so its outcome is never Unknown
	linearizable  bool
	overwrite     bool              // a put or delete without a context
	callerRetried bool              // an earlier call with the same identity may have been applied
	since         distrib.Timestamp // for a linearizable write, the cluster time before any attempt was applied
	sequence      core.Sequence     // the source of id, or zero if id is not from a sequence
	txnWrites     [][]byte          // the keys that a transaction writes
	outcomeKnown  bool              // the operation succeeded or definitely failed
	stale         staleGet
	batched       bool // the window of its batch limits the operation, instead of a permit
	permit        admission.Permit
	allowance     admission.Slot // if held, the shedder, the retry budget and MaxInFlight do not apply
	keyLoad       *atomic.Int32  // counts the operation once it has started
	shed          error          // why the client has rejected the operation, or nil

	retry       retry.State
	candidates  [maxCandidates]*node
	attempts    [retry.MaxAttempts]attempt
	numAttempts int
	progress    *attempt      // the unanswered progress probe, if any; see progress.go
	progressAt  time.Duration // when a progress probe has last succeeded, or 0
	results     chan attemptResult
	timer       *time.Timer

	// These times are on the scale of Client.now.
	deadline time.Duration
	hedgeAt  time.Duration // when the latest attempt outlasts its hedge delay; 0 disables hedging
	checkAt  time.Duration // when to call onHedgeTimer next, which may be before hedgeAt

	causes []cause // the last error from each node
}

// cause is the reason why an operation did not succeed at one node.
type cause struct {
	node *node
	err  error
}

const (
	// maxCandidates limits the number of nodes that one operation tries.
	maxCandidates = 8
	// deadlineMargin is how much earlier than the client a node times out, so that the node's
	// more informative error arrives in time. It is capped at a tenth of the remaining time.
	deadlineMargin = 20 * time.Millisecond
	// timerSlack is how late the hedge timer may fire and still be trusted. A longer delay means
	// that this process was not running, so responses may have arrived but not been read yet.
	timerSlack = 5 * time.Millisecond
)

// newOperation returns an operation on a copy of key. The caller must call free.
func (c *Client) newOperation(name string, key []byte) *operation {
	o, reused := c.operations.Get().(*operation)
	if !reused {
		o = &operation{results: make(chan attemptResult, retry.MaxAttempts+maxProbeResults), timer: time.NewTimer(time.Hour)}
		o.timer.Stop()
	}
	o.client, o.name, o.key = c, name, bytes.Clone(key)
	return o
}

// initLinearizable sets up the operation as a linearizable write, from the options that the caller
// passed. It returns a copy of the operation ID for use in requests. If id is zero, the write gets
// the next ID of a sequence.
func (o *operation) initLinearizable(id distrib.OpID, retried bool, since distrib.Timestamp) []byte {
	if id == (distrib.OpID{}) {
		o.sequence = o.client.sequences.Get(o.sequenceKey())
		id = o.sequence.Next()
	}
	o.id, o.linearizable, o.callerRetried = id, true, retried
	if retried {
		o.since = since
	}
	return id[:]
}

// sequenceKey selects the operation's stripe of the sequence pool. All transactions share one. Each
// written key keeps a history entry per sequence, and would otherwise collect those of all stripes.
func (o *operation) sequenceKey() []byte {
	if o.txnWrites != nil {
		return nil
	}
	return o.key
}

// run carries out the operation and returns the successful response.
func (o *operation) run(ctx context.Context) (*api.SessionResponse, error) {
	return o.finish(ctx, o.start(ctx))
}

// start submits the first attempt without blocking. The caller passes the result to finish.
func (o *operation) start(ctx context.Context) retry.Step {
	c := o.client
	now := c.now()
	o.deadline = now + c.opts.Timeout - o.timeSpent
	if d, ok := ctx.Deadline(); ok {
		o.deadline = min(o.deadline, now+time.Until(d))
	}
	n := c.view.Load().candidates(c, o.key, o.linearizable || o.overwrite, o.stale.spread, &o.candidates)
	o.keyLoad = c.keyLoads.of(o.key)
	o.keyLoad.Add(1)
	o.retry = retry.New(retry.Options{Candidates: n, ReadOnly: o.readOnly, Retried: o.callerRetried, TakeToken: o.takeRetryToken})
	if ctx.Err() != nil {
		return retry.Step{Action: retry.GiveUp}
	}
	// The client sheds load too, because a node sees neither its queues nor those of the network.
	if !o.batched && !o.allowance.Held() {
		o.permit, o.shed = c.shedder.Admit(c.start.Add(now), o.key, o.ticket != nil)
	}
	if o.shed != nil {
		return retry.Step{Action: retry.GiveUp}
	}
	c.retries.Earn()
	return o.send(o.retry.Start())
}

func (o *operation) takeRetryToken() bool { return o.allowance.Held() || o.client.retries.Take() }

// send carries out s and the following steps for as long as they are sends. It returns the first
// step that is not.
func (o *operation) send(s retry.Step) retry.Step {
	for s.Action == retry.Send {
		n := o.candidates[s.Candidate]
		t := &o.attempts[o.numAttempts]
		o.numAttempts++
		timeout := o.deadline - o.client.now()
		timeout -= min(timeout/10, deadlineMargin)
		t.retried = o.retry.Ambiguous()
		if o.linearizable && !o.readOnly && !t.retried { // no earlier attempt matters, and the estimate may have improved
			o.since = o.client.clock.since(o.client.now())
		}
		t.request = o.newRequest(t.retried)
		t.request.TimeoutMs = uint32(max(timeout.Milliseconds(), 1))
		t.size = t.request.SizeVT()
		t.results = o.results
		t.urgent = o.allowance.Held()
		if err := n.submit(t, o.retry.InSecondRound()); err != nil {
			t.session = nil
			o.recordCause(n, err)
			s = o.retry.OnSendFailed(errors.Is(err, errFull))
			continue
		}
		s = o.retry.OnSent()
		if o.linearizable {
			o.awaitProgress(t, t.sentAt)
			continue
		}
		hedge, silence := o.delaysOf(t)
		o.hedgeAt, o.checkAt = t.sentAt+hedge, t.sentAt+min(hedge, silence)
	}
	return s
}

// finish continues from step s until an attempt succeeds, the attempts are exhausted, or time runs
// out. It returns the successful response or an *Error.
func (o *operation) finish(ctx context.Context, s retry.Step) (*api.SessionResponse, error) {
	c := o.client
	pauseEnd := time.Duration(0)
	if s.Action == retry.Pause {
		pauseEnd = c.now() + s.Delay
	}
	for {
		if s.Action == retry.GiveUp {
			return nil, o.failure(ctx.Err())
		}
		until := o.deadline
		if s.Action == retry.Pause {
			until = min(until, pauseEnd)
		} else if o.hedgeAt != 0 {
			until = min(until, o.checkAt)
		}
		o.timer.Reset(until - c.now())
		select {
		case r := <-o.results:
			o.timer.Stop()
			next := o.onResult(r)
			if next.Action == retry.Succeed {
				o.outcomeKnown = true
				o.releasePermit(admission.Served)
				return r.response, nil
			}
			if s.Action == retry.Pause && next.Action == retry.Wait {
				continue // keep pausing
			}
			s = o.send(next)
		case <-o.timer.C:
			switch now := c.now(); {
			case len(o.results) > 0: // a result is waiting, and takes priority over the timer
			case now >= o.deadline:
				return nil, o.failure(context.DeadlineExceeded)
			case s.Action == retry.Pause && now >= pauseEnd:
				s = o.send(o.retry.OnPauseEnd())
			case s.Action == retry.Wait && o.hedgeAt != 0 && now >= o.checkAt:
				s = o.send(o.onHedgeTimer(now))
			}
		case <-ctx.Done():
			o.timer.Stop()
			return nil, o.failure(ctx.Err())
		case <-c.ctx.Done():
			o.timer.Stop()
			return nil, o.failure(errClosed)
		}
		if s.Action == retry.Pause {
			pauseEnd = c.now() + s.Delay + rand.N(s.Delay/2+1)
		}
	}
}

var errInconclusiveMismatch = errors.New("the condition did not hold for this attempt, but another attempt may have been applied")

// onResult handles the result of one attempt and returns the next step.
func (o *operation) onResult(r attemptResult) retry.Step {
	t, n := r.attempt, r.attempt.node
	if t.probe {
		o.onProgress(r)
		return retry.Step{Action: retry.Wait}
	}
	if r.err != nil {
		o.recordCause(n, r.err)
		if r.taken {
			return o.retry.OnStreamLost()
		}
		return o.retry.OnWithdrawn()
	}
	if !o.linearizable || !mayWaitForTurn(t.request) {
		n.hedge.record(r.at - t.sentAt - time.Duration(t.size+r.response.SizeVT())*delayPerByte)
	}
	switch {
	case isSuccess(t.request, r.response):
		n.onSuccess()
		v := o.retry.Classify(r.response, t.retried)
		if v != retry.OK {
			o.recordCause(n, errInconclusiveMismatch)
		}
		return o.retry.OnResponse(v, 0)
	case r.response.GetFailure() != nil:
		f, v := r.response.GetFailure(), o.retry.Classify(r.response, t.retried)
		if f.GetReason() == api.ReasonClockSkew {
			n.markSuspect()
		}
		// The outcome of one attempt is not that of the operation.
		o.recordCause(n, errors.New(strings.TrimSuffix(f.GetMessage(), "; outcome "+f.GetOutcome().String())))
		if v == retry.Overloaded && f.GetHotKey() {
			return o.retry.OnHotKey(o.candidateForHotKey(n), retry.After(f), o.deadline-o.client.now())
		}
		return o.retry.OnResponse(v, retry.After(f))
	}
	o.recordCause(n, errMalformedResponse)
	return o.retry.OnResponse(retry.Unknown, 0)
}

// candidateForHotKey returns the candidate to try after n has rejected the operation's key as hot.
// A linearizable operation or an overwrite stays with n while n is healthy, because a second
// coordinator would only compete with the first. Other operations move to the next candidate.
func (o *operation) candidateForHotKey(n *node) int {
	i := slices.Index(o.candidates[:], n)
	if (o.linearizable || o.overwrite) && n.rankAndProbe(o.key) == rankHealthy {
		return i
	}
	return i + 1
}

// isSuccess reports whether response holds the kind of result that request asks for.
func isSuccess(request *api.SessionRequest, response *api.SessionResponse) bool {
	switch request.GetOp().(type) {
	case *api.SessionRequest_Get:
		return response.GetGet() != nil
	case *api.SessionRequest_Reserve:
		return len(response.GetReserve().GetTicket()) > 0
	case *api.SessionRequest_Put, *api.SessionRequest_Delete:
		return response.GetPut() != nil
	case *api.SessionRequest_CompareAndSwap:
		return response.GetCompareAndSwap() != nil
	case *api.SessionRequest_Txn:
		return len(response.GetTxn().GetResults()) == len(request.GetTxn().GetItems())
	case *api.SessionRequest_OpStatus, *api.SessionRequest_TxnStatus:
		return response.GetOpStatus() != nil
	}
	return false
}

// delaysOf returns the hedge delay and the silence timeout of t. A node that is often slow must not
// raise its own limits, so they are at most twice those of the next candidate.
func (o *operation) delaysOf(t *attempt) (hedge, silence time.Duration) {
	hedge, silence = t.node.hedge.forSize(t.size), t.node.silence.forSize(t.size)
	i := slices.Index(o.candidates[:], t.node) + 1
	if o.linearizable || i == len(o.candidates) || o.candidates[i] == nil {
		return hedge, silence
	}
	next := o.candidates[i]
	return min(hedge, 2*next.hedge.forSize(t.size)), min(silence, 2*next.silence.forSize(t.size))
}

// onHedgeTimer is called at checkAt. If the latest attempt has outlasted its hedge delay, or if its
// node has been silent for unusually long, it marks the node as suspect and tries to hedge.
// Otherwise it schedules the next check.
func (o *operation) onHedgeTimer(now time.Duration) retry.Step {
	t := &o.attempts[o.numAttempts-1]
	if t.session == nil || t.finished() {
		o.hedgeAt = 0
		return retry.Step{Action: retry.Wait}
	}
	if now > o.checkAt+timerSlack {
		o.checkAt = now + timerSlack
		return retry.Step{Action: retry.Wait}
	}
	if o.linearizable && now < o.hedgeAt {
		o.probeProgress(t, now)
		return retry.Step{Action: retry.Wait}
	}
	n := t.node
	hedge, silence := o.delaysOf(t)
	silentAt := max(time.Duration(n.lastHeard.Load()), t.sentAt) + silence
	if now < o.hedgeAt && now < silentAt {
		o.checkAt = min(o.hedgeAt, silentAt)
		return retry.Step{Action: retry.Wait}
	}
	// Time spent queued behind the client's own in-flight limit does not count against the node.
	if t.blockedByLimit() && (now < silentAt || !o.retry.HasNextCandidate()) {
		o.hedgeAt = now + hedge
		o.checkAt = o.hedgeAt
		if now < silentAt {
			o.checkAt = min(o.hedgeAt, silentAt)
		}
		return retry.Step{Action: retry.Wait}
	}
	free := now >= o.hedgeAt && (o.linearizable || n.silentSince(t.sentAt)) && !o.client.mostNodesSuspect()
	n.markSuspect()
	// No round follows the second, so its attempts keep waiting for a slow connection.
	if !o.retry.InSecondRound() && o.withdrawIfQueued(t) {
		o.hedgeAt = 0
		return o.retry.OnWithdrawn()
	}
	next := o.retry.OnHedgeTimer(free || t.queued()) // a queued attempt has added no load
	if next.Action == retry.Wait && now < o.hedgeAt {
		// The retry budget had no token. Check again at hedgeAt, when a hedged attempt may not
		// need one.
		o.checkAt = o.hedgeAt
		return next
	}
	if next.Action == retry.Wait {
		o.hedgeAt = 0
	}
	return next
}

// withdrawIfQueued withdraws the attempt t if it is still in its queue, and reports whether it did.
// The caller must then call retry.State.OnWithdrawn.
func (o *operation) withdrawIfQueued(t *attempt) bool {
	cause := errConnecting
	if t.blockedByLimit() {
		cause = errQueued
	}
	if t.withdraw(true) {
		return false
	}
	t.session = nil
	o.recordCause(t.node, cause)
	return true
}

// recordCause remembers err as the last error from n.
func (o *operation) recordCause(n *node, err error) {
	for i := range o.causes {
		if o.causes[i].node == n {
			o.causes[i].err = err
			return
		}
	}
	o.causes = append(o.causes, cause{n, err})
}

// failure builds the error of an operation that has not succeeded. interrupted is the timeout or
// cancellation that ended it, or nil if it ran out of attempts.
func (o *operation) failure(interrupted error) *Error {
	// An attempt that is still queued was never sent, so it must not make the outcome unknown.
	for i := range o.attempts[:o.numAttempts] {
		t := &o.attempts[i]
		if t.session == nil || t.finished() {
			continue
		}
		if o.withdrawIfQueued(t) {
			o.retry.OnWithdrawn()
		}
	}
	e := &Error{Reason: api.ReasonUnavailable, Outcome: Failed}
	if o.retry.Ambiguous() && !o.readOnly {
		e.Outcome = Unknown
	}
	if o.retry.Reported().GetReason() == api.ReasonTimeout || admission.ResultOf(interrupted) == admission.Expired {
		o.releasePermit(admission.Expired)
	}
	var r *Error
	if f := o.retry.Reported(); f != nil {
		r = o.client.errorFromProto(o.key, f)
		e.Reason, e.Replicas, e.Suggestion, e.RetryAfter, e.Current = r.Reason, r.Replicas, r.Suggestion, r.RetryAfter, r.Current
		if e.Current != nil {
			o.client.clock.observeSiblings(e.Current.Siblings)
		}
	}
	e.Op, e.Key, e.OpID, e.Cause, e.Since = o.name, bytes.Clone(o.key), o.id, interrupted, o.since
	if e.Outcome == Unknown {
		e.Ticket = o.ticket
	}
	if o.outcomeKnown = e.Outcome == Failed; o.outcomeKnown && o.sequence != (core.Sequence{}) {
		e.OpID = distrib.OpID{} // the sequence will move on, so the caller must not reuse this ID
	}
	e.timedOutInQueue = o.timedOutInQueue()
	switch {
	case interrupted != nil:
		e.Reason = interruptionReason(interrupted)
	case o.shed != nil:
		e.Reason, e.RetryAfter = api.ReasonOverloaded, core.RetryAfter
	case r != nil && (r.Outcome == e.Outcome || o.readOnly):
		e.Message = r.Message // the client has nothing to add
		return e
	}
	e.Message = fmt.Sprintf("%s %q: %s; outcome %s", e.Op, e.Key, o.describeAttempts(interrupted), e.Outcome)
	switch {
	case e.Outcome == Failed:
	case e.Suggestion != "" && (r.Outcome == Unknown || r.Reason == api.ReasonTicketExpired):
		// Any other suggestion is for a write that was not applied, and may lead to a second write.
	case o.linearizable:
		e.Suggestion = fmt.Sprintf("check the status of operation %x with since %d, or retry the write with both", e.OpID[:], e.Since)
	default:
		e.Suggestion = "read the key, or retry the write with the ticket in this error"
	}
	return e
}

// describeAttempts lists the last error from each node that was tried.
func (o *operation) describeAttempts(interrupted error) string {
	for i := range o.attempts[:o.numAttempts] {
		if t := &o.attempts[i]; t.session != nil && !t.finished() {
			o.recordCause(t.node, fmt.Errorf("no answer for %s", (o.client.now()-t.sentAt).Round(time.Millisecond)))
		}
	}
	var parts []string
	if err := cmp.Or(interrupted, o.shed); err != nil {
		parts = append(parts, err.Error())
	}
	for _, c := range o.causes {
		parts = append(parts, c.node.String()+": "+c.err.Error())
	}
	if len(parts) == 0 {
		return "no node is available"
	}
	return strings.Join(parts, "; ")
}

// releasePermit tells the shedder how the operation has ended. Only the first call has an effect.
func (o *operation) releasePermit(result admission.Result) {
	o.permit.Release(time.Now(), result)
	o.permit = admission.Permit{}
}

// free withdraws all unfinished attempts and returns the operation to the pool.
func (o *operation) free() {
	for i := range o.attempts[:o.numAttempts] {
		if t := &o.attempts[i]; t.session != nil && !t.finished() {
			t.withdraw(false)
		}
	}
	o.withdrawProbe()
	o.releasePermit(admission.Ignored)
	o.allowance.Release()
	if o.keyLoad != nil {
		o.keyLoad.Add(-1)
	}
	for len(o.results) > 0 {
		<-o.results
	}
	if o.outcomeKnown && o.sequence != (core.Sequence{}) {
		o.client.sequences.Put(o.sequenceKey(), o.sequence)
	}
	if !o.readOnly {
		o.client.stale.noteWrite(o.key, o.client.now())
	}
	for _, key := range o.txnWrites {
		o.client.stale.noteWrite(key, o.client.now())
	}
	clear(o.causes)
	pool := &o.client.operations
	*o = operation{results: o.results, timer: o.timer, causes: o.causes[:0]}
	pool.Put(o)
}
