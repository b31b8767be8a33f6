package resp

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
	"github.com/cambiumdb/cambium/distrib/internal/resp/script"
)

var evalCommands = []string{"eval", "eval_ro", "evalsha", "evalsha_ro"}

const (
	maxScriptBytes = 1 << 20
	// scriptCacheBytes limits the scripts that a node remembers for EVALSHA. Each counts as its
	// length plus scriptOverhead.
	scriptCacheBytes, scriptOverhead = 8 << 20, 256
)

// scriptCache holds scripts by their SHA-1. If it is full, it evicts arbitrary ones, and clients
// send those again. The zero value is empty. It is safe for concurrent use.
type scriptCache struct {
	mu      sync.Mutex
	sources map[string][]byte
	bytes   int
}

func (c *scriptCache) get(sha []byte) (source []byte, ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	source, ok = c.sources[command.Name(sha)]
	return source, ok
}

func (c *scriptCache) add(source []byte) (sha string, err error) {
	if len(source) > maxScriptBytes {
		return "", command.Errorf("ERR the script has %d bytes, the limit is %d", len(source), maxScriptBytes)
	}
	sha = script.SHA(source)
	c.mu.Lock()
	defer c.mu.Unlock()
	if _, ok := c.sources[sha]; ok {
		return sha, nil
	}
	c.bytes += len(source) + scriptOverhead
	for other, evicted := range c.sources {
		if c.bytes <= scriptCacheBytes {
			break
		}
		delete(c.sources, other)
		c.bytes -= len(evicted) + scriptOverhead
	}
	if c.sources == nil {
		c.sources = map[string][]byte{}
	}
	c.sources[sha] = source
	return sha, nil
}

func (c *scriptCache) clear() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.sources, c.bytes = nil, 0
}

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
		return op, errors.New("a script on several keys is not supported, because scripts are atomic only on one key")
	}
	r := script.Request{Source: args[1], Keys: args[3 : 3+count], Args: args[3+count:]}
	if !strings.HasPrefix(name, "evalsha") {
		_, err = c.server.scripts.add(r.Source)
	} else if source, ok := c.server.scripts.get(args[1]); ok {
		r.Source = source
	} else { // in a transaction, the error is part of the reply to EXEC
		return constantOperation(command.Error("NOSCRIPT No matching script. Please use EVAL.").Reply()), nil
	}
	op.keys = r.Keys
	if r.ReadOnly = strings.HasSuffix(name, "_ro") || c.checkWrite() != nil; !r.ReadOnly {
		op.access = command.Modify
	}
	op.apply = func(e *command.Entry) (command.Reply, error) {
		r.Entry = *e
		result, err := c.server.runScript(&r)
		if err != nil {
			return command.Null, err
		}
		if result.Entry.Written {
			*e = result.Entry
		}
		return result.Reply, nil
	}
	return op, err
}

// checkRead returns an error unless the client may read in its namespace.
func (c *conn) checkRead() error {
	if !c.caller.CanRead(c.namespace) {
		return command.Errorf("NOPERM permission denied: %s may not read these keys", c.caller)
	}
	return nil
}

func (s *Server) runScript(r *script.Request) (*script.Result, error) {
	if s.closing.Err() != nil { // a transaction may have any number of scripts
		return nil, errShuttingDown
	}
	ctx, cancel := context.WithTimeout(s.closing, commandTimeout)
	defer cancel()
	return s.workers.Run(ctx, r)
}

func (c *conn) scriptLoad(args [][]byte) (command.Reply, error) {
	if err := c.checkRead(); err != nil {
		return command.Null, err
	}
	result, err := c.server.runScript(&script.Request{Source: args[0], CompileOnly: true})
	if err != nil {
		return command.Null, err
	}
	if result.Reply.IsError() {
		return result.Reply, nil
	}
	sha, err := c.server.scripts.add(args[0])
	return command.Text(sha), err
}

func (c *conn) scriptExists(args [][]byte) (command.Reply, error) {
	list := command.Array()
	for _, sha := range args {
		_, ok := c.server.scripts.get(sha)
		list.Items = append(list.Items, command.Bool(ok))
	}
	return list, nil
}

func (c *conn) scriptFlush([][]byte) (command.Reply, error) {
	if err := c.checkWrite(); err != nil {
		return command.Null, err
	}
	c.server.scripts.clear()
	return command.OK, nil
}
