package script

import (
	"context"
	"hash/maphash"
	"sync"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of scheduling
//
// Every script starts in the fast lane. If it exceeds timeSlice there, it starts over in the slow
// lane, which has its own workers. In each lane, a request passes three FIFO queues:
//
//  1. The queue of its tenant and source. Many requests for one script therefore take turns with
//     the tenant's other scripts.
//  2. The queue of its tenant.
//  3. The queue for a worker.
//
// The first two admit one request fewer than the lane has workers. A single tenant therefore always
// leaves a worker free, and several tenants take turns.

const errBusy command.Error = "TRYAGAIN all script workers are busy; nothing was written"

// lane is a set of workers with its queues.
type lane struct {
	idle chan *worker
	seed maphash.Seed

	mu     sync.Mutex
	queues map[queueKey]*queue
}

type queueKey struct {
	tenant string
	source uint64 // an odd hash, or 0 for the queue of the tenant
}

type queue struct {
	admitted chan struct{}
	requests int // admitted or waiting
}

func newLane(workers int) *lane {
	l := &lane{idle: make(chan *worker, workers), seed: maphash.MakeSeed(), queues: map[queueKey]*queue{}}
	for range workers {
		l.idle <- new(worker)
	}
	return l
}

// withWorker waits for the turn of r, and then calls use.
func (l *lane) withWorker(ctx context.Context, r *Request, use func(*worker) (*Result, error)) (*Result, error) {
	for _, key := range []queueKey{{r.Tenant, maphash.Bytes(l.seed, r.Source) | 1}, {r.Tenant, 0}} {
		q := l.addRequests(key, 1)
		defer l.addRequests(key, -1)
		select {
		case q.admitted <- struct{}{}:
			defer func() { <-q.admitted }()
		case <-ctx.Done():
			return nil, errBusy
		}
	}
	select {
	case w := <-l.idle:
		defer func() { l.idle <- w }()
		return use(w)
	case <-ctx.Done():
		return nil, errBusy
	}
}

// addRequests returns the queue for key, which exists only while it has requests.
func (l *lane) addRequests(key queueKey, n int) *queue {
	l.mu.Lock()
	defer l.mu.Unlock()
	q := l.queues[key]
	if q == nil {
		q = &queue{admitted: make(chan struct{}, cap(l.idle)-1)}
		l.queues[key] = q
	}
	q.requests += n
	if q.requests == 0 {
		delete(l.queues, key)
	}
	return q
}
