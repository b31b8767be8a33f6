package register

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

// failedCAS is a conditional write whose condition failed and whose result is being held back. See
// "Contention" in the package comment.
type failedCAS struct {
	Operation
	result Result // as of the round in which it failed
}

// ReadModifyWrite reports whether o is a write that is conditional on a value that its client has
// read.
func (o *Operation) ReadModifyWrite() bool {
	return o.Kind == Put && (o.If == IfValue || o.If == IfContextDescends || o.If == IfWritten)
}

// likelyToRetry reports whether the client is likely to retry immediately against the current value
// if o fails. If many clients did so at once, all but one would fail again.
func (o *Operation) likelyToRetry() bool { return o.ReadModifyWrite() && !o.Retried }

// holdFailure holds back the result of a failed write. It goes behind the writes whose clients have
// lost at least as often.
func (p *Proposer) holdFailure(o Operation, r Result) {
	i := len(p.failed)
	for i > 0 && max(p.failed[i-1].Attempt, 1) < o.Attempt {
		i--
	}
	p.failed = slices.Insert(p.failed, i, failedCAS{o, r})
	if !o.AllowUncommitted {
		p.flushPipeline()
	}
}

// HasDeferred reports whether the proposer is holding operations back and has no write in progress
// that would release them. If so, the caller must call ReleaseFailed soon.
func (p *Proposer) HasDeferred() bool {
	return (p.phase == idle && len(p.failed)+len(p.queue)+len(p.pipeline) > 0) || (len(p.failed) > 0 && p.onlyReading())
}

// onlyReading reports whether the proposer awaits the replies to a Query that no write is expected
// to follow.
func (p *Proposer) onlyReading() bool {
	return p.phase == querying &&
		!slices.ContainsFunc(p.round, func(w pendingOp) bool { return w.Kind == Put && p.latest.checkCondition(&w.Operation) == Done })
}

// ReleaseFailed resumes the operations that are being held back, because the clients answered
// earlier have not retried. Each consecutive call releases twice as many failed writes.
func (p *Proposer) ReleaseFailed(now distrib.Timestamp) (e Effects) {
	if p.HasDeferred() {
		p.releaseBatch = min(2*p.releaseBatch, maxOpsPerRound)
		p.releaseSome(p.releaseBatch, &e)
		for i := range p.queue {
			p.queue[i].duringAccept = false
		}
		p.pipelineWait = 0
		p.start(now, &e)
		p.advancePipeline(now, &e)
	}
	return e
}

// allArrivedDuringAccept reports whether the round, which changes nothing, consists only of failed
// conditional puts that arrived while an Accept was in flight and whose clients are likely to
// retry. Another write is then likely to follow soon. Its round can answer them, which saves a
// Query.
func (p *Proposer) allArrivedDuringAccept() bool {
	return !slices.ContainsFunc(p.round, func(w pendingOp) bool { return !w.duringAccept || !w.likelyToRetry() })
}

// releaseSome answers the first limit failed writes with the value of the last round. That is
// linearizable, because it was the latest value at some point after they arrived. A write is queued
// again instead if its condition now holds, or if a version has expired.
func (p *Proposer) releaseSome(limit int, e *Effects) {
	n := min(limit, len(p.failed))
	for _, l := range p.failed[:n] {
		if p.latest.Intent != nil { // its transaction may have committed and replaced that value
			e.Results = append(e.Results, l.result)
			continue
		}
		verdict := p.latest.checkCondition(&l.Operation)
		if latest := p.latest; verdict == Done || latest.expire(l.Earliest) {
			p.queue = append(p.queue, pendingOp{Operation: l.Operation})
			continue
		}
		l.result.Verdict, l.result.Record, l.result.Version = verdict, p.latest.Record, p.latest.Version
		e.Results = append(e.Results, l.result)
	}
	p.failed = p.failed[n:]
}

// releaseAll answers all failed writes with the results from the rounds in which they failed.
func (p *Proposer) releaseAll(e *Effects) {
	for _, l := range p.failed {
		e.Results = append(e.Results, l.result)
	}
	p.failed = nil
}
