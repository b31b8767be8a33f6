package script

import (
	"bytes"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"slices"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
)

const (
	maxCallDepth   = 200
	maxStackValues = 1 << 16
	maxReplyDepth  = 100
)

// SHA returns the name of a script in EVALSHA.
func SHA(source []byte) string {
	sum := sha1.Sum(source)
	return hex.EncodeToString(sum[:])
}

// evaluate runs a script in a new interpreter, so that no script can affect a later one.
func evaluate(r *Request) *Result {
	l := newInterpreter()
	defer l.Close()
	function, err := compile(r.withoutShebang())
	if err != nil {
		return &Result{Reply: command.Errorf("ERR Error compiling script: %.500s", err).Reply()}
	}
	if r.CompileOnly {
		return &Result{}
	}
	r.Entry.Written = false
	setGlobals(l, r)
	result := &Result{}
	if err := l.CallByParam(lua.P{Fn: l.NewFunctionFromProto(function), NRet: 1, Protect: true}); err != nil {
		result.Reply = r.errorReply(err)
	} else if result.Reply, err = replyOf(l.Get(-1), 0, new(int)); err != nil {
		return &Result{Reply: command.ErrorReply(err)}
	}
	if r.Entry.Written {
		result.Entry = r.Entry
	}
	return result
}

// withoutShebang returns the source without a first line such as "#!lua flags=no-writes". It
// applies that flag. The others concern states that a node never has.
func (r *Request) withoutShebang() []byte {
	if !bytes.HasPrefix(r.Source, []byte("#!lua")) {
		return r.Source
	}
	line, _, _ := bytes.Cut(r.Source, []byte("\n"))
	r.ReadOnly = r.ReadOnly || bytes.Contains(line, []byte("no-writes"))
	return r.Source[len(line):]
}

// allowedGlobals lists the parts of Lua's standard library that a script may use.
var allowedGlobals = []string{
	"_G", "_VERSION", "assert", "error", "getmetatable", "ipairs", "math", "next", "pairs", "pcall", "rawequal", "rawget",
	"rawset", "select", "setmetatable", "string", "table", "tonumber", "tostring", "type", "unpack", "xpcall",
}

func newInterpreter() *lua.LState {
	l := lua.NewState(lua.Options{
		SkipOpenLibs: true, CallStackSize: maxCallDepth, MinimizeStackMemory: true,
		RegistrySize: 256, RegistryMaxSize: maxStackValues, RegistryGrowStep: 1024,
	})
	for _, open := range []lua.LGFunction{lua.OpenBase, lua.OpenTable, lua.OpenString, lua.OpenMath} {
		l.Push(l.NewFunction(open))
		l.Call(0, 0)
	}
	l.G.Global.ForEach(func(name, _ lua.LValue) {
		if !slices.Contains(allowedGlobals, name.String()) {
			l.G.Global.RawSet(name, lua.LNil)
		}
	})
	correctNumbers(l)
	return l
}

// setGlobals defines the script's input and the API of Redis. Other globals cannot be read.
func setGlobals(l *lua.LState, r *Request) {
	for name, list := range map[string][][]byte{"KEYS": r.Keys, "ARGV": r.Args} {
		t := l.CreateTable(len(list), 0)
		for _, b := range list {
			t.Append(lua.LString(b))
		}
		l.SetGlobal(name, t)
	}
	returning := func(f func() lua.LValue) lua.LGFunction {
		return func(l *lua.LState) int {
			l.Push(f())
			return 1
		}
	}
	api := l.SetFuncs(l.NewTable(), map[string]lua.LGFunction{
		"call": returning(func() lua.LValue {
			reply := r.call(l)
			if reply.IsError() {
				r.raised = string(reply.Bytes)
				l.Error(lua.LString(r.raised), 0)
			}
			return valueOf(l, reply)
		}),
		"pcall":              returning(func() lua.LValue { return valueOf(l, r.call(l)) }),
		"status_reply":       returning(func() lua.LValue { return valueOf(l, command.Status(l.CheckString(1))) }),
		"error_reply":        returning(func() lua.LValue { return valueOf(l, withCode(l.CheckString(1)).Reply()) }),
		"sha1hex":            returning(func() lua.LValue { return lua.LString(SHA([]byte(l.CheckString(1)))) }),
		"replicate_commands": returning(func() lua.LValue { return lua.LTrue }),
		"set_repl":           returning(func() lua.LValue { return lua.LNil }),
		"log":                returning(func() lua.LValue { return lua.LNil }),
	})
	for _, name := range strings.Fields("LOG_DEBUG LOG_VERBOSE LOG_NOTICE LOG_WARNING REPL_ALL REPL_AOF REPL_REPLICA REPL_NONE") {
		api.RawSetString(name, lua.LNumber(0)) // arguments of functions that do nothing
	}
	l.SetGlobal("redis", api)
	l.SetGlobal("server", api)
	strict := l.SetFuncs(l.NewTable(), map[string]lua.LGFunction{"__index": func(l *lua.LState) int {
		l.RaiseError("the global variable or function '%.64s' does not exist or is not supported", l.Get(2).String())
		return 0
	}})
	l.SetMetatable(l.G.Global, strict)
	l.SetMetatable(api, strict)
}

