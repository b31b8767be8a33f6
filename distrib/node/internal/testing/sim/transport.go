package sim

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sort"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
)

// transport implements server.Transport for a process. It takes the place of package transport, and
// calls the same methods of the receiving server.
type transport struct{ p *process }

// send sends a peer request. Requests and replies carry their sender's epoch, and the receiver
// decides whether to admit a request.
func (t transport) send(deadline time.Time, to uint64, label string, copies int, handle handler, done func(any, error)) {
	p := t.p
	epoch, replyEpoch := p.OldestEpoch(), uint64(0)
	// A stream belongs to a process that was serving when the request was sent.
	open := p.w.nodes[to-1].process != nil && p.knowsAddr(to)
	p.deliver(deadline, to, label, copies, func(q *process, reply func(any, error)) {
		if !open || !q.serving {
			reply(nil, errNotServing(open && copies > 1))
			return
		}
		if q == p {
			handle(q, reply)
			return
		}
		q.OnPeerEpoch(epoch)
		release, err := q.Rebalancer.Admit(p.n.id, epoch)
		if err != nil {
			reply(nil, err)
			return
		}
		q.handlers.Add(1)
		handle(q, func(result any, err error) {
			release()
			q.handlers.Done()
			replyEpoch = q.OldestEpoch()
			reply(result, err)
		})
	}, func(reply any, err error) {
		p.OnPeerEpoch(replyEpoch)
		done(reply, err)
	})
}

// errNotServing returns the error of a request to a process that is starting or stopping. If the
// request was duplicated, the other copy may have been executed.
func errNotServing(duplicated bool) error {
	if duplicated {
		return errBroken
	}
	return core.ErrUnreachable
}

// sendTime returns the send time of a request that the process sends now.
func (t transport) sendTime() core.NodeTime {
	return core.NodeTime{Incarnation: t.p.Self().Incarnation, Uptime: t.p.w.now}
}

// Congested is false, because the delay of a simulated message does not depend on its size.
func (transport) Congested(uint64) bool { return false }

// StartClock bypasses the receiver's admission, as in package transport.
func (t transport) StartClock(deadline time.Time, to uint64, done func(core.ClockReply, error)) {
	p, w := t.p, t.p.w
	sent := w.now
	var facts probe
	p.deliver(deadline, to, "clock", 1, func(q *process, reply func(any, error)) {
		if !q.serving || !p.knowsAddr(to) {
			reply(nil, core.ErrUnreachable)
			return
		}
		facts = q.answerProbe(sent)
		reply(q.Time.Answer(), nil)
	}, typed(func(r core.ClockReply, err error) {
		w.checkTime(p)
		done(r, err)
		if err == nil && w.large == nil {
			p.recordProbe(facts)
		}
		w.checkTime(p)
	}))
}

func (t transport) StartReserve(deadline time.Time, to uint64, r *core.ReserveRequest, done func(*core.Reservation, error)) {
	r = new(*r) // a duplicate may arrive after the reply
	t.send(deadline, to, "reserve", t.p.w.copies(), func(q *process, reply func(any, error)) {
		reply(q.Handler.Reserve(context.Background(), r))
	}, typed(done))
}

func (t transport) StartMerge(deadline time.Time, to uint64, r *core.MergeRequest, done func(int, error)) {
	t.p.w.history.onMerge(t.p.w, r.Key, r.Record)
	if w := t.p.w; w.onMerge != nil {
		w.onMerge(t.p.n, r.Key)
	}
	sent := t.sendTime()
	r = new(*r) // a duplicate may arrive after the reply
	r.Record = slices.Clone(r.Record)
	for i := range r.Record {
		r.Record[i].Value.Data = slices.Clone(r.Record[i].Value.Data)
	}
	t.send(deadline, to, "merge", t.p.w.copies(), func(q *process, reply func(any, error)) {
		q.Handler.StartMerge(r, func(siblings int, err error) {
			q.DirtyMarker.OnWrite(t.p.n.id, sent, r.Key)
			q.checkAnswer(r.Key, r.HintFor, true, err)
			reply(siblings, err)
		})
	}, typed(done))
}

func (t transport) StartRead(deadline time.Time, to uint64, r *core.ReadRequest, done func(*core.ReadReply, error)) {
	r = new(*r)
	t.send(deadline, to, "read", t.p.w.copies(), func(q *process, reply func(any, error)) {
		answer, err := q.Handler.Read(context.Background(), r)
		q.checkAnswer(r.Key, r.HintFor, false, err)
		reply(answer, err)
	}, typed(done))
}

func (t transport) StartStep(deadline time.Time, to uint64, key, request []byte, done func([]byte, error)) {
	sent := t.sendTime()
	t.p.noteRequest(request)
	request = bytes.Clone(request) // the request may arrive after done has been called
	t.send(deadline, to, "step", t.p.w.copies(), func(q *process, reply func(any, error)) {
		q.Handler.StartStep(key, request, func(result []byte, err error) {
			q.checkAnswer(key, 0, true, err)
			reply(result, err)
		})
		q.DirtyMarker.OnWrite(t.p.n.id, sent, key)
	}, typed(done))
}

