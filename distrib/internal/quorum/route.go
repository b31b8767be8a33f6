package quorum

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// registerOperation returns the put as an operation of the key's register, and sets
// p.namedInRegister. The caller must hold p.mu.
func (p *putOp) registerOperation() *register.Operation {
	op := &register.Operation{
		Kind: register.Put, ID: p.opts.Op, Value: p.value, Since: p.opts.Since, Eventual: true, Context: p.past,
		Retried: p.opts.Retried || p.state.mayHaveUnknownDot(),
	}
	if !p.opts.Overwrite {
		op.If = register.CausalMerge
	}
	if p.namedInRegister = len(p.replaces) > 0 && p.mayHaveNamedBatch(); p.namedInRegister {
		op.Context = vclock.WithUnstored(op.Context, p.replaces)
	}
	return op
}

// routeToRegister executes a put of a linearizable key through the key's register.
func (p *putOp) routeToRegister(op *register.Operation) {
	p.startRouted(*op, func(r *linear.Result, err error) {
		p.mu.Lock()
		hasVersion := len(p.record) > 0 || p.reservedDot != vclock.Dot{}
		p.mu.Unlock()
		if !hasVersion || !errors.Is(err, linear.ErrHistoryExpired) {
			p.handleRegisterResult(r, err)
			return
		}
		p.c.Go(func() { p.findInRegister(err) })
	})
}

// findInRegister resolves a put that got a dot just before its key became linearizable. The
// register may have merged and overwritten that version, and forgotten its operation since. It
// never forgets a dot. If the dot does not show that the put was applied, the put ends with
// expired.
func (p *putOp) findInRegister(expired error) {
	p.startRouted(register.Operation{Kind: register.Get}, func(r *linear.Result, err error) {
		p.mu.Lock()
		applied := err == nil && p.isAppliedIn(r.Record)
		p.mu.Unlock()
		if !applied {
			p.handleRegisterResult(nil, expired)
			return
		}
		p.handleRegisterResult(&linear.Result{Result: register.Result{Verdict: register.AlreadyApplied, Record: r.Record}}, nil)
	})
}

// isAppliedIn reports whether record has or has overwritten all that the put replicates. An
// overwrite must also have left no sibling, unless its own past covers a majority of the owners;
// see core.HasConcurrent. The caller must hold p.mu.
func (p *putOp) isAppliedIn(record core.Record) bool {
	if p.coversReservedDot(record) {
		return true
	}
	if len(p.record) == 0 {
		return false
	}
	covers := func(r core.Record) bool {
		return !slices.ContainsFunc(p.record, func(v distrib.Sibling) bool { return !vclock.Covers(r, v.Dot) })
	}
	w, n := p.readQuorum()
	if !p.opts.Overwrite || (p.state.hasDot && !p.opts.Retried && len(p.silent) == 0 && w > n/2) {
		return covers(record)
	}
	return covers(record) && !slices.ContainsFunc(vclock.Visible(record), func(v distrib.Sibling) bool { return !covers(core.Record{v}) })
}

// coversReservedDot reports whether record has or has overwritten the put's reserved version. Only
// an overwrite that consulted W owners after the put had arrived can have stored that dot. The
// record then has no version that the put had to replace. The caller must hold p.mu.
func (p *putOp) coversReservedDot(record core.Record) bool {
	return p.reservedDot != vclock.Dot{} && vclock.Covers(record, p.reservedDot)
}

// includesThisAttempt reports whether the register's result r has applied or overwritten this
// attempt of the put, and not only another one. The caller must hold p.mu.
func (p *putOp) includesThisAttempt(r *linear.Result) bool {
	return r.Verdict == register.Done || p.coversReservedDot(r.Record) || (p.hasOwnVersion() && p.isAppliedIn(r.Record))
}

// startRouted starts a register operation that ends if the put is canceled.
func (p *putOp) startRouted(op register.Operation, done func(*linear.Result, error)) {
	abandon := p.c.opts.Linear.StartAdmitted(p.key, op, done)
	p.mu.Lock()
	p.cancelRouted = append(p.cancelRouted, abandon)
	cause := p.cancelCause
	p.mu.Unlock()
	if cause != nil {
		abandon(cause)
	}
}

var errBadContext = errors.New("invalid context: its version counter is too large; use a context returned by a read")

// handleRegisterResult decides a routed put from the result of the register operation.
func (p *putOp) handleRegisterResult(r *linear.Result, err error) {
	p.mu.Lock()
	var sends []writeRequest
	defer func() { p.advance(p.c.Clock.Now(), sends, false) }()
	p.pending--
	switch {
	case err != nil:
		outcome := p.state.failureOutcome() // a replica may have stored a first write
		if errors.Is(err, linear.ErrCancelled) {
			outcome = coordinator.Failed // the register will never merge such a write
		}
		if errors.As(err, &p.routedErr) {
			err = p.routedErr.Err
			outcome = max(outcome, p.routedErr.Outcome)
		}
		if err != nil {
			err = fmt.Errorf("%w: %w", core.ErrLinearizable, err)
		} else {
			err = core.ErrLinearizable
		}
		p.decidePut(outcome, err)
	case r.Verdict == register.TooManySiblings:
		p.decidePut(coordinator.Failed, core.ErrTooManySiblings)
	case r.Verdict == register.BadContext:
		p.decidePut(coordinator.Failed, errBadContext)
	default:
		p.appliedInRegister = p.includesThisAttempt(r)
		p.result = WriteResult{Linearizable: true, UnmergedWrites: r.UnmergedWrites, Version: r.Version}
		p.setRecord(r.Record, len(vclock.Visible(r.Record)))
		if !p.state.needsMoreThanMajority() {
			p.decidePut(coordinator.OK, nil)
			return
		}
		// A read of fewer than a majority does not ask the register, so W records need the write.
		p.routed, sends = false, p.state.replicateDecided()
		if p.cancelCause != nil {
			p.decidePut(coordinator.Unknown, p.cancelCause)
		}
	}
}
