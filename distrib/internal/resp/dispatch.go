package resp

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

// handler implements a command that concerns the connection, the server or all keys.
type handler struct {
	arity int // as in command.CheckArity
	// run receives the arguments that follow the command's name and its subcommand.
	run func(c *conn, args [][]byte) (command.Reply, error)
	// beforeAuth and inMulti allow the command before authentication and in a transaction.
	beforeAuth, inMulti bool
	// allKeys marks a command on all keys of the namespace.
	allKeys bool
}

// constant returns a handler's function that always gives the same reply.
func constant(r command.Reply) func(*conn, [][]byte) (command.Reply, error) {
	return func(*conn, [][]byte) (command.Reply, error) { return r, nil }
}

// handlers is keyed by the name of a command, or by "command|subcommand".
var handlers = map[string]handler{
	"auth":  {arity: -2, run: (*conn).auth, beforeAuth: true},
	"hello": {arity: -1, run: (*conn).hello, beforeAuth: true},
	"quit": {arity: -1, beforeAuth: true, inMulti: true, run: func(c *conn, _ [][]byte) (command.Reply, error) {
		c.quit = true
		return command.OK, nil
	}},
	"reset": {arity: 1, beforeAuth: true, inMulti: true, run: func(c *conn, _ [][]byte) (command.Reply, error) {
		return command.Status("RESET"), c.reset()
	}},
	"select":              {arity: 2, run: (*conn).selectDatabase},
	"readonly":            {arity: 1, run: constant(command.OK)},
	"readwrite":           {arity: 1, run: constant(command.OK)},
	"client|id":           {arity: 2, run: func(c *conn, _ [][]byte) (command.Reply, error) { return command.Int(c.id), nil }},
	"client|setname":      {arity: 3, run: (*conn).setName},
	"client|getname":      {arity: 2, run: (*conn).getName},
	"client|setinfo":      {arity: 4, run: constant(command.OK)},
	"cambium.consistency": {arity: -1, run: (*conn).consistency},
	"cambium.namespace":   {arity: -1, run: (*conn).selectNamespace},

	"multi":   {arity: 1, run: (*conn).multi, inMulti: true},
	"exec":    {arity: 1, run: (*conn).exec, inMulti: true},
	"discard": {arity: 1, run: (*conn).discard, inMulti: true},
	"watch":   {arity: -2, run: (*conn).watch},
	"unwatch": {arity: 1, run: (*conn).unwatch, inMulti: true},

	"script|load":    {arity: 3, run: (*conn).scriptLoad},
	"script|exists":  {arity: -3, run: (*conn).scriptExists},
	"script|flush":   {arity: -2, run: (*conn).scriptFlush},
	"function|flush": {arity: -2, run: constant(command.OK)},

	"scan":      {arity: -2, run: (*conn).scanPage, allKeys: true},
	"keys":      {arity: 2, run: (*conn).keys, allKeys: true},
	"randomkey": {arity: 1, run: (*conn).randomKey, allKeys: true},
	"dbsize":    {arity: 1, run: (*conn).countKeys, allKeys: true},
	"flushdb":   {arity: -1, run: (*conn).flush, allKeys: true},
	"flushall":  {arity: -1, run: (*conn).flush, allKeys: true},

	"info":       {arity: -1, run: (*conn).info},
	"role":       {arity: 1, run: constant(command.Array(command.Text("master"), command.Int(0), command.Array()))},
	"config|get": {arity: -3, run: configGet},
}

// allHandlers returns handlers plus COMMAND, which describes them.
func allHandlers() map[string]handler {
	all := maps.Clone(handlers)
	all["command"] = handler{arity: 1, run: (*conn).commandInfo}
	all["command|info"] = handler{arity: -2, run: (*conn).commandInfo}
	all["command|list"] = handler{arity: 2, run: (*conn).commandList}
	all["command|count"] = handler{arity: 2, run: (*conn).commandCount}
	all["command|docs"] = handler{arity: -2, run: constant(command.Map())}
	return all
}

// subcommandsOf returns the sorted subcommands of each command that has any.
func subcommandsOf(handlers map[string]handler) map[string][]string {
	subcommands := map[string][]string{}
	for _, key := range slices.Sorted(maps.Keys(handlers)) {
		if name, sub, ok := strings.Cut(key, "|"); ok {
			subcommands[name] = append(subcommands[name], sub)
		}
	}
	return subcommands
}

// dispatch executes or queues a command.
func (c *conn) dispatch(args [][]byte) command.Reply {
	name, rest := command.Name(args[0]), args[1:]
	if name == "post" || name == "host:" { // a web page has made a browser send this
		c.quit = true
		return command.Error("ERR this port serves the Redis protocol, not HTTP").Reply()
	}
	if c.server.subcommands[name] != nil && len(rest) > 0 {
		name, rest = name+"|"+command.Name(rest[0]), rest[1:]
	}
	h, isHandler := c.server.handlers[name]
	if err := c.checkCaller(); err != nil && !h.beforeAuth {
		return c.reject(err)
	}
	if !isHandler {
		return c.dispatchOperation(args)
	}
	if err := command.CheckArity(name, h.arity, args); err != nil {
		return c.reject(err)
	}
	if c.transaction != nil && !h.inMulti {
		return c.reject(errors.New(strings.ToUpper(name) + " inside MULTI is not allowed"))
	}
	if err := c.selection.Check(); err != nil && h.allKeys {
		return c.reject(err)
	}
	return replyOrError(h.run(c, rest))
}

func (c *conn) dispatchOperation(args [][]byte) command.Reply {
	name := command.Name(args[0])
	if list := c.server.subcommands[name]; list != nil {
		return c.reject(command.Errorf("ERR unknown subcommand: Cambium supports only %s %s",
			strings.ToUpper(name), strings.ToUpper(strings.Join(list, ", "))))
	}
	op, err := c.parseOperation(args)
	if err == nil && len(op.keys) > 0 {
		err = c.selection.Check()
	}
	switch {
	case err != nil:
		return c.reject(err)
	case c.transaction != nil:
		return c.enqueue(op)
	}
	return replyOrError(c.execute(op))
}

func replyOrError(r command.Reply, err error) command.Reply {
	if err != nil {
		return command.ErrorReply(err)
	}
	return r
}
