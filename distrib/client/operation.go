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
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// operation is one call of the client, with all of its attempts. The caller's goroutine drives it:
//
//  1. newOperation takes it from a pool, and the caller sets newRequest.
//  2. start picks the candidate nodes and submits the first attempt to a session.
//  3. finish waits for responses and timers, passes these events to the retryState, and carries
//     out the steps that it returns.
//  4. free withdraws the unfinished attempts and returns the operation to the pool.
type operation struct {
	client *Client
	name   string // for error messages
	key    []byte // a copy of the caller's key
	// newRequest returns the request for one attempt. retried is set if an earlier attempt may
	// have been applied.
	newRequest    func(retried bool) *api.SessionRequest
	id            distrib.OpID
	read          bool // the operation writes no value, so its outcome is never Unknown
	linearizable  bool
	overwrite     bool              // a put or delete without a context
	callerRetried bool              // an earlier call with the same ID may have been applied
	since         distrib.Timestamp // for a write, the cluster time before any attempt was applied
	sequence      core.Sequence     // the source of id, or zero if id is not from a sequence
	outcomeKnown  bool              // the operation succeeded or definitely failed
	stale         staleGet

	retry       retryState
	candidates  [maxCandidates]*node
	attempts    [maxAttempts]attempt
	numAttempts int
	progress    *attempt // the unanswered progress probe, if any; see progress.go
	results     chan attemptResult
	timer       *time.Timer

	// These times are on the scale of Client.now.
	deadline time.Duration
	hedgeAt  time.Duration // when the latest attempt outlasts its hedge delay; 0 disables hedging
	checkAt  time.Duration // when to call onHedgeTimer next, which may be before hedgeAt

	causes   []cause // the last error from each node
	reported *Error  // the last failure that a node reported, preferring the outcome Unknown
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

var operations = sync.Pool{New: func() any {
	t := time.NewTimer(time.Hour)
	t.Stop()
	return &operation{results: make(chan attemptResult, maxAttempts+maxProbeResults), timer: t}
}}

// newOperation returns an operation on a copy of key. The caller must call free.
func (c *Client) newOperation(name string, key []byte) *operation {
	o := operations.Get().(*operation)
	o.client, o.name, o.key = c, name, bytes.Clone(key)
	return o
}

// initWrite sets up the operation as a write, from the options that the caller passed. It returns a
// copy of the operation ID for use in requests. If id is zero, a linearizable write gets the next
// ID of a sequence, and any other write gets a random ID.
func (o *operation) initWrite(linearizable bool, id distrib.OpID, retried bool, since distrib.Timestamp) []byte {
	c := o.client
	switch {
	case id != distrib.OpID{}:
	case linearizable:
		o.sequence = c.sequences.get(o.key)
		id = o.sequence.Next()
	default:
		id = randomOpID()
	}
	o.id, o.linearizable, o.callerRetried = id, linearizable, retried
	if retried {
		o.since = since
	}
	return id[:]
}

// run carries out the operation and returns the successful response.
func (o *operation) run(ctx context.Context) (*api.SessionResponse, error) {
	return o.finish(ctx, o.start(ctx))
}

// start submits the first attempt without blocking. The caller passes the result to finish.
func (o *operation) start(ctx context.Context) step {
	c := o.client
	c.throttler.deposit()
	now := c.now()
	o.deadline = now + c.opts.Timeout
	if d, ok := ctx.Deadline(); ok {
		o.deadline = min(o.deadline, now+time.Until(d))
	}
	n := c.view.Load().candidates(c, o.key, o.linearizable || o.overwrite, o.stale.spread, &o.candidates)
	o.retry = retryState{candidates: n, attemptsLeft: maxAttempts, takeToken: c.throttler.take}
	if err := ctx.Err(); err != nil {
		o.retry.attemptsLeft = 0
	}
	return o.send(o.retry.start())
}

// send carries out s and the following steps for as long as they are sends. It returns the first
// step that is not.
func (o *operation) send(s step) step {
	for s.action == actionSend {
		n := o.candidates[s.candidate]
		t := &o.attempts[o.numAttempts]
		o.numAttempts++
		timeout := o.deadline - o.client.now()
		timeout -= min(timeout/10, deadlineMargin)
		t.retried = o.callerRetried || o.retry.outcome() == Unknown
		if !o.read && !t.retried { // no earlier attempt matters, and the estimate may have improved
			o.since = o.client.clock.since(o.client.now(), o.linearizable)
		}
		t.request = o.newRequest(t.retried)
		t.request.TimeoutMs = uint32(max(timeout.Milliseconds(), 1))
		t.size, t.results = t.request.SizeVT(), o.results
		if err := n.submit(t, o.retry.secondRound); err != nil {
			t.session = nil
			o.recordCause(n, err)
			s = o.retry.onSendFailed(errors.Is(err, errFull))
			continue
		}
		s = o.retry.onSent()
		if o.linearizable {
			o.awaitProgress(t, t.sentAt)
			continue
		}
		o.hedgeAt = t.sentAt + n.hedge.forSize(t.size)
		o.checkAt = min(o.hedgeAt, t.sentAt+n.silence.forSize(t.size))
	}
	return s
}

// finish continues from step s until an attempt succeeds, the attempts are exhausted, or time runs
// out. It returns the successful response or an *Error.
func (o *operation) finish(ctx context.Context, s step) (*api.SessionResponse, error) {
	c := o.client
	pauseEnd := time.Duration(0)
	if s.action == actionPause {
		pauseEnd = c.now() + s.delay
	}
	for {
		if s.action == actionGiveUp {
			return nil, o.failure(ctx.Err())
		}
		until := o.deadline
		if s.action == actionPause {
			until = min(until, pauseEnd)
		} else if o.hedgeAt != 0 {
			until = min(until, o.checkAt)
		}
		o.timer.Reset(until - c.now())
		select {
		case r := <-o.results:
			o.timer.Stop()
			next := o.onResult(r)
			if next.action == actionSucceed {
				o.outcomeKnown = true
				return r.response, nil
			}
			if s.action == actionPause && next.action == actionWait {
				continue // keep pausing
			}
			s = o.send(next)
		case <-o.timer.C:
			switch now := c.now(); {
			case len(o.results) > 0: // a result is waiting, and takes priority over the timer
			case now >= o.deadline:
				return nil, o.failure(context.DeadlineExceeded)
			case s.action == actionPause && now >= pauseEnd:
				s = o.send(o.retry.onPauseEnd())
			case s.action == actionWait && o.hedgeAt != 0 && now >= o.checkAt:
				s = o.send(o.onHedgeTimer(now))
			}
		case <-ctx.Done():
			o.timer.Stop()
			return nil, o.failure(ctx.Err())
		case <-c.ctx.Done():
			o.timer.Stop()
			return nil, o.failure(errClosed)
		}
		if s.action == actionPause {
			pauseEnd = c.now() + s.delay + rand.N(s.delay/2+1)
		}
	}
}

var errInconclusiveMismatch = errors.New("the condition did not hold for this attempt, but another attempt may have been applied")

// onResult handles the result of one attempt and returns the next step.
func (o *operation) onResult(r attemptResult) step {
	t, n := r.attempt, r.attempt.node
	if t.probe {
		o.onProgress(r)
		return step{action: actionWait}
	}
	if r.err != nil {
		o.recordCause(n, r.err)
		if r.taken {
			return o.retry.onStreamLost()
		}
		return o.retry.onWithdrawn()
	}
	if !o.linearizable || !mayWaitForTurn(t.request) {
		n.hedge.record(r.at - t.sentAt - time.Duration(t.size+r.response.SizeVT())*delayPerByte)
	}
	switch {
	case isSuccess(t.request, r.response):
		n.clearSuspect()
		if swap := r.response.GetCompareAndSwap(); swap != nil && !swap.GetSwapped() && !o.mismatchIsFinal(t) {
			o.recordCause(n, errInconclusiveMismatch)
			return o.retry.onResponse(verdictFailed, 0)
		}
		return o.retry.onResponse(verdictOK, 0)
	case r.response.GetFailure() != nil:
		e := o.client.errorFromProto(o.key, r.response.GetFailure())
		v := o.classify(e, t)
		switch {
		case e.Reason == api.ReasonClockSkew: // any other node's failure says more about the operation
			n.markSuspect()
			o.reported = cmp.Or(o.reported, e)
		case o.reported == nil, o.reported.Outcome == Failed, e.Outcome == Unknown, v == verdictAborted:
			o.reported = e
		}
		o.recordCause(n, errors.New(e.Message))
		retryAfter := max(e.RetryAfter, 10*time.Millisecond)
		if v == verdictOverloaded && r.response.GetFailure().GetHotKey() {
			return o.retry.onHotKey(o.candidateForHotKey(n), retryAfter, o.deadline-o.client.now())
		}
		return o.retry.onResponse(v, retryAfter)
	}
	o.recordCause(n, errMalformedResponse)
	return o.retry.onResponse(verdictUnknown, 0)
}

// candidateForHotKey returns the candidate to try after n has rejected the operation's key as hot.
// A linearizable operation or an overwrite stays with n while n is healthy, because a second
// coordinator would only compete with the first. Other operations move to the next candidate.
func (o *operation) candidateForHotKey(n *node) int {
	i := slices.Index(o.candidates[:], n)
	if (o.linearizable || o.overwrite) && n.rank(o.key) == 0 {
		return i
	}
	return i + 1
}

// isSuccess reports whether response holds the kind of result that request asks for.
func isSuccess(request *api.SessionRequest, response *api.SessionResponse) bool {
	switch request.GetOp().(type) {
	case *api.SessionRequest_Get:
		return response.GetGet() != nil
	case *api.SessionRequest_Put, *api.SessionRequest_Delete:
		return response.GetPut() != nil
	case *api.SessionRequest_CompareAndSwap:
		return response.GetCompareAndSwap() != nil
	case *api.SessionRequest_OpStatus:
		return response.GetOpStatus() != nil
	}
	return false
}

// mismatchIsFinal reports whether a mismatch found by t proves that no attempt of the operation
// will be applied. That is true if no other attempt can be applied anyway. It is also true if t was
// marked as a retry, because the register then aborts the operation ID.
func (o *operation) mismatchIsFinal(t *attempt) bool {
	return t.retried || !o.retry.otherAttemptMayApply()
}

// classify returns the verdict for the failure e of attempt t.
func (o *operation) classify(e *Error, t *attempt) verdict {
	switch {
	case e.Reason == api.ReasonAborted, e.Reason == api.ReasonMismatch && o.mismatchIsFinal(t):
		return verdictAborted
	case e.Reason == api.ReasonHistoryExpired:
		return verdictHistoryExpired
	case e.Outcome == Unknown && !o.read:
		return verdictUnknown
	}
	switch e.Reason {
	case api.ReasonInvalidArgument, api.ReasonPermissionDenied, api.ReasonTooLarge, api.ReasonTooManySiblings, api.ReasonUnimplemented:
		if o.read { // there is no need to wait for the other attempts
			return verdictAborted
		}
		return verdictRejected
	case api.ReasonOverloaded:
		return verdictOverloaded
	}
	return verdictFailed
}

// onHedgeTimer is called at checkAt. If the latest attempt has outlasted its hedge delay, or if its
// node has been silent for unusually long, it marks the node as suspect and tries to hedge.
// Otherwise it schedules the next check.
func (o *operation) onHedgeTimer(now time.Duration) step {
	t := &o.attempts[o.numAttempts-1]
	if t.session == nil || t.finished() {
		o.hedgeAt = 0
		return step{action: actionWait}
	}
	if now > o.checkAt+timerSlack {
		o.checkAt = now + timerSlack
		return step{action: actionWait}
	}
	if o.linearizable && now < o.hedgeAt {
		o.probeProgress(t, now)
		return step{action: actionWait}
	}
	n := t.node
	silentAt := max(time.Duration(n.lastHeard.Load()), t.sentAt) + n.silence.forSize(t.size)
	if now < o.hedgeAt && now < silentAt {
		o.checkAt = min(o.hedgeAt, silentAt)
		return step{action: actionWait}
	}
	// Time spent queued behind the client's own in-flight limit does not count against the node.
	if t.blockedByLimit() && (now < silentAt || !o.retry.hasNextCandidate()) {
		o.hedgeAt = now + n.hedge.forSize(t.size)
		o.checkAt = min(o.hedgeAt, silentAt)
		return step{action: actionWait}
	}
	free := now >= o.hedgeAt && (o.linearizable || n.silentSince(t.sentAt)) && !o.client.mostNodesSuspect()
	n.markSuspect()
	if !t.withdraw(true) {
		o.hedgeAt = 0
		o.recordCause(n, errConnecting)
		return o.retry.onWithdrawn()
	}
	next := o.retry.onHedgeTimer(free)
	if next.action == actionWait && now < o.hedgeAt {
		// The retry throttler had no token. Check again at hedgeAt, when a hedged attempt may not
		// need one.
		o.checkAt = o.hedgeAt
		return next
	}
	if next.action == actionWait {
		o.hedgeAt = 0
	}
	return next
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
	e := &Error{Reason: api.ReasonUnavailable, Outcome: o.retry.outcome()}
	if o.read {
		e.Outcome = Failed
	}
	if r := o.reported; r != nil {
		e.Reason, e.Replicas, e.Suggestion, e.RetryAfter, e.Current = r.Reason, r.Replicas, r.Suggestion, r.RetryAfter, r.Current
		if e.Current != nil {
			o.client.clock.observeSiblings(e.Current.Siblings)
		}
	}
	e.Op, e.Key, e.OpID, e.Cause, e.Linearizable, e.Since = o.name, bytes.Clone(o.key), o.id, interrupted, o.linearizable, o.since
	if o.outcomeKnown = e.Outcome == Failed; o.outcomeKnown && o.sequence != (core.Sequence{}) {
		e.OpID = distrib.OpID{} // the sequence will move on, so the caller must not reuse this ID
	}
	switch {
	case interrupted != nil:
		e.Reason = interruptionReason(interrupted)
	case o.reported != nil && (o.reported.Outcome == e.Outcome || o.read):
		e.Message = o.reported.Message // the client has nothing to add
		return e
	}
	e.Message = fmt.Sprintf("%s %q: %s; outcome %s", e.Op, e.Key, o.describeAttempts(interrupted), e.Outcome)
	if e.Outcome == Unknown && e.Suggestion == "" {
		e.Suggestion = fmt.Sprintf("check the status of operation %x, or retry the write with the same operation ID", e.OpID[:])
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
	if interrupted != nil {
		parts = append(parts, interrupted.Error())
	}
	for _, c := range o.causes {
		parts = append(parts, c.node.String()+": "+c.err.Error())
	}
	if len(parts) == 0 {
		return "no node is available"
	}
	return strings.Join(parts, "; ")
}

// free withdraws all unfinished attempts and returns the operation to the pool.
func (o *operation) free() {
	for i := range o.attempts[:o.numAttempts] {
		if t := &o.attempts[i]; t.session != nil && !t.finished() {
			t.withdraw(false)
		}
	}
	o.withdrawProbe()
	for len(o.results) > 0 {
		<-o.results
	}
	if o.outcomeKnown && o.sequence != (core.Sequence{}) {
		o.client.sequences.put(o.key, o.sequence)
	}
	if !o.read {
		o.client.stale.noteWrite(o.key, o.client.now())
	}
	clear(o.causes)
	*o = operation{results: o.results, timer: o.timer, causes: o.causes[:0]}
	operations.Put(o)
}
