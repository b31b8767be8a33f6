package resp

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/script"
)

var evalCommands = []string{"eval", "eval_ro", "evalsha", "evalsha_ro"}

// parseEval parses one of evalCommands.
func (c *conn) parseEval(name string, args [][]byte) (op operation, err error) {
	if err := cmp.Or(command.CheckArity(name, -3, args), c.checkRead()); err != nil {
		return op, err
	}
	count, err := command.ParseInt(args[2])
	switch rest := args[3:]; {
	case err != nil:
		return op, err
	case count < 0:
		return op, errors.New("the number of keys can't be negative")
	case count > int64(len(rest)):
		return op, errors.New("the number of keys can't be greater than the number of args")
	}
	r := script.Request{Source: args[1], Keys: args[3 : 3+count], Args: args[3+count:], Database: c.selection.Database, Seed: rand.Uint64()}
	for _, key := range r.Keys {
		if err := distrib.CheckKey(key); err != nil {
			return op, err
		}
	}
	if !strings.HasPrefix(name, "evalsha") {
		_, err = c.server.scripts.add(r.Source)
	} else if source, ok := c.server.findScript(args[1]); ok {
		r.Source, err = source, c.reserve(len(source)) // the cache may evict it
	} else { // in a transaction, the error is part of the reply to EXEC
		return constantOperation(command.Error("NOSCRIPT No matching script. Please use EVAL.").Reply()), nil
	}
	if err != nil {
		return op, err
	}
	op = operation{keys: r.Keys, level: linearizable}
	if r.ReadOnly = strings.HasSuffix(name, "_ro") || c.checkWrite() != nil; !r.ReadOnly {
		op.access = command.Modify
	}
	call := &scriptCall{conn: c, request: r, keys: keyList(nil).with(r.Keys...), use: c.server.keyUses.find(r.Source)}
	op.apply = call.apply
	op.scripts = []*scriptCall{call}
	op.mayAddKeys = call.use.mayAddKeys(r.Source)
	return op, nil
}

// scriptCall is a script with its arguments.
type scriptCall struct {
	conn    *conn
	request script.Request // without entries, which must not stay in memory during a wait
	keys    keyList        // the declared keys, and those that the latest run has asked for
	use     keyUse
}

// apply implements operation.apply. See undeclared.go.
func (s *scriptCall) apply(ks *keyspace, reserve reserveFunc) (command.Reply, error) {
	if err := reserve(0); err != nil {
		return command.Null, err
	}
	for range maxAdditions + 1 {
		result, err := s.run(ks, reserve)
		if err != nil {
			return command.Null, err
		}
		s.use.record(len(result.Needed) > 0)
		switch {
		case len(result.Needed) == 0:
			for key, e := range result.Written {
				e.Written = true
				*ks.Entry([]byte(key)) = *e
			}
			return result.Reply, nil
		case !s.conn.server.canTransact(): // phpredis would hang if this failed a whole transaction
			return errUpgradeRequired.Reply(), nil
		}
		s.keys = keyList(nil).with(s.request.Keys...).with(result.Needed...)
	}
	return command.Null, errTooManyAdditions
}

// run passes only s.keys to the worker, because a transaction may have many more.
func (s *scriptCall) run(ks *keyspace, reserve reserveFunc) (*script.Result, error) {
	r := s.request
	r.Entries, r.Now = make(script.Entries, len(s.keys)), ks.now
	for i, key := range s.keys {
		j := ks.keys.index(key)
		if j < 0 {
			return nil, errMissingKeys
		}
		s.keys[i] = ks.keys[j] // no memory is reserved for a copy in each script of a transaction
		r.Entries[string(key)] = &ks.states[j].Entry
	}
	return s.conn.runScript(&r, reserve)
}

// checkRead returns an error unless the client may read in its namespace.
func (c *conn) checkRead() error {
	if !c.caller.CanRead(c.namespace()) {
		return command.Errorf("NOPERM permission denied: %s may not read in database %d", c.caller, c.selection.Database)
	}
	return nil
}

func (c *conn) runScript(r *script.Request, reserve reserveFunc) (*script.Result, error) {
	if c.server.closing.Err() != nil { // a transaction may have any number of scripts
		return nil, errShuttingDown
	}
	// A client must not get more workers by using several namespaces.
	r.Tenant = c.namespace()
	if c.caller != nil {
		r.Tenant = c.caller.Name
	}
	ctx, cancel := context.WithTimeout(c.server.closing, commandTimeout)
	defer cancel()
	return c.server.workers.Run(ctx, r, reserve)
}

func (c *conn) scriptLoad(args [][]byte) (command.Reply, error) {
	if err := c.checkRead(); err != nil {
		return command.Null, err
	}
	result, err := c.runScript(&script.Request{Source: args[0], CompileOnly: true}, (&claim{memory: c.arguments.memory}).reserve)
	if err != nil {
		return command.Null, err
	}
	if result.Reply.IsError() {
		return result.Reply, nil
	}
	sha, err := c.server.scripts.add(args[0])
	if err != nil {
		return command.Null, err
	}
	// The script stays in the cache after an error, so that EVALSHA works at least on this node.
	if err := c.storeScript(sha, args[0]); err != nil {
		return command.Null, err
	}
	return command.Text(sha), nil
}

func (c *conn) scriptExists(args [][]byte) (command.Reply, error) {
	const maxScripts = 1024 // each may need a read
	if len(args) > maxScripts {
		return command.Null, command.Errorf("ERR SCRIPT EXISTS has %d arguments, the limit is %d", len(args), maxScripts)
	}
	if err := c.checkRead(); err != nil {
		return command.Null, err
	}
	list := command.Array()
	for _, sha := range args {
		_, ok := c.server.findScript(sha)
		list.Items = append(list.Items, command.Bool(ok))
	}
	return list, nil
}

func (c *conn) scriptFlush([][]byte) (command.Reply, error) {
	if err := c.checkWrite(); err != nil {
		return command.Null, err
	}
	defer c.server.scripts.clear()
	if !c.caller.CanWrite(scriptNamespace) || !c.server.hasNamespace(scriptNamespace) {
		return command.OK, nil
	}
	return command.OK, c.deleteAll(scriptPrefix, scriptNamespace)
}
