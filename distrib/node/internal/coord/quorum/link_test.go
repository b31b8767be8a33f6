package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// link is the transport of one node.
type link struct {
	*cluster
	from uint64
}

// maxLatency bounds the random latency of a node that is not slow.
const maxLatency = 5 * time.Millisecond

var errLost = errors.New("the connection broke")

// deliver simulates the network for one request. It returns the target node, the error that
// prevents delivery and the error that replaces the reply.
func (l *link) deliver(ctx context.Context, to uint64) (*node, error, error) {
	l.mu.Lock()
	cut, down := l.cut[[2]uint64{l.from, to}], l.down[to]
	delay := time.Duration(l.rng.IntN(int(maxLatency.Microseconds()))) * time.Microsecond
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

func (l *link) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	l.mu.Lock()
	l.reservations++
	l.mu.Unlock()
	n, request, answer := l.deliver(ctx, to)
	if request != nil {
		return nil, request
	}
	reply, err := n.Reserve(ctx, r)
	return reply, errors.Join(err, answer)
}

func (l *link) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (int, error) {
	l.mu.Lock()
	late := l.mergeDelay[to]
	l.writes++
	l.mu.Unlock()
	time.Sleep(late) // ignores ctx, like a paused process
	n, request, answer := l.deliver(ctx, to)
	if request != nil {
		return 0, request
	}
	siblings, err := n.Merge(r)
	return siblings, errors.Join(err, answer)
}

func (l *link) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	l.mu.Lock()
	l.reads++
	if !r.Digest && !r.OmitValues {
		l.valueReads = append(l.valueReads, to)
	}
	lost := l.losesReads[to]
	l.mu.Unlock()
	if lost {
		return nil, errLost
	}
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return nil, err
	}
	return n.Read(ctx, r)
}

// StartStep implements core.RegisterTransport.
func (l *link) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	request = slices.Clone(request)
	l.start(deadline, to, func(n *node, reply func([]byte, error)) { n.StartStep(key, request, reply) }, done)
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
	l.start(deadline, to, func(n *node, reply func([]byte, error)) { reply(n.Learn(context.Background(), decisions)) }, done)
}

// start sends a request to an acceptor.
func (l *link) start(deadline time.Time, to uint64, handle func(*node, func([]byte, error)), done func([]byte, error)) {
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
		handle(n, func(reply []byte, err error) { done(reply, errors.Join(err, answer)) })
	}()
}

// StartOperate implements core.RegisterTransport.
func (l *link) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	go func() {
		ctx, cancel := context.WithDeadline(context.Background(), deadline)
		defer cancel()
		n, lost, answer := l.deliver(ctx, to)
		if lost != nil {
			done(nil, lost)
			return
		}
		n.StartOperate(deadline, key, operation, func(result []byte, err error) { done(result, errors.Join(err, answer)) })
	}()
}

func (l *link) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return nil, err
	}
	return n.RangeHashes(ctx, r)
}

func (l *link) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	n, request, answer := l.deliver(ctx, to)
	if err := errors.Join(request, answer); err != nil {
		return core.Page{}, err
	}
	return n.Keys(ctx, r)
}

func (l *link) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (int, error) {
	n, request, answer := l.deliver(ctx, to)
	if request != nil {
		return 0, request
	}
	changed, err := n.MergePage(ctx, r)
	return changed, errors.Join(err, answer)
}
