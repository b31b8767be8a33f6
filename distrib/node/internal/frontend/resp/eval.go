package resp

import (
	"cmp"
	"context"
	"errors"
	"strings"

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
	case !allEqual(rest[:count]):
		// phpredis turns the code ERR into the result false, which libraries ignore.
		return op, command.Error("CROSSSLOT a script on several keys is not supported, because scripts are atomic only on one key")
	}
	r := script.Request{Source: args[1], Keys: args[3 : 3+count], Args: args[3+count:]}
	if !strings.HasPrefix(name, "evalsha") {
		_, err = c.server.scripts.add(r.Source)
	} else if source, ok := c.server.findScript(args[1]); ok {
		r.Source, err = source, c.reserve(len(source)) // the cache may evict it
	} else { // in a transaction, the error is part of the reply to EXEC
		return constantOperation(command.Error("NOSCRIPT No matching script. Please use EVAL.").Reply()), nil
	}
	op.keys, op.level = r.Keys, linearizable
	if r.ReadOnly = strings.HasSuffix(name, "_ro") || c.checkWrite() != nil; !r.ReadOnly {
		op.access = command.Modify
	}
	op.apply = func(k *state, reserve reserveFunc) (command.Reply, error) {
		if err := reserve(0); err != nil {
			return command.Null, err
		}
		r := r // the operation must not keep the value while it waits for memory
		r.Entry = k.Entry
		result, err := c.runScript(&r, reserve)
		if err != nil {
			return command.Null, err
		}
		if result.Entry.Written {
			k.Entry = result.Entry
		}
		return result.Reply, nil
	}
	return op, err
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
