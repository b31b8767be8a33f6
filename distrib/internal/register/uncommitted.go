package register

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/mutants"
)

// takes reports whether an operation can be answered Uncommitted.
func (o *Operation) takes() bool {
	return o.AllowUncommitted && (o.Kind == Get || o.Kind == Put && !o.Retried && o.If != Always && o.If != CausalMerge)
}

// ahead is what the key will hold behind all that is under way or waits; known is false where the last value is not known.
func (p *Proposer) ahead(now distrib.Timestamp) (v Value, known bool) {
	switch {
	case p.phase == accepting:
		v = p.proposed
	case p.phase == idle && p.ready:
		v = p.base
	default:
		return v, false
	}
	ops := make([]Operation, len(p.queue))
	for i := range p.queue {
		ops[i] = p.queue[i].Operation
	}
	v, _, _ = Apply(v, max(p.last, now), ops)
	return v, true
}

// tellable reports whether what a key will hold can be told by the name of who has written it. Its dot is no name: if it is not decided,
// another version may be given it.
func (v *Value) tellable() bool {
	return len(v.Record) == 0 || len(v.Record) == 1 && v.Record[0].Op != distrib.OpID{}
}

// linesUp takes an operation that is to be told what the key will hold, and reports whether it did: not where nothing can be told, or where
// its condition holds, so that it is part of what is told to others.
func (p *Proposer) linesUp(now distrib.Timestamp, o *Operation) bool {
	v, known := p.ahead(now)
	if !known || !v.tellable() {
		return false
	}
	if o.Kind == Put {
		if o.follows(p.shown) { // who was told has come back
			p.told = 0
		}
		if v.has(o.ID) || v.holds(o, max(p.last, now)) == Done {
			return false
		}
	}
	p.line = append(slices.Clip(p.line), *o)
	return true
}

// show tells the first in the line what the key will hold, unless one who was told that before is still about to come back.
func (p *Proposer) show(now distrib.Timestamp, e *Effects) {
	if p.told > 0 || len(p.line) == 0 {
		return
	}
	v, known := p.ahead(now)
	switch {
	case known && v.tellable():
		verdict := Uncommitted
		if mutants.Enabled(mutants.ReadUncommitted) {
			verdict = map[Kind]Verdict{Get: Done, Put: Mismatch}[p.line[0].Kind]
		}
		e.Results = append(e.Results, Result{Op: p.line[0].ID, Outcome: OK, Verdict: verdict, Record: v.Record})
		p.line, p.told, p.shown = p.line[1:], 1, distrib.OpID{}
		if len(v.Record) > 0 {
			p.shown = v.Record[0].Op
		}
	case known || p.phase == idle:
		p.dissolve()
		p.start(now, e)
	}
}

// follows reports whether o is what comes of being told that the operation of that name will have written what is there; zero: none will.
func (o *Operation) follows(name distrib.OpID) bool {
	return o.If == IfWritten && bytes.Equal(o.Expect, name[:]) || o.If == IfAbsent && name == distrib.OpID{}
}

// awaitRounds is how many rounds may end until who was told what the key will hold is not waited for any more, where others go on.
const awaitRounds = 8

// awaitTold takes that a round has ended.
func (p *Proposer) awaitTold() {
	if p.told > 0 {
		p.told = (p.told + 1) % (awaitRounds + 2)
	}
}

// dissolve makes those in the line operations like others.
func (p *Proposer) dissolve() {
	for _, o := range p.line {
		p.queue = append(p.queue, waiting{Operation: o})
	}
	p.line, p.told = nil, 0
}
