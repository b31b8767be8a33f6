package transport

import (
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/workers"
)

// Limits bound what a node takes on for others. Zero values are the defaults.
type Limits struct {
	// Workers is how many requests are carried out at once. Default 256.
	Workers int
	// MaxQueued is how many may wait for a worker, and QueuedBytes their bytes. Defaults 4096 and 128 MiB.
	MaxQueued, MaxQueuedBytes int
	// MaxQueueWait is how long they may wait. While the first waits longer, others are refused. Default 500 ms.
	MaxQueueWait time.Duration
}

func (l Limits) withDefaults() Limits {
	for field, value := range map[*int]int{&l.Workers: 256, &l.MaxQueued: 4096, &l.MaxQueuedBytes: 128 << 20} {
		if *field == 0 {
			*field = value
		}
	}
	if l.MaxQueueWait == 0 {
		l.MaxQueueWait = 500 * time.Millisecond
	}
	return l
}

// task is a request that waits for a worker.
type task struct {
	frame
	link   *serverLink
	epoch  uint64 // of the asker's topology
	since  time.Time
	memory mem.Buffer // a reference to what the body is lent from
}

// pool is the workers of a node, who take on what its limits allow.
type pool struct {
	limits  Limits
	workers *workers.Pool[task]
	bytes   atomic.Int64  // of what waits
	refused atomic.Uint64 // tasks that were too much
	closed  atomic.Bool
}

func newPool(limits Limits, do func(task)) *pool {
	p := &pool{limits: limits}
	p.workers = workers.New(limits.Workers, func(t task) {
		p.bytes.Add(-int64(len(t.body)))
		do(t)
	})
	return p
}

// overload says why t is not to be taken on beside what waits, if so.
func (p *pool) overload(t *task, waiting []task) error {
	n, bytes := len(waiting), p.bytes.Load()
	what := ""
	switch {
	case n >= p.limits.MaxQueued:
		what = fmt.Sprintf("%d requests wait, the limit", n)
	case n > 0 && bytes+int64(len(t.body)) > int64(p.limits.MaxQueuedBytes):
		what = fmt.Sprintf("%d bytes of requests wait, the limit is %d", bytes, p.limits.MaxQueuedBytes)
	case n > 0 && t.since.Sub(waiting[0].since) > p.limits.MaxQueueWait:
		what = fmt.Sprintf("a request has waited for %s, the limit is %s", t.since.Sub(waiting[0].since), p.limits.MaxQueueWait)
	default:
		return nil
	}
	return &core.OverloadedError{Detail: what, RetryAfter: p.limits.MaxQueueWait / 10}
}

// submit takes tasks on, or calls refuse with each that it does not.
func (p *pool) submit(tasks []task, refuse func(task, error)) {
	p.workers.Submit(tasks, func(t *task, waiting []task) bool {
		if p.closed.Load() {
			refuse(*t, fmt.Errorf("it is being stopped: %w", core.ErrRefused))
			return false
		}
		if err := p.overload(t, waiting); err != nil {
			p.refused.Add(1)
			refuse(*t, err)
			return false
		}
		p.bytes.Add(int64(len(t.body)))
		return true
	})
}

// close refuses what comes, and waits until what was taken on is done.
func (p *pool) close() {
	p.closed.Store(true)
	p.workers.Close()
}
