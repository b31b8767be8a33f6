package script

import (
	"fmt"
	"regexp"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var baseLibrary = library{functions: map[string]function{
	"assert": luaAssert, "error": luaError, "pcall": luaPcall, "xpcall": luaXpcall, "select": luaSelect,
	"tonumber": luaToNumber, "tostring": luaToString, "next": nextField, "rawset": rawSet, "unpack": unpack,
	"ipairs":   func(f frame) int { return f.results(f.GetField(f.Env, "(ipairs)"), f.table(), lua.LNumber(0)) },
	"pairs":    func(f frame) int { return f.results(f.GetField(f.Env, "(pairs)"), f.table(), lua.LNil) },
	"rawequal": func(f frame) int { return f.results(lua.LBool(f.CheckAny(1) == f.CheckAny(2))) },
	"rawget":   func(f frame) int { return f.results(f.table().RawGet(f.CheckAny(2))) },
	"type":     func(f frame) int { return f.results(lua.LString(f.CheckAny(1).Type().String())) },
}}

func luaAssert(f frame) int {
	switch {
	case lua.LVAsBool(f.CheckAny(1)):
		return f.GetTop()
	case f.Get(2) == lua.LNil:
		return f.throwAt(1, "assertion failed!")
	}
	return f.throwAt(1, beforeNUL(f.text(2)))
}

func luaError(f frame) int {
	if level := f.integerOr(2, 1); level > 0 && lua.LVCanConvToString(f.Get(1)) {
		return f.throwAt(level, f.text(1))
	}
	return f.throw(f.Get(1), true)
}

// throw raises value. pcall may catch it only if it is exactly the value that Redis raises.
func (f frame) throw(value lua.LValue, exact bool) int {
	f.catchable = exact
	f.Error(value, 0)
	return 0
}

var directThrow = regexp.MustCompile(`\b(error|assert)\s*[("']`)

// throwAt starts the message with the position of the caller at the given level. gopher-lua has
// Lua's position only for level 1, and only if the arguments start on the first line of the call.
func (f frame) throwAt(level int, message string) int {
	position, line, exact := f.Where(level), 0, level == 1
	if _, err := fmt.Sscanf(position, chunkName+":%d:", &line); err == nil && line > 0 {
		message = position + " " + message
		exact = exact && directThrow.MatchString(strings.SplitN(f.source, "\n", line+1)[line-1])
	}
	return f.throw(lua.LString(message), exact)
}

// try is like protectedCall, but uses a new stack. In gopher-lua, an error detaches the closures of
// the whole stack from their variables.
func (f frame) try() (raised lua.LValue) {
	f.protectedDepth++
	refuseIf(f.protectedDepth > maxProtectedDepth, "nesting pcall over 50 times")
	thread, cancel := f.NewThread()
	defer cancel()
	f.XMoveTo(thread, f.GetTop())
	raised = protectedCall(thread)
	if raised != nil && !f.catchable {
		refuse(fmt.Sprintf("catching the error '%.200s'", raised))
	}
	f.catchable = false
	thread.XMoveTo(f.LState, thread.GetTop())
	f.protectedDepth--
	return raised
}

func luaPcall(f frame) int {
	refuseIf(f.GetTop() == 0, "pcall without a function")
	raised := f.try()
	if raised == nil {
		f.Insert(lua.LTrue, 1)
		return f.GetTop()
	}
	if t, ok := raised.(*lua.LTable); ok {
		raised = f.GetField(t, "err")
		if !lua.LVCanConvToString(raised) {
			return f.results(lua.LFalse, t, raised) // as Valkey does
		}
	}
	return f.results(lua.LFalse, raised)
}

func luaXpcall(f frame) int {
	handler := f.CheckAny(2)
	f.SetTop(1)
	raised := f.try()
	if raised != nil {
		f.results(handler, raised)
		refuseIf(f.try() != nil, "an error in the handler of xpcall")
		return f.results(lua.LFalse, f.Get(1))
	}
	f.Insert(lua.LTrue, 1)
	return f.GetTop()
}

func luaSelect(f frame) int {
	if text, _ := f.Get(1).(lua.LString); strings.HasPrefix(string(text), "#") {
		return f.results(lua.LNumber(f.GetTop() - 1))
	}
	first := absolute(f.integer(1), f.GetTop()-1)
	if first < 1 {
		return f.raise("index out of range")
	}
	return max(f.GetTop()-first, 0)
}

func luaToString(f frame) int {
	if v := f.CheckAny(1); v.Type() != lua.LTNumber {
		return f.results(lua.LString(v.String()))
	}
	return f.results(lua.LString(f.text(1)))
}
