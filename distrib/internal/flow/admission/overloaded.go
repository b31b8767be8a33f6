package admission

import (
	"fmt"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// These are the messages of all limits that reject work as overloaded. The table of limits in
// docs/reference/errors.md gives their sizes, and a test compares it with this list.
const (
	Shedding          = "shedding load, because operations arrive faster than the cluster can serve them"
	NodeOperations    = "this node has %d operations in flight, the limit is %d (operations.limit)"
	NodeBytes         = "this node would have %d bytes in flight, the limit is %d (operations.bytes)"
	SessionOperations = "this session has %d operations in flight, the limit is %d"
	SessionBytes      = "this session would have %d bytes in flight, the limit is %d"
	KeyShare          = "the key is hot: it has %d operations with %d bytes in flight, which is its share of the limit"
	KeyHistory        = "the key has had %d operation IDs within %s"
	MessageMemory     = "no memory for a message of %d bytes, %s: %d bytes are in flight and %d requests are waiting, the limit is %d bytes"
	ResponseMemory    = "no memory for a response of %d bytes"
	Connections       = "%d client connections are in use, which is the limit (operations.connections)"
	OpenCalls         = "too many calls are open: they occupy %d bytes, the limit is %d"
	Watches           = "this node has %d waiting watches, which is the limit"
	HTTPWatches       = "%d HTTP requests are waiting on this node, which is half of operations.connections"
	ConsoleRequests   = "the console has %d requests in flight, which is the limit"
	PeerRequests      = "%d peer requests are queued, which is the limit"
	PeerBytes         = "%d bytes of peer %s are queued, the limit is %d"
	PeerWait          = "the oldest queued peer request has waited %s, the limit is %s"
)

// Overloaded returns the error for a limit that has been reached. format is one of the messages
// above.
func Overloaded(format string, args ...any) *core.OverloadedError {
	e := &core.OverloadedError{Detail: fmt.Sprintf(format, args...), RetryAfter: core.RetryAfter, HotKey: format == KeyShare || format == KeyHistory}
	switch format {
	case Connections:
		e.RetryAfter = minLifetime
	case KeyHistory, Watches, HTTPWatches:
		e.RetryAfter = time.Second
	}
	return e
}
