package admission

import (
	"net"
	"runtime"
	"sync"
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
	// recheckInterval is the transfer time between checks. It adds up over successive transfers.
	recheckInterval = 500 * time.Millisecond
	// maxLateness is the delay of a check beyond which the node is considered short of CPU.
	maxLateness = recheckInterval / 2
)

// Watchdog times the transfers in one direction of a stream. It closes the connection of a client
// that is too slow, but only while other requests are short of memory. gRPC offers no other way to
// drop a message that it has queued.
//
// A transfer also stalls if the node is too busy to read, write or grant flow-control credit. The
// watchdog therefore samples instead of measuring wall time. A check charges the client one
// recheckInterval only if it runs on time and finds the node blocked on the connection.
type Watchdog struct {
	budget  *Budget
	conn    *conn // nil if the connection did not come from Limit
	onClose func()

	mu       sync.Mutex // guards the fields below against check
	timer    *time.Timer
	running  bool          // a transfer is in progress
	due      time.Time     // of the next check; Start postpones it by the time since stopped
	stopped  time.Time     // the end of the latest transfer
	credit   time.Duration // how long the client may still block
	silence  time.Duration // the time charged since the transfer began or made progress
	progress int64         // conn.progress at that point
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
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	idle := min(now.Sub(w.stopped), stallGrace)
	w.credit = min(w.credit+idle, stallGrace) + time.Duration(bytes)*timePerByte
	wait := w.due.Sub(w.stopped)
	if wait <= 0 { // this is the first transfer, or the previous one ended before an overdue check
		wait = recheckInterval
	}
	// The part of the interval that earlier transfers have used is not silence.
	w.silence, w.progress = wait-recheckInterval, w.conn.progress.Load()
	w.running, w.due = true, now.Add(wait)
	if w.timer == nil {
		w.timer = time.AfterFunc(wait, w.check)
	} else {
		w.timer.Reset(wait)
	}
}

// Stop ends a transfer.
func (w *Watchdog) Stop() {
	if w.conn == nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.running, w.stopped = false, time.Now()
	w.timer.Stop()
}

// check runs periodically during transfers.
func (w *Watchdog) check() {
	// A timer's goroutine skips the run queue. Wait in it, as the connection's goroutines must.
	runtime.Gosched()
	if w.charge() && w.budget.contended() {
		w.onClose()
		w.Stop()
		Reset(w.conn) // the streams of the connection end, and release their memory
	}
}

// charge accounts for one interval, and schedules the next check. It reports whether the client is
// too slow.
func (w *Watchdog) charge() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	now := time.Now()
	lateness := now.Sub(w.due)
	if !w.running || lateness < 0 { // the transfer that this check was for has ended
		return false
	}
	w.due = now.Add(recheckInterval)
	w.timer.Reset(recheckInterval)
	if lateness > maxLateness || w.conn.blocked.Load() == 0 {
		return false
	}
	w.credit, w.silence = max(w.credit-recheckInterval, 0), w.silence+recheckInterval
	if progress := w.conn.progress.Load(); progress != w.progress {
		w.silence, w.progress = 0, progress
	}
	return w.credit == 0 || w.silence >= maxSilence
}
