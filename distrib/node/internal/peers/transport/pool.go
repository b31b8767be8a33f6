package transport

import (
	"fmt"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/distrib/internal/base/workers"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// Limits bounds the work that a node accepts from its peers. A zero field selects the default.
type Limits struct {
	// Workers is the number of requests that execute concurrently. The default is 256.
	Workers int
	// MaxQueued and MaxQueuedBytes limit the number and the total size of the requests that wait
	// for a worker. The defaults are 4096 and 64 MiB. MaxQueuedBytes also limits the replies that
	// are queued for one node, and the sum of all large requests and replies, whether queued or
	// running.
	MaxQueued, MaxQueuedBytes int
	// MaxQueueWait limits the queueing delay: new requests are rejected while the oldest queued one
	// has waited longer. The default is 500 ms.
	MaxQueueWait time.Duration
}

func (l Limits) withDefaults() Limits {
	for field, value := range map[*int]int{&l.Workers: 256, &l.MaxQueued: 4096, &l.MaxQueuedBytes: defaultQueuedBytes} {
		if *field == 0 {
			*field = value
		}
	}
	if l.MaxQueueWait == 0 {
		l.MaxQueueWait = 500 * time.Millisecond
	}
	return l
}

// task is an incoming request that waits for a worker.
type task struct {
	frame
	link    *serverLink
	epoch   uint64 // epoch that the sender attached
	arrived time.Time
	buf     mem.Buffer // reference to the buffer that backs the body

	largeBytes int // the result of largeBytes(frame)
}

// largeBytes returns the size of a request, or the most that its reply may have, if that is large.
// Otherwise it returns 0.
func largeBytes(f *frame) int {
	bytes := len(f.body)
	switch f.kind { // the worker reports a malformed request
	case kindRead:
		if r, err := decodeRead(f.body); err == nil && !r.Digest {
			bytes = r.MaxBytes
		}
	case kindKeys:
		if r, err := decodeKeys(f.body); err == nil && r.MaxRecordBytes > 0 {
			bytes = r.Bytes + r.MaxRecordBytes
		}
	}
	if bytes <= chunkBytes {
		return 0
	}
	return bytes
}

// pool runs incoming requests on workers, and rejects those that exceed its limits.
type pool struct {
	limits  Limits
	workers *workers.Pool[task]
	bytes   atomic.Int64 // total size of the queued bodies
	large   atomic.Int64 // total of task.largeBytes, over queued and running tasks
	// queuedReplies returns the total size of the replies that have not been sent.
	queuedReplies func() int
	rejected      atomic.Uint64 // tasks rejected for overload
	closed        atomic.Bool
}

func newPool(limits Limits, do func(task), queuedReplies func() int) *pool {
	p := &pool{limits: limits, queuedReplies: queuedReplies}
	p.workers = workers.New(limits.Workers, func(t task) {
		p.bytes.Add(-int64(len(t.body)))
		do(t)
		if t.largeBytes > 0 {
			p.large.Add(-int64(t.largeBytes))
		}
	})
	return p
}

// checkLimits returns a core.OverloadedError if t must not join the waiting tasks.
func (p *pool) checkLimits(t *task, waiting []task) error {
	n, bytes := len(waiting), p.bytes.Load()
	large := 0
	if t.largeBytes > 0 {
		large = int(p.large.Load()) + p.queuedReplies()
	}
	switch {
	// Small replies are almost always queued, and must not keep out a request above the limit.
	case large > p.limits.MaxQueuedBytes/16 && large+t.largeBytes > p.limits.MaxQueuedBytes:
		return admission.Overloaded(admission.PeerBytes, large, "messages with large values", p.limits.MaxQueuedBytes)
	case n >= p.limits.MaxQueued:
		return admission.Overloaded(admission.PeerRequests, n)
	case n > 0 && bytes+int64(len(t.body)) > int64(p.limits.MaxQueuedBytes):
		return admission.Overloaded(admission.PeerBytes, bytes, "requests", p.limits.MaxQueuedBytes)
	case n > 0 && t.arrived.Sub(waiting[0].arrived) > p.limits.MaxQueueWait:
		return admission.Overloaded(admission.PeerWait, t.arrived.Sub(waiting[0].arrived), p.limits.MaxQueueWait)
	}
	return nil
}

// submit queues tasks for the workers, and calls refuse for each one that it rejects.
func (p *pool) submit(tasks []task, refuse func(task, error)) {
	p.workers.Submit(tasks, func(t *task, waiting []task) bool {
		if p.closed.Load() {
			refuse(*t, fmt.Errorf("the node is shutting down: %w", core.ErrRefused))
			return false
		}
		if err := p.checkLimits(t, waiting); err != nil {
			p.rejected.Add(1)
			refuse(*t, err)
			return false
		}
		p.bytes.Add(int64(len(t.body)))
		if t.largeBytes > 0 {
			p.large.Add(int64(t.largeBytes))
		}
		return true
	})
}

// close rejects new tasks and waits for the accepted ones to finish.
func (p *pool) close() {
	p.closed.Store(true)
	p.workers.Close()
}
