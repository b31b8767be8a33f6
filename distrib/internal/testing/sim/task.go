package sim

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// task is work in the background of a process, written as it is in distrib/node: it waits for answers. It has goroutines, of which
// one runs at a time, and only while the events wait for it.
type task struct {
	p      *process
	ctx    context.Context
	cancel context.CancelFunc
	then   func()
	waits  chan func(answered func()) // begins what the task waits for; closed: it has ended
	goOn   chan struct{}
	turns  int
	ended  bool
}

type taskKey struct{}

// begin starts a task. then, unless it is nil, is called when it has ended, if nobody has stopped it.
func (p *process) begin(f func(ctx context.Context), then func()) *task {
	t := &task{p: p, then: then, waits: make(chan func(func())), goOn: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	t.ctx, t.cancel = context.WithValue(ctx, taskKey{}, t), cancel
	p.tasks = append(p.tasks, t)
	go func() {
		defer close(t.waits)
		<-t.goOn
		f(t.ctx)
	}()
	t.step()
	return t
}

// step lets the task run until it waits again, or has ended.
func (t *task) step() {
	t.turns++
	turn := t.turns
	t.goOn <- struct{}{}
	begin, waits := <-t.waits
	if !waits {
		t.end()
		if t.then != nil {
			t.then()
		}
		return
	}
	begin(func() {
		if t.turns == turn && !t.ended {
			t.step()
		}
	})
}

func (t *task) end() {
	t.ended = true
	t.cancel()
	t.p.tasks = slices.DeleteFunc(t.p.tasks, func(o *task) bool { return o == t })
}

// running reports whether there is a task that has not ended.
func (t *task) running() bool { return t != nil && !t.ended }

// stop ends the task: it gets no more answers.
func (t *task) stop() {
	if !t.running() {
		return
	}
	t.end()
	t.goOn <- struct{}{}
	<-t.waits
}

// await lets the events go on until what begin starts is answered. An error says that the task is to end.
func await(ctx context.Context, begin func(answered func())) error {
	t := ctx.Value(taskKey{}).(*task)
	if err := ctx.Err(); errors.Is(err, context.Canceled) { // a deadline would be one of the real time
		return err
	}
	t.waits <- begin
	<-t.goOn
	return t.ctx.Err()
}

// background is the transport of tasks.
type background struct{ p *process }

var _ core.Transport = background{}

// askAs asks another process for a task, or does itself what it is asked.
func askAs[T any](ctx context.Context, p *process, to uint64, what string, handle func(q *process) (T, error)) (reply T, err error) {
	if to == p.n.id {
		return handle(p)
	}
	ended := await(ctx, func(answered func()) {
		p.ask(p.now().Add(2*time.Second), to, what, func(q *process) (any, error) { return handle(q) }, func(r any, e error) {
			reply, _ = r.(T)
			err = e
			answered()
		})
	})
	return reply, cmp.Or(ended, err)
}

func (b background) Put(ctx context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	return askAs(ctx, b.p, to, "put", func(q *process) (*core.PutReply, error) { return q.put(r) })
}

func (b background) Merge(ctx context.Context, to uint64, r *core.MergeRequest) error {
	var err error
	ended := await(ctx, func(answered func()) {
		done := func(e error) {
			err = e
			answered()
		}
		if to == b.p.n.id {
			b.p.startMerge(r, done)
		} else {
			transport(b).StartMerge(b.p.now().Add(2*time.Second), to, r, done)
		}
	})
	return cmp.Or(ended, err)
}

func (b background) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return askAs(ctx, b.p, to, "read", func(q *process) (*core.ReadReply, error) { return q.read(r) })
}

// RangeHashes implements core.Transport. Where no key lies nobody is asked, as with Keys.
func (b background) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if b.p.w.empty(r.First, r.Last) {
		return nil, nil
	}
	sent := b.p.sent()
	return askAs(ctx, b.p, to, "parts", func(q *process) ([]core.RangeHash, error) {
		q.compared.RecordRepair(b.p.n.id, sent, r.First, r.Last)
		return q.data.RangeHashes(r)
	})
}

func (b background) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	if b.p.w.empty(r.First, r.Last) {
		return nil, nil
	}
	return askAs(ctx, b.p, to, "keys", func(q *process) ([]core.KeyDots, error) { return q.data.Keys(r) })
}

// empty reports whether no key has a token of a range.
func (w *world) empty(first, last uint64) bool {
	return !slices.ContainsFunc(w.tokens, func(t ring.Token) bool { return first <= t.Hi && t.Hi <= last })
}

// everywhere is all tokens.
const everywhere = math.MaxUint64
