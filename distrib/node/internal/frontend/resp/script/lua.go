package script

import (
	"bytes"
	"context"
	"crypto/sha1"
	"encoding/hex"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"

	lua "github.com/yuin/gopher-lua"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

const maxReplyDepth = 100

// SHA returns the name of a script in EVALSHA.
func SHA(source []byte) string {
	sum := sha1.Sum(source)
	return hex.EncodeToString(sum[:])
}

// refusalCode matches a refusal that already has an error code.
var refusalCode = regexp.MustCompile(`^(ERR|NOPERM|OOM) `)

// evaluate runs a script in a new interpreter, so that no script can affect a later one. If ctx
// ends, the script stops at its next instruction, and the result is meaningless.
func evaluate(ctx context.Context, r *Request) (result *Result) {
	defer func() {
		reason := recover()
		if r.lacksKey {
			result = &Result{Needed: r.used}
		} else if reason != nil { // see refuse
			text := fmt.Sprint(reason)
			if !refusalCode.MatchString(text) {
				text = "ERR " + text
			}
			result = &Result{Reply: command.Errorf("%.500s; nothing was written", text).Reply()}
		}
	}()
	source := newlines.Replace(string(r.withoutShebang()))
	proto, err := compile(source)
	if err != nil {
		return &Result{Reply: command.Errorf("ERR Error compiling script: %.500s", err).Reply()}
	}
	if r.CompileOnly {
		return &Result{}
	}
	r.random = rand.New(rand.NewPCG(r.Seed, 0))
	l := newInterpreter(r, source)
	defer l.Close()
	l.SetContext(ctx)
	result = &Result{}
	l.Push(l.NewFunctionFromProto(proto))
	if raised := protectedCall(l); raised != nil {
		result.Reply = errorReply(raised)
	} else if result.Reply, err = replyOf(l.Get(1), 0, new(int)); err != nil {
		return &Result{Reply: command.ErrorReply(err)}
	}
	maps.DeleteFunc(r.Entries, func(_ string, e *command.Entry) bool { return !e.Written })
	result.Written = r.Entries
	return result
}

var shebang = regexp.MustCompile(`^#!lua( +flags=((no-writes|no-cluster|allow-(oom|stale|cross-slot-keys))(,\b|\b))*)*[ \r]*\n`)

// withoutShebang returns the source without a first line such as "#!lua flags=no-writes". It
// applies that flag. The others concern states that a node never has.
func (r *Request) withoutShebang() []byte {
	if !bytes.HasPrefix(r.Source, []byte("#!lua")) {
		return r.Source
	}
	refuseIf(!shebang.Match(r.Source), "an unknown option after #!lua")
	line, _, _ := bytes.Cut(r.Source, []byte("\n"))
	r.ReadOnly = r.ReadOnly || bytes.Contains(line, []byte("no-writes"))
	return r.Source[len(line):]
}

var redisLibrary = library{
	functions: map[string]function{
		"call": func(f frame) int {
			reply := f.request.call(f.LState)
			if reply.IsError() {
				return f.throw(valueOf(f.LState, reply), true)
			}
			return f.results(valueOf(f.LState, reply))
		},
		"pcall": func(f frame) int {
			reply := f.request.call(f.LState)
			v := valueOf(f.LState, reply)
			if reply.IsError() { // Redis exposes this internal field
				f.SetField(v, "ignore_error_stats_update", lua.LTrue)
			}
			return f.results(v)
		},
		"status_reply":       func(f frame) int { return f.results(valueOf(f.LState, command.Status(f.replyText()))) },
		"error_reply":        func(f frame) int { return f.results(valueOf(f.LState, withCode(f.replyText()).Reply())) },
		"replicate_commands": func(f frame) int { return f.results(lua.LTrue) },
		"set_repl": func(f frame) int {
			refuseIf(f.GetTop() != 1 || uint(f.integer(1)) > 3, "redis.set_repl without exactly one valid mode")
			return 0
		},
		"log": func(f frame) int {
			refuseIf(f.GetTop() < 2 || uint(f.integer(1)) > 3, "redis.log without a valid level and a message")
			return 0
		},
		"sha1hex": func(f frame) int {
			refuseIf(f.GetTop() != 1 || !lua.LVCanConvToString(f.Get(1)), "sha1hex of anything but one string")
			return f.results(lua.LString(SHA([]byte(f.text(1)))))
		},
	},
	constants: map[string]lua.LNumber{
		"LOG_DEBUG": 0, "LOG_VERBOSE": 1, "LOG_NOTICE": 2, "LOG_WARNING": 3,
		"REPL_NONE": 0, "REPL_AOF": 1, "REPL_REPLICA": 2, "REPL_ALL": 3,
	},
}

// replyText returns the argument of status_reply or error_reply.
func (f frame) replyText() string {
	refuseIf(f.GetTop() != 1 || f.Get(1).Type() != lua.LTString, "a status or error reply of anything but one string")
	return f.text(1)
}

// withCode adds the code ERR to a message that is a single word.
func withCode(message string) command.Error {
	first, rest, ok := strings.Cut(strings.TrimPrefix(beforeNUL(message), "-"), " ")
	if !ok {
		return command.Error("ERR " + first)
	}
	return command.Error(first + " " + strings.Trim(rest, "\r\n"))
}

// call executes the command whose arguments are on the stack of l. It returns only the errors that
// Redis returns too. Any other error is a refusal.
func (r *Request) call(l *lua.LState) command.Reply {
	args := make([][]byte, l.GetTop())
	refuseIf(len(args) == 0, "a call without a command")
	for i := range args {
		v := l.Get(i + 1)
		refuseIf(!lua.LVCanConvToString(v), "a command argument other than a string or a number")
		args[i] = []byte(commandArgument(v))
		if err := distrib.CheckValue(args[i]); err != nil {
			panic(err)
		}
	}
	if command.Info(command.Name(args[0])).Kind == command.KindNull {
		refuse(fmt.Sprintf("the command '%.64s'", args[0]))
	}
	c, err := command.Parse(args)
	if err != nil {
		return checkError(command.ErrorReply(err))
	}
	if r.ReadOnly && c.Access() != command.Read {
		panic("NOPERM the script is read-only, or the client may not write")
	}
	r.requireEntries(c.Keys())
	for _, key := range c.Keys() {
		r.Entry(key).Random = r.random
	}
	c.Database = r.Database
	return checkError(c.Apply(r))
}

// requireEntries ends the script if r lacks any of the keys. As with a refusal, pcall cannot catch
// that. It names at most one key more than a transaction can have.
func (r *Request) requireEntries(keys [][]byte) {
	for _, key := range keys {
		isUsed := func(other []byte) bool { return bytes.Equal(key, other) }
		if len(r.used) <= distrib.MaxTxnKeys && !slices.ContainsFunc(r.used, isUsed) {
			r.used = append(r.used, key)
		}
		r.lacksKey = r.lacksKey || r.Entry(key) == nil
	}
	refuseIf(r.lacksKey, "a key without an entry")
}

// sharedError matches the errors of commands that have the same text in Redis.
var sharedError = regexp.MustCompile(`^WRONGTYPE |^ERR (syntax error$|(value|bit|(bit )?offset) is (not|out) |invalid expire time |(in|de)crement .*would |` +
	`hash value is not |no such key$|index out of range$|min or max |resulting score is not |value is NaN |invalid cursor$|` +
	`.* options at the same time |INCR option |(COUNT|MAXLEN) can't |syntax error, (LIMIT|WITHSCORES) |source and destination |DB index )`)

// checkError refuses the script if reply is an error that may differ from Redis's.
func checkError(reply command.Reply) command.Reply {
	if reply.IsError() && !sharedError.Match(reply.Bytes) {
		panic(string(reply.Bytes))
	}
	return reply
}

// valueOf converts a reply to a Lua value, by the rules of RESP2.
func valueOf(l *lua.LState, r command.Reply) lua.LValue {
	switch r.Kind {
	case command.KindNull, command.KindNullArray:
		return lua.LFalse
	case command.KindInt:
		return lua.LNumber(r.Int)
	case command.KindBulk, command.KindDouble:
		return lua.LString(r.Bytes)
	}
	t := l.CreateTable(len(r.Items), 0)
	switch r.Kind {
	case command.KindStatus:
		t.RawSetString("ok", lua.LString(r.Bytes))
	case command.KindError:
		t.RawSetString("err", lua.LString(r.Bytes))
	}
	if r.Kind == command.KindStatus || r.IsError() {
		t.Metatable = hashed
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
		for _, name := range []string{"double", "map", "set", "big_number", "verbatim_string"} {
			refuseIf(v.RawGetString(name) != lua.LNil, "a result with a RESP3 type")
		}
		r = command.Array()
		if text, ok := v.RawGetString("err").(lua.LString); ok {
			r = command.Error(beforeNUL(string(text))).Reply()
		} else if text, ok := v.RawGetString("ok").(lua.LString); ok {
			r = command.Status(beforeNUL(string(text)))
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
func errorReply(raised lua.LValue) command.Reply {
	if t, ok := raised.(*lua.LTable); ok && t.RawGetString("err").Type() == lua.LTString {
		return command.Errorf("%.1000s", t.RawGetString("err")).Reply()
	}
	return command.Errorf("ERR %.1000s", raised.String()).Reply()
}
