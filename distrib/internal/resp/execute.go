package resp

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
	"github.com/cambiumdb/cambium/distrib/internal/service"
)

// maxParallelKeys limits the keys on which one command operates at a time.
const maxParallelKeys = 32

const errShuttingDown command.Error = "TRYAGAIN the node is shutting down"

// operation is a command on data, or a script.
type operation struct {
	keys   [][]byte
	access command.Access
	// apply executes the operation if all of its keys are the key of the entry. After an error, the
	// caller must discard the entry.
	apply func(*command.Entry) (command.Reply, error)
	call  *command.Call // nil for a script or a transaction
}

func (c *conn) parseOperation(args [][]byte) (operation, error) {
	if name := command.Name(args[0]); slices.Contains(evalCommands, name) {
		return c.parseEval(name, args)
	}
	call, err := command.Parse(args)
	if err != nil {
		return operation{}, err
	}
	op := operation{keys: call.Keys(), access: call.Access(), call: &call}
	op.apply = func(e *command.Entry) (command.Reply, error) { return call.Apply(e), nil }
	if op.access != command.Read {
		err = c.checkWrite()
	}
	return op, err
}

// checkWrite returns an error unless the client may write in its namespace.
func (c *conn) checkWrite() error {
	if !c.caller.CanWrite(c.namespace) {
		return command.Errorf("NOPERM permission denied: %s may not write these keys", c.caller)
	}
	return nil
}

func allEqual(keys [][]byte) bool {
	return !slices.ContainsFunc(keys, func(key []byte) bool { return !bytes.Equal(key, keys[0]) })
}

func (c *conn) locate(key []byte) location { return location{c.namespace, string(key)} }

// execute runs an operation at the connection's consistency level. A script is always linearizable.
func (c *conn) execute(op operation) (reply command.Reply, err error) {
	level := c.level
	if op.call == nil {
		level = linearizable
	}
	switch {
	case len(op.keys) == 0:
		// PING must work on a node whose clock is wrong.
		e, _ := c.server.store.emptyEntry()
		e.Now = cmp.Or(e.Now, time.Now().UnixMilli())
		return op.apply(&e)
	case !allEqual(op.keys):
		return c.executeParts(op, level)
	}
	err = c.server.store.apply(service.WithMemory(c.ctx, &c.response), c.locate(op.keys[0]), level, op.access, func(k *state) (err error) {
		if reply, err = op.apply(&k.Entry); err == nil && reply.Size() > command.MaxReplyBytes {
			err = command.ErrReplyTooLarge
		}
		return err
	})
	return reply, err
}

// executeParts runs a command on several keys, as one operation for each key.
func (c *conn) executeParts(op operation, level *api.Level) (command.Reply, error) {
	positions := map[location][]int{}
	for i, key := range op.keys {
		positions[c.locate(key)] = append(positions[c.locate(key)], i)
	}
	parts, held := make([]command.Reply, len(op.keys)), c.newReplyMemory()
	defer held.release()
	keys := c.newKeyGroup(op.access)
	for at, list := range positions {
		keys.start(func() error {
			err := c.server.store.apply(c.ctx, at, level, op.access, func(k *state) error {
				for _, i := range list {
					parts[i] = op.call.ApplyPart(i, &k.Entry)
				}
				return nil
			})
			for _, i := range list {
				err = cmp.Or(err, held.add(parts[i]))
			}
			return err
		})
	}
	if err := keys.wait(); err != nil {
		return command.Null, err
	}
	return op.call.Combine(parts), nil
}

// keyGroup runs the operations of one command on several keys. It starts no further operations
// after a failure, or once the server is closing.
type keyGroup struct {
	group   *errgroup.Group
	stopped context.Context
	writes  bool

	mu      sync.Mutex // guards applied
	applied bool       // an operation has succeeded, or may have
}

func (c *conn) newKeyGroup(access command.Access) *keyGroup {
	g := &keyGroup{writes: access != command.Read}
	g.group, g.stopped = errgroup.WithContext(c.server.closing)
	g.group.SetLimit(maxParallelKeys)
	return g
}

func (g *keyGroup) start(operation func() error) {
	g.group.Go(func() error {
		if g.stopped.Err() != nil {
			return errShuttingDown // unless there is an earlier error
		}
		err := operation()
		g.mu.Lock()
		defer g.mu.Unlock()
		g.applied = g.applied || err == nil || isUnknown(err)
		return err
	})
}

// wait returns the first error. It has the code UNKNOWN if any key may have been written.
func (g *keyGroup) wait() error {
	err := g.group.Wait()
	if err != nil && g.writes && g.applied && !isUnknown(err) {
		return command.Errorf("%sthe command may have been applied to only some of its keys: %v", unknownCode, err)
	}
	return err
}
