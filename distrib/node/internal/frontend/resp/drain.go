package resp

import (
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of a dismissal
//
// The server dismisses a connection to make its client connect to another node. Many clients send
// a whole pipeline again if the connection ends before the last reply. A connection must therefore
// not end within a pipeline, but the protocol does not mark where one ends.
//
//  1. The reader continues to serve commands, but waits for input only dismissalWait in total.
//  2. It holds each command until further input arrives or that time has passed. A client that
//     waits for its replies sends nothing meanwhile, so the last command ends its pipeline.
//  3. The connection ends once it has sent all replies. Later input is not executed.

const (
	// dismissalWait is the total time for which a dismissed connection waits for further commands.
	dismissalWait = 200 * time.Millisecond

	errShuttingDown command.Error = "TRYAGAIN the node is shutting down"
	errNoMajority   command.Error = "TRYAGAIN the node cannot reach a majority of the cluster"
)

// dismiss starts to end the connection. Any goroutine may call it.
func (c *conn) dismiss() {
	if c.dismissed.CompareAndSwap(false, true) {
		_ = c.socket.SetReadDeadline(time.Now()) // wakes the reader; fails if the connection is closed
	}
}

// holdIfDismissed performs step 2.
func (c *conn) holdIfDismissed() {
	if c.dismissed.Load() {
		_, _ = c.parser.in.Peek(1) // the next read fails in the same way
	}
}

// refuseOperations makes the operations that have not started fail with cause. Any goroutine may
// call it.
func (c *conn) refuseOperations(cause command.Error) { c.refusal.Store(&cause) }

// checkRefusal returns the error from refuseOperations, or nil.
func (c *conn) checkRefusal() error {
	if cause := c.refusal.Load(); cause != nil {
		return *cause
	}
	return nil
}
