package resp

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// batch is one request of a connection, or successive requests on one key. It runs on one of the
// server's workers, after the connection's earlier batches on any of its keys. Until then, further
// requests can join it, and share its read and its write.
type batch struct {
	conn     *conn
	keys     []location
	earlier  []*batch   // nil once they have finished
	requests []*request // nil once the batch has started
	done     chan struct{}
}

// accepts reports whether op, which shares a key with b, can join b.
func (b *batch) accepts(op operation) bool {
	if b.requests == nil {
		return false
	}
	first := b.requests[0].op
	// A mix of accesses needs a linearizable update.
	sameKind := op.level == first.level && (op.level == linearizable || op.access == first.access)
	return sameKind && allEqual(op.keys) && allEqual(first.keys)
}

// batchTable keeps the order of a connection's requests on each key. The zero value is empty. It is
// safe for concurrent use.
type batchTable struct {
	mu     sync.Mutex
	latest map[location]*batch // has only unfinished batches
}

// add returns a new batch for r, or nil if r has joined a batch.
func (t *batchTable) add(r *request, keys []location) *batch {
	t.mu.Lock()
	defer t.mu.Unlock()
	var earlier []*batch
	for _, key := range keys {
		if previous := t.latest[key]; previous != nil {
			earlier = append(earlier, previous)
		}
	}
	if len(earlier) > 0 && earlier[0].accepts(r.op) {
		earlier[0].requests = append(earlier[0].requests, r)
		return nil
	}
	if t.latest == nil {
		t.latest = map[location]*batch{}
	}
	b := &batch{keys: keys, earlier: earlier, requests: []*request{r}, done: make(chan struct{})}
	for _, key := range keys {
		t.latest[key] = b
	}
	return b
}

// take starts b, and returns its requests.
func (t *batchTable) take(b *batch) (requests []*request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	requests, b.requests = b.requests, nil
	return requests
}

// finish lets the later batches on the keys of b start.
func (t *batchTable) finish(b *batch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range b.keys {
		if t.latest[key] == b {
			delete(t.latest, key)
		}
	}
	if len(t.latest) == 0 {
		t.latest = nil // a map never shrinks
	}
	close(b.done)
}

// start executes r in the background, and finishes it in the pipeline.
func (c *conn) start(r *request) {
	keys := make([]location, len(r.op.keys))
	for i, key := range r.op.keys {
		keys[i] = c.locate(key)
	}
	if b := c.batches.add(r, keys); b != nil {
		b.conn = c
		c.server.batchWorkers.Submit([]*batch{b}, nil)
	}
}

// run executes the requests of b, once the earlier batches have finished.
func (b *batch) run() {
	c := b.conn
	defer c.batches.finish(b)
	if call, err := admission.Begin(c.net.RemoteAddr(), 1); err == nil { // keeps the connection from counting as idle
		defer call.End()
	}
	for _, previous := range b.earlier {
		<-previous.done
	}
	b.earlier = nil // a chain of batches would never be freed
	for requests := c.batches.take(b); len(requests) > 0; {
		executed, err := c.execute(c.pipeline.awaitStart(requests))
		if err != nil {
			failAll(executed, err)
		}
		c.pipeline.finish(executed...)
		requests = requests[len(executed):]
	}
}

func failAll(requests []*request, err error) {
	for _, r := range requests {
		r.reply = command.ErrorReply(err)
		if isUnknown(err) && r.op.access == command.Read {
			r.reply = errOtherWriteUnknown.Reply()
		}
	}
}
