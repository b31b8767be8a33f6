package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/antientropy"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

var _ core.RegisterTransport = transport{}

// StartStep implements core.RegisterTransport.
func (t transport) StartStep(deadline time.Time, to uint64, key, request []byte, done func(reply []byte, err error)) {
	request = bytes.Clone(request) // the request may arrive after done has been called
	t.p.sendAsync(deadline, to, "step", t.p.w.copies(), t.p.withAdmission(func(q *process, reply func(any, error)) { q.startStep(key, request, reply) }), func(reply any, err error) {
		b, _ := reply.([]byte)
		done(b, err)
	})
}

// StartLearn implements core.RegisterTransport.
func (t transport) StartLearn(deadline time.Time, to uint64, decisions []byte, done func(lagging []byte, err error)) {
	decisions = bytes.Clone(decisions)
	t.p.send(deadline, to, "learn", func(q *process) (any, error) { return q.learn(decisions) }, func(lagging any, err error) {
		b, _ := lagging.([]byte)
		done(b, err)
	})
}

// StartOperate implements core.RegisterTransport.
func (t transport) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func(result []byte, err error)) {
	left := deadline.Sub(t.p.now())
	t.p.sendAsync(deadline, to, "operate", 1, t.p.withAdmission(func(q *process, reply func(any, error)) {
		q.linear.StartForwarded(q.now().Add(left), key, operation, func(result []byte, err error) { reply(result, err) })
	}), func(result any, err error) {
		b, _ := result.([]byte)
		done(b, err)
	})
}

// startStep handles an acceptor request. It mirrors the StartStep handler in package node.
func (p *process) startStep(key, request []byte, done func(reply any, err error)) {
	v, release := p.rebalancer.View()
	reply, durable, err := p.step(v, key, request)
	if err != nil || durable {
		release()
		done(reply, err)
		return
	}
	p.syncAsync(func(err error) {
		release()
		done(reply, err)
	})
}

func (p *process) step(v *ring.View, key, request []byte) (reply []byte, durable bool, err error) {
	q, err := register.DecodeRequest(request)
	if err != nil {
		return nil, false, err
	}
	if err := p.hlc.Observe(q.Ballot.Time); err != nil {
		p.w.stats.FutureBallots++
		return nil, false, fmt.Errorf("%w: %w", err, core.ErrRefused)
	}
	if p.registers.Lost() {
		return nil, false, replica.ErrRegisterRebuilding
	}
	r, durable, err := p.data.Step(key, p.registers.Fence(v.Epoch()), p.registers.RejoinEpoch(), &q)
	if err != nil {
		return nil, false, err
	}
	return register.AppendReply(nil, &r), durable, nil
}

// learn applies decided values. It mirrors the Learn handler in package node.
func (p *process) learn(decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	if err != nil {
		return nil, err
	}
	if p.registers.Lost() {
		return nil, replica.ErrRegisterRebuilding
	}
	lagging, err := p.data.Learn(list)
	if err != nil {
		return nil, err
	}
	return register.AppendLagging(nil, lagging), nil
}

// restoreRegisters retries until a process that lost its store has copied its registers back. It
// mirrors Node.restoreRegisters.
func (p *process) restoreRegisters() {
	if p.registers.RejoinEpoch() == 0 {
		return
	}
	var err error
	p.spawn(func(ctx context.Context) { err = p.tryRestoreRegisters(ctx) }, func() {
		if err != nil {
			p.w.trace("restore failed", p.n.id, 0, err)
			p.after(p.w.between(100*time.Millisecond, time.Second), p.restoreRegisters)
		}
	})
}

// tryRestoreRegisters mirrors Node.tryRestoreRegisters.
func (p *process) tryRestoreRegisters(ctx context.Context) error {
	if p.registers.Lost() {
		if err := p.rejoin(ctx); err != nil {
			return err
		}
	}
	own, _ := p.segments(antientropy.TokenRange{Last: maxToken})
	fenced := map[uint64]error{}
	for _, s := range own {
		if err := p.copyRegisters(ctx, s, fenced); err != nil {
			return err
		}
	}
	mustNot(p.data.Sync())
	p.w.trace("restored", p.n.id, p.registers.RejoinEpoch())
	mustNot(p.registers.MarkRestored())
	return nil
}

// rejoin starts a new epoch and records it as the rejoin epoch. It mirrors Node.rejoin.
func (p *process) rejoin(ctx context.Context) error {
	if !p.joined {
		err := p.updateTopology(ctx, func(t *core.Topology) *core.Topology {
			next := *t
			next.Epoch++
			return &next
		})
		if err != nil {
			return err
		}
	}
	return p.registers.Rejoin(p.topology.Epoch)
}

// copyRegisters mirrors Node.copyRegisters.
func (p *process) copyRegisters(ctx context.Context, s ring.Segment, fenced map[uint64]error) error {
	var missing error
	left := min(len(s.Nodes)-len(s.Nodes)/2, len(s.Nodes)-1)
	for _, id := range s.Nodes {
		if id == p.n.id {
			continue
		}
		err, asked := fenced[id]
		if !asked {
			err = p.checkFenced(ctx, id)
			fenced[id] = err
		}
		if err == nil {
			err = antientropy.CopyRegisters(ctx, taskTransport{p}, id, s.First.Hi, s.Last.Hi, nil, func(key, state []byte) error {
				_, err := p.data.Adopt(key, state)
				return err
			})
		}
		if err != nil {
			missing = errors.Join(missing, err)
			continue
		}
		left--
	}
	if left > 0 {
		return missing
	}
	return nil
}

// checkFenced returns an error if node id may still be executing requests from before this node
// rejoined. It mirrors Node.checkFenced.
func (p *process) checkFenced(ctx context.Context, id uint64) error {
	r, err := p.queryStage(ctx, core.Member{ID: id}, &api.StageRequest{Epoch: p.topology.Epoch})
	if err == nil && r.OldestEpoch < p.registers.RejoinEpoch() {
		err = fmt.Errorf("node %d is still running operations from epoch %d", id, r.OldestEpoch)
	}
	return err
}
