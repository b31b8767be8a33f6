package resp

import (
	"context"
	"sync/atomic"

	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// keyGroup runs the operations of one command on several keys. It starts no further operations
// after a failure, or once the server is closing. An operation that is short of memory is retried
// alone.
type keyGroup struct {
	group   *errgroup.Group
	stopped context.Context
	writes  bool
	applied atomic.Bool         // an operation has succeeded, or may have
	slots   *semaphore.Weighted // an operation that may wait for memory takes all of them
}

func (c *conn) newKeyGroup(access command.Access) *keyGroup {
	g := &keyGroup{writes: access != command.Read, slots: semaphore.NewWeighted(maxParallelKeys)}
	g.group, g.stopped = errgroup.WithContext(c.server.closing)
	g.group.SetLimit(maxParallelKeys)
	return g
}

// start runs an operation in the background. memory may be nil if the operation reserves none.
func (g *keyGroup) start(memory *claim, operation func() error) {
	g.group.Go(func() error {
		err := g.run(1, operation)
		if isShortage(err) {
			err = g.run(maxParallelKeys, func() error { return memory.retry(operation) })
		}
		if err == nil || isUnknown(err) {
			g.applied.Store(true)
		}
		return err
	})
}

func (g *keyGroup) run(slots int64, operation func() error) error {
	if g.slots.Acquire(g.stopped, slots) != nil {
		return errShuttingDown // if an operation has failed, wait returns that error instead
	}
	defer g.slots.Release(slots)
	return operation()
}

// wait returns the first error. It has the code UNKNOWN if any key may have been written.
func (g *keyGroup) wait() error {
	err := g.group.Wait()
	if err != nil && g.writes && g.applied.Load() && !isUnknown(err) {
		return command.Errorf("%sthe command may have been applied to only some of its keys: %v", unknownCode, err)
	}
	return err
}
