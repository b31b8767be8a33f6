package resp

import (
	"net"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/admission"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

const (
	// maxUnsentBytes is the size of the unsent replies at which a connection stops executing
	// commands.
	maxUnsentBytes = 16 << 20
	// writeTimeout is the time in which a client must read the next transferBytes.
	writeTimeout = 30 * time.Second
)

// output sends a connection's replies on its own goroutine.
type output struct {
	conn     net.Conn
	watchdog *admission.Watchdog
	done     chan struct{} // closed when the goroutine has ended

	mu      sync.Mutex // guards the fields below
	changed sync.Cond
	queue   []byte
	unsent  int                   // the size of queue and of the write in progress
	memory  admission.Reservation // covers unsent
	closed  bool
	err     error // of a write
}

func startOutput(conn net.Conn, budget *admission.Budget, watchdog *admission.Watchdog) *output {
	o := &output{conn: conn, watchdog: watchdog, done: make(chan struct{}), memory: budget.Reservation()}
	o.changed.L = &o.mu
	go o.run()
	return o
}

// send queues a reply, and then waits until at most limit bytes are unsent. If the node is short of
// memory, it waits until all have been sent. It returns an error if a write has failed.
func (o *output) send(r command.Reply, protocol, limit int) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	before := len(o.queue)
	o.queue = r.Append(slices.Grow(o.queue, r.Size()), protocol)
	o.unsent += len(o.queue) - before
	if !o.memory.TryGrow(o.unsent) {
		o.memory.Force(o.unsent)
		limit = 0
	}
	o.changed.Broadcast()
	for o.unsent > limit && o.err == nil {
		o.changed.Wait()
	}
	return o.err
}

// close waits until the queued replies have been sent, or a write has failed.
func (o *output) close() {
	o.mu.Lock()
	o.closed = true
	o.changed.Broadcast()
	o.mu.Unlock()
	<-o.done
	o.memory.Release()
}

func (o *output) run() {
	defer close(o.done)
	for b := o.take(); b != nil; b = o.take() {
		err := o.write(b)
		o.finishWrite(len(b), err)
		if err != nil {
			_ = o.conn.Close() // wakes the connection's goroutine
			return
		}
	}
}

// take waits for queued replies, and returns them. It returns nil once o is closed and empty.
func (o *output) take() (b []byte) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for o.queue == nil && !o.closed {
		o.changed.Wait()
	}
	b, o.queue = o.queue, nil
	return b
}

func (o *output) write(b []byte) error {
	o.watchdog.Start(len(b)) // even a small write may hold up large replies
	defer o.watchdog.Stop()
	for chunk := range slices.Chunk(b, transferBytes) {
		if err := o.conn.SetWriteDeadline(time.Now().Add(writeTimeout)); err != nil {
			return err
		}
		if _, err := o.conn.Write(chunk); err != nil {
			return err
		}
	}
	return nil
}

func (o *output) finishWrite(size int, err error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.unsent, o.err = o.unsent-size, err
	o.memory.Release()
	o.memory.Force(o.unsent)
	o.changed.Broadcast()
}