func (t transport) StartLearn(deadline time.Time, to uint64, decisions []byte, done func([]byte, error)) {
	sent := t.sendTime()
	decisions = bytes.Clone(decisions)
	t.send(deadline, to, "learn", t.p.w.copies(), func(q *process, reply func(any, error)) {
		reply(q.Handler.Learn(context.Background(), decisions))
		q.DirtyMarker.OnLearn(t.p.n.id, sent, decisions)
	}, typed(done))
}

func (t transport) StartOperate(deadline time.Time, to uint64, key, operation []byte, done func([]byte, error)) {
	left := deadline.Sub(t.p.monotonic())
	t.send(deadline, to, "operate", 1, func(q *process, reply func(any, error)) {
		q.Handler.StartOperate(q.monotonic().Add(left), key, operation, func(result []byte, err error) { reply(result, err) })
	}, typed(done))
}

// Tasks use the blocking methods for any node. The coordinators use them from the event loop, but
// only for their own node.

func (t transport) Reserve(ctx context.Context, to uint64, r *core.ReserveRequest) (*core.Reservation, error) {
	return query(ctx, t, to, "reserve", func(q *process) (*core.Reservation, error) { return q.Handler.Reserve(ctx, r) })
}

func (t transport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) (siblings int, err error) {
	p := t.p
	if to != p.n.id {
		return await(ctx, p, func(deadline time.Time, done func(int, error)) { t.StartMerge(deadline, to, r, done) })
	}
	p.w.trace("local merge", to, r.HintFor)
	p.w.history.onMerge(p.w, r.Key, r.Record)
	p.blocking = true
	p.Handler.StartMerge(r, func(n int, e error) { siblings, err = n, e })
	p.blocking = false
	return siblings, err
}

func (t transport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return query(ctx, t, to, "read", func(q *process) (*core.ReadReply, error) { return q.Handler.Read(ctx, r) })
}

// RangeHashes, like Keys, sends no request for a range that contains no key.
func (t transport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if observe := t.p.w.onCompare; observe != nil && r.Delegate == 0 {
		observe(t.p.n, ring.Span{First: r.First, Last: r.Last})
	}
	if t.omits("hashes", to, r.First, r.Last) {
		return nil, nil
	}
	sent := t.sendTime()
	return query(ctx, t, to, "hashes", func(q *process) ([]core.RangeHash, error) {
		q.DirtyMarker.OnRangeHashes(t.p.n.id, sent, r)
		return q.Handler.RangeHashes(ctx, r)
	})
}

// Keys lowers the limit of the request to that of the scenario.
func (t transport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	if t.omits("keys", to, r.First, r.Last) {
		return core.Page{}, nil
	}
	r = new(*r)
	r.Limit = cmp.Or(t.p.w.pageKeys, r.Limit)
	return query(ctx, t, to, "keys", func(q *process) (core.Page, error) {
		page, err := q.Handler.Keys(ctx, r)
		q.w.meter.onPage(to, t.p.n.id, page.Entries)
		return page, err
	})
}

func (t transport) MergePage(ctx context.Context, to uint64, r *core.MergePageRequest) (changed int, err error) {
	w, sent := t.p.w, t.sendTime()
	r = &core.MergePageRequest{Entries: slices.Clone(r.Entries), Sync: r.Sync} // a duplicate may arrive after the reply
	for _, k := range r.Entries {
		w.history.onMerge(w, k.Key, k.Record)
	}
	w.meter.onPage(t.p.n.id, to, r.Entries)
	return query(ctx, t, to, "merge page", func(q *process) (int, error) {
		changed, err := q.Handler.MergePage(ctx, r)
		for _, k := range r.Entries {
			q.DirtyMarker.OnWrite(t.p.n.id, sent, k.Key)
		}
		return changed, err
	})
}

// query sends a request whose handler returns at once, and waits for the reply.
func query[T any](ctx context.Context, t transport, to uint64, label string, handle func(q *process) (T, error)) (T, error) {
	if to == t.p.n.id {
		return handle(t.p)
	}
	return await(ctx, t.p, func(deadline time.Time, done func(T, error)) {
		t.send(deadline, to, label, t.p.w.copies(), func(q *process, reply func(any, error)) { reply(handle(q)) }, typed(done))
	})
}

// omits reports whether a request for a token range need not be sent, because the range contains
// none of the scenario's keys. Such a request still counts as a message.
func (t transport) omits(label string, to, first, last uint64) bool {
	w := t.p.w
	i := sort.Search(len(w.tokens), func(i int) bool { return w.tokens[i].Hi >= first })
	if i < len(w.tokens) && w.tokens[i].Hi <= last {
		return false
	}
	t.p.countMessage(label, to)
	return true
}
