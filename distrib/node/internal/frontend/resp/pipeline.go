package resp

import (
	"bytes"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of a pipeline
//
//  1. The connection's goroutine, the reader, waits for room and appends a request for each
//     command.
//  2. The requests finish in any order. Each reply is encoded once all earlier ones have been.
//  3. A second goroutine, the writer, sends the encoded replies.
//
// A script that may use undeclared keys is exclusive: later requests start only after it has
// finished. See undeclared.go.
//
// Many clients send a whole pipeline before they read. If its replies exceed the limit, the client
// and the reader would wait for each other. The pipeline then overflows: the reader continues, but
// refuses every command until the client has read the replies. It only counts these refusals, so
// they need no memory.

const (
	// A pipeline starts no further request once it has maxWindow keys in flight. All pipelines get
	// an equal share of nodeWindow, which is below the queue length at which the node sheds load.
	maxWindow, nodeWindow = 128, 384
	// maxUnsentBytes is the size of the unsent replies at which a pipeline is full.
	maxUnsentBytes = 16 << 20
	// stallTime is the time without progress after which a full pipeline may overflow.
	stallTime = time.Second
	// writeTimeout is the time in which a client must read the next transferBytes.
	writeTimeout = 30 * time.Second

	errOverflow command.Error = "ERR not executed: the pipeline has too many unread replies; send fewer commands before reading"
)

// request is a command whose reply has not been encoded yet.
type request struct {
	op       operation      // zero if the reader has produced the reply
	memory   *commandMemory // may be nil; the pipeline releases it
	protocol int
	reply    command.Reply
	finished bool

	additions int     // see maxAdditions
	kept      keyList // the keys on which the latest run has left its intents
	priority  uint64  // as in service.Transaction.Turn

	isStarted     bool // it is running, or has run
	isIsolated    bool // it has passed step 3 in undeclared.go
	isExclusive   bool // no later request may start before it has finished
	opensPipeline bool // all earlier requests had finished when it arrived
	hasSuccessor  bool // the client has sent more without waiting for its reply
}

// weight returns the part of the window that r occupies.
func (r *request) weight() int { return min(max(len(r.op.keys), 1), maxParallelKeys) }

// pipeline sends the replies of a connection in the order of its commands.
type pipeline struct {
	server   *Server
	conn     net.Conn
	watchdog *admission.Watchdog
	done     chan struct{} // closed when the writer has ended

	mu        sync.Mutex // guards the fields below
	changed   sync.Cond
	requests  []*request
	weight    int // of requests
	exclusive int // the number of requests with isExclusive

	encoded   []byte
	protocol  int                   // of the latest reply
	unsent    int                   // the size of encoded and of the write in progress
	maxUnsent int                   // see awaitRoom
	memory    admission.Reservation // covers unsent
	isShort   bool                  // memory exceeds the budget
	stalled   bool                  // a write has blocked for another stallTime
	overflows bool
	refusals  int // the number of errOverflow replies that follow encoded
	closed    bool
	err       error // of a write
}

func (s *Server) startPipeline(conn net.Conn) *pipeline {
	p := &pipeline{server: s, conn: conn, watchdog: s.watchdog(conn), done: make(chan struct{}), memory: s.opts.Memory.Reservation()}
	p.changed.L = &p.mu
	go p.runWriter()
	return p
}

// update runs change under the lock, and wakes the goroutines that wait.
func (p *pipeline) update(change func()) {
	p.mu.Lock()
	defer p.mu.Unlock()
	change()
	p.changed.Broadcast()
}

// await waits until ready, which it calls under the lock, returns true. Only the reader passes
// isBacklogged, which reports whether the client may be blocked in a write.
func (p *pipeline) await(isBacklogged, ready func() bool) {
	for p.awaitStall(isBacklogged != nil, ready) {
		if isBacklogged() {
			p.update(func() { p.overflows = p.overflows || p.isFull() })
		}
	}
}

// awaitStall returns false once ready returns true. For the reader, it returns true if a full
// pipeline stalls first.
func (p *pipeline) awaitStall(isReader bool, ready func() bool) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for !ready() {
		if isReader && p.stalled && p.isFull() {
			p.stalled = false
			return true
		}
		p.changed.Wait()
	}
	return false
}

// isFull reports whether the client has to read before more commands run. p.mu must be held.
func (p *pipeline) isFull() bool { return p.unsent > p.maxUnsent || p.isShort }

func (p *pipeline) window() int {
	if p.server.opts.OrderedPipelines {
		return 1
	}
	return min(1+nodeWindow/int(1+p.server.pipelining.Load()), maxWindow)
}

// awaitRoom waits until the reader may append a request. The window must have room, and the unsent
// replies must not exceed maxUnsent bytes. If the pipeline overflows, the reader must call refuse
// instead.
func (p *pipeline) awaitRoom(isBacklogged func() bool, maxUnsent int) (overflows bool, writeErr error) {
	p.await(isBacklogged, func() bool {
		p.maxUnsent = maxUnsent
		overflows, writeErr = p.overflows, p.err
		if overflows || writeErr != nil {
			return len(p.requests) == 0
		}
		return !p.isFull() && p.weight < p.window()
	})
	return overflows, writeErr
}

