package resp

import (
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// batch is one request of a connection, or successive requests on one key. It runs on its own
// goroutine, after the connection's earlier batches on any of its keys. Until then, further
// requests can join it, and share its read and its write.
type batch struct {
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

// add returns a new batch for r and the batches that precede it, or nil if r has joined a batch.
func (t *batchTable) add(r *request, keys []location) (b *batch, earlier []*batch) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range keys {
		if previous := t.latest[key]; previous != nil {
			earlier = append(earlier, previous)
		}
	}
	if len(earlier) > 0 && earlier[0].accepts(r.op) {
		earlier[0].requests = append(earlier[0].requests, r)
		return nil, nil
	}
	if t.latest == nil {
		t.latest = map[location]*batch{}
	}
	b = &batch{requests: []*request{r}, done: make(chan struct{})}
	for _, key := range keys {
		t.latest[key] = b
	}
	return b, earlier
}

// take starts b, and returns its requests.
func (t *batchTable) take(b *batch) (requests []*request) {
	t.mu.Lock()
	defer t.mu.Unlock()
	requests, b.requests = b.requests, nil
	return requests
}

// finish lets the later batches on the keys of b start.
func (t *batchTable) finish(b *batch, keys []location) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, key := range keys {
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
	b, earlier := c.batches.add(r, keys)
	if b == nil {
		return
	}
	c.server.running.Go(func() {
		defer c.batches.finish(b, keys)
		if call, err := admission.Begin(c.net.RemoteAddr(), 1); err == nil { // keeps the connection from counting as idle
			defer call.End()
		}
		for _, previous := range earlier {
			<-previous.done
		}
		for requests := c.batches.take(b); len(requests) > 0; {
			executed, err := c.execute(c.pipeline.awaitStart(requests))
			if err != nil {
				failAll(executed, err)
			}
			c.pipeline.finish(executed...)
			requests = requests[len(executed):]
		}
	})
}

func failAll(requests []*request, err error) {
	for _, r := range requests {
		r.reply = command.ErrorReply(err)
		if isUnknown(err) && r.op.access == command.Read {
			r.reply = errOtherWriteUnknown.Reply()
		}
	}
}
