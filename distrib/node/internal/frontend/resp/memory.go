package resp

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// Overview of memory
//
// One reservation covers a command's arguments, the values that it reads or computes, and its
// reply. Each step reserves its bytes before it allocates them:
//
//  1. Reserving never blocks, because other clients may be waiting for the same key. If the memory
//     is not available, the step ends without any effect.
//  2. The command waits until it is the first of its pipeline, and then for the memory.
//  3. The step runs again.
//
// A later command keeps its memory until the first one has finished. The later commands of all
// pipelines therefore share only a small part of the budget, and cannot starve the first ones.
//
// The commands that share a read and a write run one at a time. One of them therefore reserves the
// working memory for all, and the others reserve only their replies (update.go).

// pipelinedBytes is the budget for all commands that are not the first of their pipeline.
const pipelinedBytes = 8 << 20

// reserveFunc grows a step's reservation to at least the given total, without blocking. Its error
// is a shortageError.
type reserveFunc func(bytes int) error

// shortageError is the size that a step could not reserve.
type shortageError int

func (e shortageError) Error() string {
	return fmt.Sprintf("the node has no memory for %d bytes", int(e))
}

func isShortage(err error) bool {
	_, ok := errors.AsType[shortageError](err)
	return ok
}

// commandMemory is the reservation of a command or a transaction. Its claims may grow and shrink
// concurrently, except during claim.retry.
type commandMemory struct {
	server   *Server
	pipeline *pipeline
	// isBacklogged is as in pipeline.await. It is nil once the command has left the reader.
	isBacklogged func() bool
	waited       time.Duration // for the budget, in total

	mu          sync.Mutex // guards the fields below; acquired before pipeline.mu
	reservation admission.Reservation
	isFirst     bool // reservation belongs to the node's whole budget
	claimed     int  // the sum of all claims
}

// add changes the sum of the claims, and reports whether there was enough memory.
func (m *commandMemory) add(bytes int) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	if bytes > 0 && !m.tryGrow(m.claimed+bytes) {
		return false
	}
	m.claimed += bytes
	return true
}

func (m *commandMemory) tryGrow(total int) bool {
	switch {
	case m.isFirst:
	case total <= admission.LargeBytes && m.reservation.TryGrow(total):
		return true
	case m.pipeline.isFirst(m):
		m.becomeFirst()
	default:
		return false
	}
	return m.reservation.TryGrow(total)
}

// becomeFirst moves the reservation to the node's whole budget.
func (m *commandMemory) becomeFirst() {
	whole := m.server.opts.Memory.Reservation()
	whole.Force(m.claimed)
	m.reservation.Release()
	m.reservation, m.isFirst = whole, true
}

// await performs step 2 of the overview, for the given size beyond the current claims.
func (m *commandMemory) await(bytes int) error {
	if err := m.pipeline.awaitTurn(m); err != nil {
		return err
	}
	return m.grow(m.server.closing, bytes)
}

// grow is like await, for the first command of a pipeline. It fails if ctx ends.
func (m *commandMemory) grow(ctx context.Context, bytes int) error {
	m.becomeFirst()
	ctx, cancel := context.WithTimeout(ctx, commandTimeout-m.waited)
	defer cancel()
	// The margin keeps a command that grows in small increments from waiting for each.
	total, began := m.claimed+bytes, time.Now()
	err := m.reservation.Grow(ctx, total+min(total, admission.LargeBytes), m.reservation.Bytes())
	m.waited += time.Since(began)
	if err != nil {
		return command.Errorf("TRYAGAIN %v", err)
	}
	return nil
}

// reserved returns the size of the reservation.
func (m *commandMemory) reserved() int {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.reservation.Bytes()
}

// claim is the part of a commandMemory that one step uses. It is not safe for concurrent use.
type claim struct {
	memory *commandMemory
	bytes  int
}

// reserve is a reserveFunc.
func (c *claim) reserve(bytes int) error {
	if bytes > c.bytes && !c.memory.add(bytes-c.bytes) {
		return shortageError(bytes)
	}
	c.bytes = max(c.bytes, bytes)
	return nil
}

// shrink reduces the claim to the given size. The rest stays reserved for the command's other
// steps.
func (c *claim) shrink(bytes int) {
	if bytes < c.bytes {
		c.memory.add(bytes - c.bytes)
		c.bytes = bytes
	}
}

// retry runs step, and again after each shortage once the memory is available.
func (c *claim) retry(step func() error) error {
	for before := c.bytes; ; {
		err := step()
		needed, isShort := errors.AsType[shortageError](err)
		if !isShort {
			return err
		}
		c.shrink(before)
		if err := c.memory.await(int(needed) - before); err != nil {
			return err
		}
	}
}

// addKey reserves one more key of a listing. It does not wait, because the scan holds memory too.
func (c *claim) addKey(key []byte) error {
	total := c.bytes + command.Bulk(key).Size()
	if total > command.MaxReplyBytes {
		return command.ErrReplyTooLarge
	}
	if err := c.reserve(total); err != nil {
		return command.Errorf("TRYAGAIN %v", err)
	}
	return nil
}
