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

// task is background work of a process, written in the blocking style of package node. It runs on
// its own goroutine like a coroutine: the event loop waits while the task runs, so execution stays
// deterministic.
type task struct {
	p      *process
	ctx    context.Context
	cancel context.CancelFunc
	then   func()
	// Receives the function that starts each blocking call; closed when the task ends.
	waits  chan func(answered func())
	resume chan struct{}
	turns  int
	ended  bool
}

type taskKey struct{}

// spawn starts f as a task. If then is not nil, it is called when f returns, unless the task was
// stopped.
func (p *process) spawn(f func(ctx context.Context), then func()) *task {
	t := &task{p: p, then: then, waits: make(chan func(func())), resume: make(chan struct{})}
	ctx, cancel := context.WithCancel(context.Background())
	t.ctx, t.cancel = context.WithValue(ctx, taskKey{}, t), cancel
	p.tasks = append(p.tasks, t)
	go func() {
		defer close(t.waits)
		<-t.resume
		f(t.ctx)
	}()
	t.step()
	return t
}

// step runs the task until it blocks again or ends.
func (t *task) step() {
	t.turns++
	turn := t.turns
	t.resume <- struct{}{}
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

// running reports whether t is not nil and has not ended.
func (t *task) running() bool { return t != nil && !t.ended }

// stop cancels the task and waits for it to exit. Later replies are ignored.
func (t *task) stop() {
	if !t.running() {
		return
	}
	t.end()
	t.resume <- struct{}{}
	<-t.waits
}

// await calls begin on the event loop, and blocks the task until answered is called. An error means
// that the task was stopped and must return.
func await(ctx context.Context, begin func(answered func())) error {
	t := ctx.Value(taskKey{}).(*task)
	if err := ctx.Err(); errors.Is(err, context.Canceled) { // ignore deadlines, which are in real time
		return err
	}
	t.waits <- begin
	<-t.resume
	return t.ctx.Err()
}

// taskTransport is the blocking transport that tasks use.
type taskTransport struct{ p *process }

var _ core.Transport = taskTransport{}

// callFromTask sends a request from a task and waits for the reply. A request to the task's own
// node runs directly.
func callFromTask[T any](ctx context.Context, p *process, to uint64, label string, handle func(q *process) (T, error)) (reply T, err error) {
	if to == p.n.id {
		return handle(p)
	}
	ended := await(ctx, func(answered func()) {
		p.send(p.now().Add(2*time.Second), to, label, func(q *process) (any, error) { return handle(q) }, func(r any, e error) {
			reply, _ = r.(T)
			err = e
			answered()
		})
	})
	return reply, cmp.Or(ended, err)
}

func (b taskTransport) Put(ctx context.Context, to uint64, r *core.PutRequest) (*core.PutReply, error) {
	return callFromTask(ctx, b.p, to, "put", func(q *process) (*core.PutReply, error) { return q.put(r) })
}

func (b taskTransport) Merge(ctx context.Context, to uint64, r *core.MergeRequest) error {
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

func (b taskTransport) Read(ctx context.Context, to uint64, r *core.ReadRequest) (*core.ReadReply, error) {
	return callFromTask(ctx, b.p, to, "read", func(q *process) (*core.ReadReply, error) { return q.read(r) })
}

// RangeHashes implements core.Transport. Like Keys, it sends no request for a range that contains
// no key.
func (b taskTransport) RangeHashes(ctx context.Context, to uint64, r *core.RangeHashesRequest) ([]core.RangeHash, error) {
	if b.p.w.empty(r.First, r.Last) {
		return nil, nil
	}
	sent := b.p.sendTime()
	return callFromTask(ctx, b.p, to, "hashes", func(q *process) ([]core.RangeHash, error) {
		q.repairs.RecordRepair(b.p.n.id, sent, r.First, r.Last)
		return q.data.RangeHashes(r)
	})
}

func (b taskTransport) Keys(ctx context.Context, to uint64, r *core.KeysRequest) ([]core.KeyDots, error) {
	if b.p.w.empty(r.First, r.Last) {
		return nil, nil
	}
	return callFromTask(ctx, b.p, to, "keys", func(q *process) ([]core.KeyDots, error) { return q.data.Keys(r) })
}

// empty reports whether the token range contains none of the scenario's keys.
func (w *world) empty(first, last uint64) bool {
	return !slices.ContainsFunc(w.tokens, func(t ring.Token) bool { return first <= t.Hi && t.Hi <= last })
}

// maxToken is the largest value of the high 64 bits of a token.
const maxToken = math.MaxUint64