// awaitIdle waits until all requests have finished.
func (p *pipeline) awaitIdle(isBacklogged func() bool) {
	p.await(isBacklogged, func() bool { return len(p.requests) == 0 })
}

// isFirst reports whether the command of m has no earlier request, and there is room for its reply.
func (p *pipeline) isFirst(m *commandMemory) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.isFirstLocked(m)
}

func (p *pipeline) isFirstLocked(m *commandMemory) bool {
	return !p.isFull() && (len(p.requests) == 0 || p.requests[0].memory == m)
}

// awaitTurn waits until isFirst would return true. It fails if the client does not read.
func (p *pipeline) awaitTurn(m *commandMemory) (err error) {
	p.await(m.isBacklogged, func() bool {
		if p.overflows || p.err != nil {
			err = errOverflow
		}
		return err != nil || p.isFirstLocked(m)
	})
	return err
}

// append adds a request, once no earlier one is exclusive. The caller must finish it.
func (p *pipeline) append(r *request, isBacklogged func() bool) {
	p.await(isBacklogged, func() bool {
		if p.exclusive > 0 {
			return false
		}
		r.opensPipeline = len(p.requests) == 0
		p.requests = append(p.requests, r)
		p.weight += r.weight()
		if len(p.requests) == 2 {
			p.server.pipelining.Add(1)
		}
		if r.op.mayAddKeys {
			p.exclude(r)
		}
		return true
	})
}

// awaitStart waits until the first request of a batch may run. A request may run if no earlier one
// is exclusive. It returns the part of the batch that may run, and marks it as started.
func (p *pipeline) awaitStart(batch []*request) (started []*request) {
	p.await(nil, func() bool {
		started = batch
		if p.exclusive > 0 {
			allowed := p.requests[:1+slices.IndexFunc(p.requests, func(r *request) bool { return r.isExclusive })]
			for len(started) > 0 && !slices.Contains(allowed, started[len(started)-1]) {
				started = started[:len(started)-1]
			}
		}
		for _, r := range started {
			r.isStarted = true
		}
		return len(started) > 0
	})
	return started
}

// exclude makes a request exclusive. p.mu must be held.
func (p *pipeline) exclude(r *request) {
	if !r.isExclusive {
		r.isExclusive = true
		p.exclusive++
	}
}

// refuse answers a command with errOverflow.
func (p *pipeline) refuse() {
	p.update(func() {
		p.overflows = true // no other reply may overtake this one
		p.refusals++
	})
}

// finish records that the given requests have their replies.
func (p *pipeline) finish(requests ...*request) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for _, r := range requests {
		r.finished = true
	}
	for len(p.requests) > 0 && p.requests[0].finished {
		p.encode(p.requests[0])
		p.requests = slices.Delete(p.requests, 0, 1)
		if len(p.requests) == 1 {
			p.server.pipelining.Add(-1)
		}
		p.changed.Broadcast()
	}
}

// encode queues the reply of r for the writer, and takes over its memory. p.mu must be held.
func (p *pipeline) encode(r *request) {
	// go-redis sends a whole pipeline again if its first reply is TRYAGAIN.
	cause, isTransient := bytes.CutPrefix(r.reply.Bytes, []byte("TRYAGAIN "))
	if isTransient && r.reply.IsError() && r.opensPipeline && (r.hasSuccessor || len(p.requests) > 1) {
		r.reply = command.Errorf("ERR not executed: %s", cause).Reply()
	}
	p.protocol = r.protocol
	p.queue(r.reply)
	p.weight -= r.weight()
	if r.isExclusive {
		p.exclusive--
	}
	if r.memory != nil {
		r.memory.reservation.Release()
	}
	*r = request{} // its batch may outlive it
}

// queue encodes a reply for the writer. p.mu must be held.
func (p *pipeline) queue(reply command.Reply) {
	before := len(p.encoded)
	p.encoded = reply.Append(slices.Grow(p.encoded, reply.EncodedSize()), p.protocol)
	p.unsent += len(p.encoded) - before
	if !p.memory.TryGrow(p.unsent) {
		p.memory.Force(p.unsent)
		p.isShort = true
	}
}

// push sends command.Pushes ahead of the replies to unfinished requests. Any goroutine may call it.
func (p *pipeline) push(pushes command.Reply) {
	p.update(func() {
		if len(pushes.Items) > 0 && !p.closed {
			p.queue(pushes)
		}
	})
}

// close waits until all replies have been sent, or a write has failed. It then sends last, which
// may be empty.
func (p *pipeline) close(last []byte) {
	p.awaitIdle(nil)
	p.update(func() { p.closed = true })
	<-p.done
	_ = p.write(last) // the connection ends anyway
	p.memory.Release()
}
