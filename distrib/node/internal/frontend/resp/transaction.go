package resp

import (
	"cmp"
	"errors"
	"strings"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// transaction holds the commands between MULTI and EXEC.
type transaction struct {
	operations []operation
	keys       keyList  // of the operations and of WATCH
	bytes      int      // the memory of their requests
	failed     bool     // a command was refused, so EXEC fails
	refusal    error    // if not nil, the reply to all further commands
	watched    watchSet // set by EXEC

	overwritten keyspace // the values that are known before EXEC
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
func (c *conn) rejectRest(err error) command.Reply {
	if c.transaction != nil {
		c.transaction.refusal = err
	}
	return c.reject(err)
}

func (c *conn) enqueue(op operation) command.Reply {
	t := c.transaction
	if t.refusal != nil {
		return command.ErrorReply(t.refusal)
	}
	if !t.failed { // otherwise the command's memory is released, so nothing may refer to it
		t.keys = t.keys.with(op.keys...)
		if err := cmp.Or(c.server.checkKeys(t.keys), t.checkWrites(op)); err != nil {
			return c.rejectRest(err)
		}
		if err := c.reserveMemory(); err != nil {
			return c.reject(err)
		}
		t.operations = append(t.operations, op)
		t.bytes += c.commandBytes
	}
	return command.Status("QUEUED")
}

// checkWrites returns an error if the values in the arguments already make EXEC fail at op.
func (t *transaction) checkWrites(op operation) error {
	ks := &t.overwritten
	ks.keys = t.keys
	ks.states = append(ks.states, make([]state, len(t.keys)-len(ks.states))...)
	if op.access == command.Overwrite {
		op.call.Apply(ks)
	} else if op.access != command.Read {
		for _, key := range op.keys {
			*ks.Entry(key) = command.Entry{}
		}
	}
	if ks.writtenBytes() > distrib.MaxTxnBytes {
		return command.ErrTooManyBytes
	}
	return nil
}

func (c *conn) multi([][]byte) (command.Reply, error) {
	if c.transaction != nil {
		return command.Null, errors.New("MULTI calls can not be nested")
	}
	c.transaction = &transaction{keys: c.watched.keys}
	return command.OK, nil
}

func (c *conn) discard([][]byte) (command.Reply, error) {
	if c.transaction == nil {
		return command.Null, errors.New("DISCARD without MULTI")
	}
	c.transaction, c.watched = nil, watchSet{}
	return command.OK, nil
}

// constantOperation returns an operation that only gives a reply.
func constantOperation(r command.Reply) operation {
	return operation{apply: func(*keyspace, reserveFunc) (command.Reply, error) { return r, nil }}
}

// exec ends the open transaction, and returns it as one operation.
func (c *conn) exec() (whole operation, err error) {
	t := c.transaction
	if t == nil {
		return whole, errors.New("EXEC without MULTI")
	}
	t.watched = c.watched
	c.transaction, c.watched = nil, watchSet{}
	whole = operation{keys: t.keys, level: linearizable, apply: t.apply, argBytes: t.bytes}
	for _, op := range t.operations {
		whole.scripts = append(whole.scripts, op.scripts...)
		whole.mayAddKeys = whole.mayAddKeys || op.mayAddKeys
		if op.access != command.Read {
			whole.access = command.Modify
		}
	}
	switch {
	case t.refusal != nil:
		_, cause, _ := strings.Cut(t.refusal.Error(), " ")
		err = command.Error("EXECABORT " + cause)
	case t.failed:
		err = command.Error("EXECABORT Transaction discarded because of previous errors.")
	case t.watched.failure != nil:
		err = command.Errorf("EXECABORT WATCH has failed, so nothing was written: %s", t.watched.failure)
	case !t.watched.covers(c.namespace()):
		err = command.Error("EXECABORT WATCH is void, because the namespace has changed since; nothing was written")
	}
	return whole, err
}

// apply implements operation.apply. As in Redis, a command that fails does not stop the others.
func (t *transaction) apply(ks *keyspace, reserve reserveFunc) (command.Reply, error) {
	if t.watched.hasChanged(ks) {
		return command.NullArray, nil
	}
	began := time.Now()
	replies, size := make([]command.Reply, len(t.operations)), 0
	for i, op := range t.operations {
		if time.Since(began) > commandTimeout-minSwapTime { // other updates of the keys are waiting
			return command.Null, command.Error("EXECABORT the transaction exceeded the time limit of 2 s; nothing was written")
		}
		var err error
		reserveMore := func(bytes int) error { return reserve(size + bytes) }
		if replies[i], err = op.run(ks, reserveMore, reserveMore); err != nil {
			return command.Null, err
		}
		size += replies[i].Size()
		if size > command.MaxReplyBytes {
			return command.Null, command.ErrReplyTooLarge
		}
	}
	return command.Array(replies...), nil
}
