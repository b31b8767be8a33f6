package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/replica"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// link is the transport of one node.
type link struct {
	*cluster
	from uint64
}

var errLost = errors.New("the connection broke")

// deliver simulates the network for one request. It returns the target node, the error that
// prevents delivery and the error that replaces the reply.
func (l *link) deliver(ctx context.Context, to uint64) (*node, error, error) {
	l.mu.Lock()
	cut, down := l.cut[[2]uint64{l.from, to}], l.down[to]
	delay := time.Duration(l.rng.IntN(5000)) * time.Microsecond
	if l.slow[to] > 0 {
		delay = l.slow[to]
	}
	var request, answer error
	if l.lossy && l.from != to {
		switch l.rng.IntN(10) {
		case 0:
			request = errLost
		case 1:
			answer = errLost
		case 2:
			request = core.ErrRefused
		}
	}
	switch {
	case l.overloaded[to]:
		request = fmt.Errorf("full: %w", core.ErrOverloaded)
	case l.unreachable[to]:
		request = core.ErrUnreachable
	}
	l.mu.Unlock()
	if cut {
		<-ctx.Done()
		return nil, ctx.Err(), nil
	}
	if l.from != to || delay >= time.Second {
		time.Sleep(delay)
	}
	if down {
		request = core.ErrUnreachable
	}
	return l.nodes[to], request, answer
}

func (l *link) Put(ctx context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	l.mu.Lock()
	held, late := l.blocked[to], time.Duration(0)
	if l.from != to {
		late = l.putDelay[to]
	}
	l.writes++
	l.mu.Unlock()
	time.Sleep(late)
	if held != nil {
		<-held // ignores ctx, like a paused process
	}
	n, request, answer := l.deliver(ctx, to)
	if request != nil {
		return nil, request
	}
	if r.HintFor != 0 {
		reply, err := n.hints.Put(r)
		return reply, errors.Join(err, answer)
	}
	w, err := n.replica.Put(r.Key, replica.WriteOf(r))
	return &core.PutReply{Sibling: w.Sibling, Siblings: w.Siblings}, errors.Join(err, answer)
}

func (l *link) Merge(ctx context.Context, to uint64, r *core.MergeRequest) error {
	l.mu.Lock()
	l.writes++
	l.mu.Unlock()
	n, request, answer := l.deliver(ctx, to)
	if request != nil {
		return request
	}
	if r.HintFor != 0 {
		return errors.Join(n.hints.Merge(r), answer)
	}
	merge := n.replica.Merge
	if r.Eventual {
		merge = n.replica.MergeEventual
	}
	if r.Conditional {
		merge = n.replica.MergeIfCovers
	}
	_, err := merge(r.Key, r.Record, r.Sync)
	return errors.Join(err, answer)
}

func (l *link) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	l.mu.Lock()
	l.reads++
	lost := l.losesReads[to]
	l.mu.Unlock()
	if lost {
		return nil, errLost
	}
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return nil, err
	}
	if r.HintFor == 0 {
		if n.rebuilding && !r.AllowIncomplete {
			return nil, core.ErrRefused
		}
		return n.replica.Answer(r)
	}
	record, err := n.hints.Read(r)
	if r.Digest {
		return &core.ReadReply{Dots: vclock.Dots(record)}, err
	}
	return &core.ReadReply{Record: record}, err
}

// StartStep implements core.RegisterTransport.
func (l *link) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	request = slices.Clone(request)
	l.start(deadline, to, func(n *node) ([]byte, error) { return n.step(key, request) }, done)
}

// StartLearn implements core.RegisterTransport.
func (l *link) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	decisions = slices.Clone(decisions)
	l.mu.Lock()
	lost := l.losesCommits
	l.mu.Unlock()
	if lost {
		done(nil, errLost)
		return
	}
	l.start(deadline, to, func(n *node) ([]byte, error) { return n.learn(decisions) }, done)
}

// start sends a request to an acceptor.
func (l *link) start(deadline time.Time, to uint64, handle func(*node) ([]byte, error), done func([]byte, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		n, lost, answer := l.deliver(ctx, to)
		l.mu.Lock()
		if l.rejectsPaxos[to] {
			lost = fmt.Errorf("Paxos requests are disabled: %w", core.ErrRefused)
		}
		l.mu.Unlock()
		if lost != nil {
			done(nil, lost)
			return
		}
		reply, err := handle(n)
		done(reply, errors.Join(err, answer))
	}()
}

func (n *node) learn(decisions []byte) ([]byte, error) {
	list, err := register.DecodeDecisions(decisions)
	if err != nil {
		return nil, err
	}
	lagging, err := n.replica.Learn(list)
	return register.AppendLagging(nil, lagging), err
}

func (n *node) step(key, request []byte) ([]byte, error) {
	r, err := register.DecodeRequest(request)
	if err != nil {
		return nil, err
	}
	reply, durable, err := n.replica.Step(key, 0, 0, &r)
	if err == nil && !durable {
		err = n.replica.Sync()
	}
	return register.AppendReply(nil, &reply), err
}

// StartOperate implements core.RegisterTransport.
func (l *link) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		_, lost, answer := l.deliver(ctx, to)
		if lost != nil {
			done(nil, lost)
			return
		}
		l.server(to).opts.Linear.StartForwarded(deadline, key, operation, func(result []byte, err error) { done(result, errors.Join(err, answer)) })
	}()
}

func (l *link) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return nil, err
	}
	return n.replica.RangeHashes(r)
}

func (l *link) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return nil, err
	}
	return n.replica.Keys(r)
}
