package resp

import (
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

// handler implements a command that concerns the connection, the server or all keys.
type handler struct {
	arity int // as in command.CheckArity
	// run receives the arguments that follow the command's name and its subcommand.
	run func(c *conn, args [][]byte) (command.Reply, error)
	// prepare, if not nil, replaces run. It returns an operation that produces the reply.
	prepare func(c *conn) (operation, error)
	// noBarrier lets the command run before earlier ones have finished.
	noBarrier bool
	// beforeAuth and inMulti allow the command before authentication and in a transaction.
	beforeAuth, inMulti bool
	// whileSubscribed allows the command on a RESP2 connection that has subscriptions.
	whileSubscribed bool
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
	"quit": {arity: -1, beforeAuth: true, inMulti: true, whileSubscribed: true, run: func(c *conn, _ [][]byte) (command.Reply, error) {
		c.quit = true
		return command.OK, nil
	}},
	"reset": {arity: 1, beforeAuth: true, inMulti: true, whileSubscribed: true, run: func(c *conn, _ [][]byte) (command.Reply, error) {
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

	"multi":   {arity: 1, run: (*conn).multi, inMulti: true, noBarrier: true},
	"exec":    {arity: 1, prepare: (*conn).exec, inMulti: true, noBarrier: true},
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
	"flushdb":   {arity: -1, run: (*conn).flushDatabase, allKeys: true},
	"flushall":  {arity: -1, run: (*conn).flushAll, allKeys: true},

	"sentinel|get-master-addr-by-name": {arity: 3, run: (*conn).masterAddress},
	"sentinel|masters":                 {arity: 2, run: (*conn).masters},
	"sentinel|master":                  aboutMaster((*Endpoints).describeMaster),
	"sentinel|sentinels":               aboutMaster((*Endpoints).describeSentinels),
	"sentinel|replicas":                aboutMaster((*Endpoints).describeReplicas),
	"sentinel|slaves":                  aboutMaster((*Endpoints).describeReplicas),

	"subscribe":    subscribe("subscribe", false),
	"psubscribe":   subscribe("psubscribe", true),
	"unsubscribe":  unsubscribe("unsubscribe", false),
	"punsubscribe": unsubscribe("punsubscribe", true),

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

// dispatch returns the request for a command. It has a reply if the command has been refused,
// queued or executed as a barrier. Otherwise it has an operation.
func (c *conn) dispatch(args [][]byte) request {
	name, rest := command.Name(args[0]), args[1:]
	if name == "post" || name == "host:" { // a web page has made a browser send this
		c.quit = true
		return request{reply: command.Error("ERR this port serves the Redis protocol, not HTTP").Reply()}
	}
	if c.server.subcommands[name] != nil && len(rest) > 0 {
		name, rest = name+"|"+command.Name(rest[0]), rest[1:]
	}
	h, isHandler := c.server.handlers[name]
	if err := c.checkCaller(); err != nil && !h.beforeAuth {
		return request{reply: c.reject(err)}
	}
	if c.onlyReceivesMessages() && !h.whileSubscribed {
		return request{reply: replyToSubscriber(name, rest)}
	}
	if !isHandler {
		return c.dispatchOperation(args)
	}
	if err := c.checkHandler(name, h, args); err != nil {
		return request{reply: c.reject(err)}
	}
	if !h.noBarrier {
		c.pipeline.awaitIdle(c.isBacklogged)
	}
	if h.prepare == nil {
		return request{reply: replyOrError(h.run(c, rest))}
	}
	op, err := h.prepare(c)
	if err != nil {
		return request{reply: command.ErrorReply(err)}
	}
	return request{op: op}
}

// checkHandler returns an error if the connection must refuse the command of h.
func (c *conn) checkHandler(name string, h handler, args [][]byte) error {
	switch err := command.CheckArity(name, h.arity, args); {
	case err != nil:
		return err
	case c.transaction != nil && !h.inMulti:
		return errors.New(strings.ToUpper(name) + " inside MULTI is not allowed")
	case h.allKeys:
		return c.openDatabase()
	}
	return nil
}

func (c *conn) dispatchOperation(args [][]byte) request {
	name := command.Name(args[0])
	if list := c.server.subcommands[name]; list != nil {
		return request{reply: c.reject(command.Errorf("ERR unknown subcommand: Cambium supports only %s %s",
			strings.ToUpper(name), strings.ToUpper(strings.Join(list, ", "))))}
	}
	op, err := c.parseOperation(args)
	op.argBytes = c.commandBytes
	if err == nil && (len(op.keys) > 0 || len(op.scripts) > 0) {
		err = c.openDatabase()
	}
	switch {
	case err != nil:
		return request{reply: c.reject(err)}
	case c.transaction != nil:
		return request{reply: c.enqueue(op)}
	}
	return request{op: op}
}

// skip returns the reply for a command that is not dispatched. args may be empty or incomplete. The
// client has probably sent later commands that rely on this one, so skip makes those fail too.
func (c *conn) skip(args [][]byte, cause error) command.Reply {
	reply := c.reject(cause)
	if len(args) == 0 {
		return reply
	}
	c.selection.Record(args, reply)
	switch command.Name(args[0]) {
	case "multi":
		c.transaction = &transaction{failed: true}
	case "exec", "discard":
		c.transaction, c.watched = nil, watchSet{}
	case "auth", "hello", "reset", "cambium.consistency", "quit":
		c.quit = true
	case "watch":
		c.watched = watchSet{failure: errors.New("the node has refused the command")}
	}
	return reply
}

func replyOrError(r command.Reply, err error) command.Reply {
	if err != nil {
		return command.ErrorReply(err)
	}
	return r
}
