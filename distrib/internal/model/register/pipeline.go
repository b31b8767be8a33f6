package register

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// canPipeline reports whether o may receive the verdict Uncommitted.
func (o *Operation) canPipeline() bool {
	return o.AllowUncommitted && (o.Kind == Get || (o.Kind == Put && !o.Retried && o.If != Always))
}

// speculativeValue returns the value that o would find after all proposed and queued operations.
// known is false if the proposer does not know the latest value.
func (p *Proposer) speculativeValue(now distrib.Timestamp, o *Operation) (v Value, known bool) {
	pending := p.queue
	switch {
	case p.phase == accepting:
		v = p.proposed
	case p.ready && (p.phase == idle || p.phase == querying):
		v, pending = p.base, slices.Concat(p.round, p.queue)
	default:
		return v, false
	}
	ops := make([]Operation, len(pending))
	for i := range pending {
		ops[i] = pending[i].Operation
	}
	v, _, _ = Apply(v, now, ops)
	v.expire(o.Earliest)
	return v, true
}

// hasSingleWriter reports whether the record is empty or has one version with an operation ID, so
// that a later write can refer to it. The dot cannot serve that purpose: if the version is not
// decided, its dot may be issued again. A held key has a writer that is not known yet.
func (v *Value) hasSingleWriter() bool {
	return v.Intent == nil && (len(v.Record) == 0 || (len(v.Record) == 1 && v.Record[0].Op != distrib.OpID{}))
}

// enqueuePipelined queues o to receive an uncommitted value, and reports whether it did. It returns
// false if there is no usable speculative value. It also returns false for a Put whose condition
// holds on that value, because the Put then becomes part of the value that later operations see.
//
// The pipeline is suspended while a client that needs a committed value waits for its turn. All
// clients then share one queue, and neither kind can starve the other.
func (p *Proposer) enqueuePipelined(now distrib.Timestamp, o *Operation) bool {
	if slices.ContainsFunc(p.failed, func(l failedCAS) bool { return !l.AllowUncommitted }) {
		return false
	}
	v, known := p.speculativeValue(now, o)
	if !known || !v.hasSingleWriter() {
		return false
	}
	if o.Kind == Put {
		if o.buildsOn(p.pipelineTip) { // the awaited client has submitted its write
			p.pipelineWait = 0
		}
		if v.knowsOp(o.ID) || v.checkCondition(o) == Done {
			return false
		}
	}
	p.pipeline = append(slices.Clip(p.pipeline), *o)
	return true
}

// advancePipeline returns the speculative value to the first operation in the pipeline, unless the
// proposer is still waiting for the previous client's write.
func (p *Proposer) advancePipeline(now distrib.Timestamp, e *Effects) {
	if p.pipelineWait > 0 || len(p.pipeline) == 0 {
		return
	}
	v, known := p.speculativeValue(now, &p.pipeline[0])
	switch {
	case known && v.hasSingleWriter():
		verdict := Uncommitted
		if mutants.Enabled(mutants.ReadUncommitted) {
			verdict = map[Kind]Verdict{Get: Done, Put: Mismatch}[p.pipeline[0].Kind]
		}
		e.Results = append(e.Results, Result{Op: p.pipeline[0].ID, Outcome: OK, Verdict: verdict, Record: v.Record})
		p.pipeline, p.pipelineWait, p.pipelineTip = p.pipeline[1:], 1, distrib.OpID{}
		if len(v.Record) > 0 {
			p.pipelineTip = v.Record[0].Op
		}
	case known || p.phase == idle:
		p.flushPipeline()
		p.start(now, e)
	}
}

// buildsOn reports whether o is conditional on the write with the given ID. A zero ID stands for an
// empty record.
func (o *Operation) buildsOn(id distrib.OpID) bool {
	return (o.If == IfWritten && bytes.Equal(o.Expect, id[:])) || (o.If == IfAbsent && id == distrib.OpID{})
}

// maxPipelineWaitRounds is the number of rounds of other operations for which the pipeline waits
// for a client's write before it moves on.
const maxPipelineWaitRounds = 8

// agePipelineWait counts a completed round against maxPipelineWaitRounds.
func (p *Proposer) agePipelineWait() {
	if p.pipelineWait > 0 {
		p.pipelineWait = (p.pipelineWait + 1) % (maxPipelineWaitRounds + 2)
	}
}

// flushPipeline moves the pipelined operations to the ordinary queue.
func (p *Proposer) flushPipeline() {
	for _, o := range p.pipeline {
		p.queue = append(p.queue, pendingOp{Operation: o})
	}
	p.pipeline, p.pipelineWait = nil, 0
}
