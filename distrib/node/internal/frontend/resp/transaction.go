package resp

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const severalKeys = "a transaction on several keys is not supported, because it would not be atomic; " +
	"use a pipeline without MULTI, or start the node with --resp-non-atomic-multi"

// transaction holds the commands between MULTI and EXEC.
type transaction struct {
	operations []operation
	key        []byte        // the first key of any operation, or nil
	bytes      int           // the memory of their requests
	failed     bool          // a command was refused, so EXEC fails
	refusal    command.Error // if not empty, the reply to all further commands
	watched    *watchedKey   // set by EXEC; may be nil
}

// watchedKey is a key as WATCH has found it.
type watchedKey struct {
	location
	version uint64
	context string // an eventual write need not change the version
	exists  bool
	// failed means that a WATCH was refused. WATCH cannot fail in Redis, so a client may not check
	// its reply, and would run the transaction without protection.
	failed bool
}

// reject returns the reply for a refused command, and fails the open transaction.
func (c *conn) reject(err error) command.Reply {
	if c.transaction != nil {
		*c.transaction = transaction{failed: true, refusal: c.transaction.refusal}
	}
	return command.ErrorReply(err)
}

// rejectRest is like reject, but also refuses the later commands of the transaction. phpredis hangs
// on an error from EXEC, and then reconnects to database 0. After an earlier error it stays in the
// transaction, so its later writes must fail as well.
func (c *conn) rejectRest(err command.Error) command.Reply {
	if c.transaction != nil {
		c.transaction.refusal = err
	}
	return c.reject(err)
}

func (c *conn) enqueue(op operation) command.Reply {
	t := c.transaction
	if t.key == nil && len(op.keys) > 0 {
		t.key = op.keys[0]
	}
	hasOtherKey := slices.ContainsFunc(op.keys, func(key []byte) bool { return !bytes.Equal(key, t.key) })
	switch {
	case t.refusal != "":
		return t.refusal.Reply()
	case hasOtherKey && !c.server.opts.NonAtomicMulti: // Redis Cluster refuses this early too
		return c.rejectRest("CROSSSLOT " + severalKeys)
	}
	if !t.failed {
		if err := c.reserveMemory(); err != nil {
			return c.reject(err)
		}
		t.operations = append(t.operations, op)
		t.bytes += c.commandBytes
	}
	return command.Status("QUEUED")
}

func (c *conn) multi([][]byte) (command.Reply, error) {
	if c.transaction != nil {
		return command.Null, errors.New("MULTI calls can not be nested")
	}
	c.transaction = &transaction{}
	return command.OK, nil
}

func (c *conn) discard([][]byte) (command.Reply, error) {
	if c.transaction == nil {
		return command.Null, errors.New("DISCARD without MULTI")
	}
	c.transaction, c.watched = nil, nil
	return command.OK, nil
}

func (c *conn) watch(keys [][]byte) (_ command.Reply, err error) {
	at := c.locate(keys[0])
	switch refused := c.openDatabase(); {
	case refused != nil:
		err = refused
	case c.watched != nil && c.watched.failed:
		err = errors.New("an earlier WATCH has failed; send UNWATCH first")
	case !allEqual(keys) || (c.watched != nil && c.watched.location != at):
		err = errors.New("WATCH on several keys is not supported, because transactions are atomic only on one key")
	case c.watched == nil:
		var k state
		k, err = c.server.store.get(c.ctx, at, linearizable, nil)
		c.watched = &watchedKey{location: at, version: k.version, context: string(k.context), exists: k.Exists}
	}
	if err != nil {
		c.watched = &watchedKey{failed: true}
	}
	return command.OK, err
}

func (c *conn) unwatch([][]byte) (command.Reply, error) {
	if c.transaction != nil {
		return c.enqueue(constantOperation(command.OK)), nil
	}
	c.watched = nil
	return command.OK, nil
}

// constantOperation returns an operation that only gives a reply.
func constantOperation(r command.Reply) operation {
	return operation{apply: func(*state, reserveFunc) (command.Reply, error) { return r, nil }}
}

// exec ends the open transaction, and returns it as one operation.
func (c *conn) exec() (whole operation, err error) {
	t, watched := c.transaction, c.watched
	if t == nil {
		return whole, errors.New("EXEC without MULTI")
	}
	c.transaction, c.watched = nil, nil
	t.watched = watched
	whole = operation{level: linearizable, apply: t.apply, steps: t.operations}
	for _, op := range t.operations {
		whole.keys = append(whole.keys, op.keys...)
		if op.access != command.Read {
			whole.access = command.Modify
		}
	}
	if watched != nil {
		whole.keys = append(whole.keys, []byte(watched.key))
	}
	switch {
	case t.refusal != "":
		_, cause, _ := strings.Cut(string(t.refusal), " ")
		err = command.Error("EXECABORT " + cause)
	case t.failed:
		err = command.Error("EXECABORT Transaction discarded because of previous errors.")
	case watched != nil && (watched.failed || watched.namespace != c.namespace()):
		err = command.Error("EXECABORT WATCH has failed, or the namespace has changed since; nothing was written")
	case watched != nil && !allEqual(whole.keys):
		err = command.Error("EXECABORT a transaction after WATCH may use only the watched key")
	}
	return whole, err
}

// apply implements operation.apply. As in Redis, a command that fails does not stop the others.
func (t *transaction) apply(k *state, reserve reserveFunc) (command.Reply, error) {
	if w := t.watched; w != nil && (k.version != w.version || string(k.context) != w.context || k.Exists != w.exists) {
		return command.NullArray, nil
	}
	began := time.Now()
	replies, size := make([]command.Reply, len(t.operations)), 0
	for i, op := range t.operations {
		if time.Since(began) > commandTimeout-minSwapTime { // other updates of the key are waiting
			return command.Null, command.Error("EXECABORT the transaction exceeded the time limit of 2 s; nothing was written")
		}
		var err error
		reserveMore := func(bytes int) error { return reserve(size + bytes) }
		if replies[i], err = op.run(k, reserveMore, reserveMore); err != nil {
			return command.Null, err
		}
		size += replies[i].Size()
		if size > command.MaxReplyBytes {
			return command.Null, command.ErrReplyTooLarge
		}
	}
	return command.Array(replies...), nil
}

// executeSteps runs a transaction on several keys. Other clients can see its intermediate states.
// After a command has failed in the cluster, the remaining ones are not executed.
func (c *conn) executeSteps(whole *request) command.Reply {
	replies := slices.Repeat([]command.Reply{command.Error("ERR not executed, because an earlier command has failed").Reply()}, len(whole.op.steps))
	size := 0
	for i, op := range whole.op.steps {
		if c.server.closing.Err() != nil {
			replies[i] = errShuttingDown.Reply()
			break
		}
		op.admitted = whole.op.admitted
		step := &request{op: op, memory: whole.memory}
		_, err := c.execute([]*request{step})
		size += step.reply.Size()
		if err == nil && size > command.MaxReplyBytes {
			err = command.ErrReplyTooLarge
			if op.access != command.Read {
				err = command.Errorf("%sthe command was executed, but its reply was dropped: %v", unknownCode, err)
			}
		}
		replies[i] = replyOrError(step.reply, err)
		if err != nil {
			break
		}
	}
	return command.Array(replies...)
}
