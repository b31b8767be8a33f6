package resp

import (
	"errors"
	"os"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of connection draining
//
// The server drains a connection to make its client connect to another node. Many clients send a
// whole pipeline again if the connection ends before the last reply. A connection must therefore
// not end within a pipeline, but the protocol does not mark where one ends.
//
//  1. The reader continues to serve commands, but waits for input only drainWait in total.
//  2. It holds each command until further input arrives or that time has passed. A client that
//     waits for its replies sends nothing meanwhile, so the last command ends its pipeline.
//  3. The connection ends once it has sent all replies. Later input is not executed.

const (
	// drainWait is the total time for which a draining connection waits for further commands.
	drainWait = 200 * time.Millisecond

	errShuttingDown command.Error = "TRYAGAIN the node is shutting down"
	errNoMajority   command.Error = "TRYAGAIN the node cannot reach a majority of the cluster"
	errClientLeft   command.Error = "TRYAGAIN the connection is closing"
)

// startDrain starts to end the connection. Any goroutine may call it.
func (c *conn) startDrain() {
	if c.draining.CompareAndSwap(false, true) {
		_ = c.socket.SetReadDeadline(time.Now()) // wakes the reader; fails if the connection is closed
	}
}

// holdIfDraining performs step 2. A client that closes the connection meanwhile may be repeating
// the command on another node.
func (c *conn) holdIfDraining() {
	if !c.draining.Load() {
		return
	}
	if _, err := c.parser.in.Peek(1); err != nil && !errors.Is(err, os.ErrDeadlineExceeded) {
		c.refuseOperations(errClientLeft)
	}
}

// markDrained records that the client awaits no further reply to an operation.
func (c *conn) markDrained() { c.drainedOnce.Do(func() { close(c.drained) }) }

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
