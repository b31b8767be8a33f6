package quorum

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// carry has the key's register carry out a put of a linearizable key.
func (p *putting) carry(op *register.Operation) {
	abandon := p.c.opts.Linear.StartAdmitted(p.key, *op, p.wasCarried)
	p.mu.Lock()
	p.abandon = abandon
	why := p.why
	p.mu.Unlock()
	if why != nil {
		abandon(why)
	}
}

var errBadPast = errors.New("no write can follow what its context says was seen")

// wasCarried takes what the register says of a put.
func (p *putting) wasCarried(r *linear.Result, err error) {
	p.mu.Lock()
	defer func() { p.advance(p.c.Clock.Now(), nil, false) }()
	p.open--
	switch {
	case err != nil:
		outcome := p.w.without() // a replica may have stored it
		if errors.Is(err, linear.ErrCancelled) {
			outcome = coordinator.Failed // and it will not come to light
		}
		if errors.As(err, &p.failed) {
			err = p.failed.Err
			outcome = max(outcome, p.failed.Outcome)
		}
		if err != nil {
			err = fmt.Errorf("%w: %w", core.ErrLinearizable, err)
		} else {
			err = core.ErrLinearizable
		}
		p.settlePut(outcome, err)
	case r.Verdict == register.TooManySiblings:
		p.settlePut(coordinator.Failed, core.ErrTooManySiblings)
	case r.Verdict == register.BadContext:
		p.settlePut(coordinator.Failed, errBadPast)
	default:
		p.result = WriteResult{Linearizable: true, UnmergedWrites: r.UnmergedWrites, Siblings: len(r.Record), Context: p.o.Context}
		if i := vclock.IndexOfOp(r.Record, p.o.Op); i >= 0 {
			p.result.Dot, p.result.Context = r.Record[i].Dot, r.Record[i].Context()
		}
		p.settlePut(coordinator.OK, nil)
	}
}
