package admission

import (
	"net"
	"time"
)

// allowanceBytes is what the calls of each connection may occupy without counting against
// Limits.CallBytes. A connection with a few calls is therefore served whatever the others do.
const allowanceBytes = 128 << 10

// Call accounts for the memory of an open gRPC stream that no Reservation covers: its goroutines,
// its headers and gRPC's buffers. It is safe for concurrent use.
type Call struct {
	conn  *conn // nil if the connection did not come from Limit
	bytes int   // guarded by conn.listener.mu; 0 once the call has ended
}

// Begin opens a call of the given positive size on the connection with the given remote address. It
// returns a *core.OverloadedError if there is no room. Otherwise the caller must call End.
func Begin(remote net.Addr, bytes int) (*Call, error) {
	c := &Call{conn: connOf(remote)}
	if c.conn == nil {
		return c, nil
	}
	l := c.conn.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	if !c.resize(bytes, l.limits.CallBytes) {
		return nil, Overloaded(OpenCalls, l.callBytes, l.limits.CallBytes)
	}
	return c, nil
}

// Resize changes the size of an open call, and reports whether there was room. Open calls may
// exceed Limits.CallBytes by half, so that a flood of new calls does not make them fail.
func (c *Call) Resize(bytes int) bool {
	if c.conn == nil {
		return true
	}
	l := c.conn.listener
	l.mu.Lock()
	defer l.mu.Unlock()
	return c.bytes == 0 || c.resize(bytes, l.limits.CallBytes/2*3)
}

// End releases the call.
func (c *Call) End() { c.Resize(0) }

// Disconnect closes the call's connection.
func (c *Call) Disconnect() {
	if c.conn != nil {
		_ = c.conn.Close() // the server notices, and cleans up
	}
}

// resize implements Resize for the given limit. The caller must hold the listener's mutex.
func (c *Call) resize(bytes, limit int) bool {
	l, total := c.conn.listener, c.conn.callBytes-c.bytes+bytes
	more := max(total, allowanceBytes) - max(c.conn.callBytes, allowanceBytes)
	if more > 0 && l.callBytes+more > limit {
		return false
	}
	l.callBytes += more
	c.bytes, c.conn.callBytes, c.conn.lastUsed = bytes, total, time.Now()
	return true
}