// withCode adds the code ERR to a message that is a single word.
func withCode(message string) command.Error {
	if message = strings.TrimPrefix(message, "-"); !strings.Contains(message, " ") {
		message = "ERR " + message
	}
	return command.Error(message)
}

// call executes the command whose arguments are on the stack of l.
func (r *Request) call(l *lua.LState) (reply command.Reply) {
	args := make([][]byte, l.GetTop())
	if len(args) == 0 {
		return command.Error("ERR Please specify at least one argument for this redis lib call").Reply()
	}
	defer func() { r.selection.Record(args, reply) }()
	for i := range args {
		v := l.Get(i + 1)
		if !lua.LVCanConvToString(v) {
			return command.Error("ERR Lua redis lib command arguments must be strings or integers").Reply()
		}
		args[i] = commandArgument(v)
		if err := distrib.CheckValue(args[i]); err != nil {
			return command.ErrorReply(err)
		}
	}
	if command.Info(command.Name(args[0])).Kind == command.KindNull {
		return command.Errorf("ERR the command '%.64s' is not supported in scripts, which may use only the string commands on their key", args[0]).Reply()
	}
	c, err := command.Parse(args)
	if err != nil {
		return command.ErrorReply(err)
	}
	if err := r.selection.Check(); err != nil && len(c.Keys()) > 0 {
		return command.ErrorReply(err)
	}
	for _, key := range c.Keys() {
		if len(r.Keys) == 0 || !bytes.Equal(key, r.Keys[0]) {
			return command.Errorf("ERR the script accessed the key %.64q, but a script may access only the one key in KEYS", key).Reply()
		}
	}
	if r.ReadOnly && c.Access() != command.Read {
		return command.Error("NOPERM the script is read-only, or the client may not write").Reply()
	}
	return c.Apply(&r.Entry)
}

// valueOf converts a reply to a Lua value, by the rules of RESP2.
func valueOf(l *lua.LState, r command.Reply) lua.LValue {
	switch r.Kind {
	case command.KindNull:
		return lua.LFalse
	case command.KindInt:
		return lua.LNumber(r.Int)
	case command.KindBulk:
		return lua.LString(r.Bytes)
	}
	t := l.CreateTable(len(r.Items), 0)
	switch r.Kind {
	case command.KindStatus:
		t.RawSetString("ok", lua.LString(r.Bytes))
	case command.KindError:
		t.RawSetString("err", lua.LString(r.Bytes))
	}
	for _, item := range r.Items {
		t.Append(valueOf(l, item))
	}
	return t
}

// replyOf converts a script's result, and adds its size to *size. depth is its level of nesting.
func replyOf(v lua.LValue, depth int, size *int) (r command.Reply, err error) {
	table, isTable := v.(*lua.LTable)
	switch v := v.(type) {
	case lua.LBool:
		if v {
			r = command.Int(1)
		}
	case lua.LNumber:
		r = command.Int(int64(v))
	case lua.LString:
		r = command.Text(string(v))
	case *lua.LTable:
		r = command.Array()
		if text, ok := v.RawGetString("err").(lua.LString); ok {
			r = command.Error(text).Reply()
		} else if text, ok := v.RawGetString("ok").(lua.LString); ok {
			r = command.Status(string(text))
		}
	}
	*size += r.Size()
	if *size > command.MaxReplyBytes || depth > maxReplyDepth {
		return r, errors.New("the script's result exceeds 32 MiB or 100 levels of nesting; nothing was written")
	}
	for i := 1; isTable && r.Kind == command.KindArray && table.RawGetInt(i) != lua.LNil; i++ {
		item, err := replyOf(table.RawGetInt(i), depth+1, size)
		if err != nil {
			return r, err
		}
		r.Items = append(r.Items, item)
	}
	return r, nil
}

// errorReply converts the error of a script. The error of a command keeps its code.
func (r *Request) errorReply(err error) command.Reply {
	text := err.Error()
	if raised, ok := errors.AsType[*lua.ApiError](err); ok {
		text = raised.Object.String() // without the stack trace
		if t, ok := raised.Object.(*lua.LTable); ok && t.RawGetString("err").Type() == lua.LTString {
			return command.Errorf("%.1000s", t.RawGetString("err").String()).Reply()
		}
	}
	if text == r.raised && text != "" {
		return command.Error(text).Reply()
	}
	return command.Errorf("ERR %.1000s", text).Reply()
}
