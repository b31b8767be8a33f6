package admission

import (
	"net"
	"sync/atomic"
	"time"
)

const (
	// A client is too slow once its transfers lag by stallGrace behind a rate of one byte per
	// timePerByte, which is about 1 MiB/s.
	stallGrace, timePerByte = 5 * time.Second, time.Microsecond
	// recheckInterval is the time between checks for contention while a client is too slow.
	recheckInterval = time.Second
)

// Watchdog times the transfers in one direction of a stream. It closes the connection of a client
// that is too slow, but only while other requests are short of memory. gRPC offers no other way to
// drop a message that it has queued.
type Watchdog struct {
	budget  *Budget
	conn    *conn // nil if the connection did not come from Limit
	onClose func()

	timer   *time.Timer
	running atomic.Bool   // a transfer is in progress
	credit  time.Duration // how long the client may still block, as of the time updated
	updated time.Time
}

// Watchdog returns a watchdog for the connection with the given remote address. It calls onClose
// before it closes the connection.
func (b *Budget) Watchdog(remote net.Addr, onClose func()) *Watchdog {
	a, _ := remote.(remoteAddr)
	return &Watchdog{budget: b, conn: a.conn, onClose: onClose}
}

// Start begins a transfer of the given size. The caller must call Stop when it has ended.
func (w *Watchdog) Start(bytes int) {
	if w.conn == nil {
		return
	}
	now := time.Now()
	idle := min(now.Sub(w.updated), stallGrace)
	w.credit, w.updated = min(w.credit+idle, stallGrace)+time.Duration(bytes)*timePerByte, now
	if w.timer == nil {
		w.timer = time.AfterFunc(time.Hour, w.check)
	}
	w.running.Store(true)
	w.timer.Reset(w.credit)
}

// Stop ends a transfer.
func (w *Watchdog) Stop() {
	if w.conn == nil {
		return
	}
	w.running.Store(false)
	w.timer.Stop()
	now := time.Now()
	w.credit, w.updated = max(w.credit-now.Sub(w.updated), 0), now
}

// check runs when a transfer has used up the client's credit.
func (w *Watchdog) check() {
	switch {
	case !w.running.Load():
	case w.budget.contended():
		w.onClose()
		_ = w.conn.Close() // the streams of the connection end, and release their memory
	default:
		w.timer.Reset(recheckInterval)
	}
}
