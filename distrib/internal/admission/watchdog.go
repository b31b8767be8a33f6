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
	// maxSilence is the time after which a client is too slow if its connection has made no
	// progress at all. It is shorter than the default wait for memory, so that a request that waits
	// for a stalled client is still served.
	maxSilence = 3 * time.Second
	// recheckInterval is the time between checks of a transfer.
	recheckInterval = 500 * time.Millisecond
)

// Watchdog times the transfers in one direction of a stream. It closes the connection of a client
// that is too slow, but only while other requests are short of memory. gRPC offers no other way to
// drop a message that it has queued.
type Watchdog struct {
	budget  *Budget
	conn    *conn // nil if the connection did not come from Limit
	onClose func()

	began, due atomic.Int64 // of the latest transfer, in nanoseconds since processStart

	timer   *time.Timer
	running atomic.Bool   // a transfer is in progress
	credit  time.Duration // how long the client may still block, as of the time updated
	updated time.Time
}

// Watchdog returns a watchdog for the connection with the given remote address. It calls onClose
// before it closes the connection.
func (b *Budget) Watchdog(remote net.Addr, onClose func()) *Watchdog {
	return &Watchdog{budget: b, conn: connOf(remote), onClose: onClose}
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
	w.began.Store(int64(now.Sub(processStart)))
	w.due.Store(int64(now.Sub(processStart) + w.credit))
	w.running.Store(true)
	w.timer.Reset(min(w.credit, maxSilence))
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

// check runs periodically during a slow transfer.
func (w *Watchdog) check() {
	due := min(w.due.Load(), max(w.began.Load(), w.conn.progress.Load())+int64(maxSilence))
	switch {
	case !w.running.Load():
	case int64(time.Since(processStart)) >= due && w.budget.contended():
		w.onClose()
		_ = w.conn.Close() // the streams of the connection end, and release their memory
	default:
		w.timer.Reset(recheckInterval)
	}
}
