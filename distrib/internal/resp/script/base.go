package script

import (
	"strings"

	lua "github.com/yuin/gopher-lua"
)

var baseLibrary = library{functions: map[string]function{
	"assert": luaAssert, "error": luaError, "pcall": luaPcall, "xpcall": luaXpcall, "select": luaSelect,
	"tonumber": luaToNumber, "tostring": luaToString, "next": nextField, "rawset": rawSet, "unpack": unpack,
	"ipairs":   func(f frame) int { return f.results(f.closure(nextItem), f.table(1), lua.LNumber(0)) },
	"pairs":    func(f frame) int { return f.results(f.closure(nextField), f.table(1), lua.LNil) },
	"rawequal": func(f frame) int { return f.results(lua.LBool(f.CheckAny(1) == f.CheckAny(2))) },
	"rawget":   func(f frame) int { return f.results(f.table(1).RawGet(f.CheckAny(2))) },
	"type":     func(f frame) int { return f.results(lua.LString(f.CheckAny(1).Type().String())) },
}}

func luaAssert(f frame) int {
	switch {
	case lua.LVAsBool(f.CheckAny(1)):
		return f.GetTop()
	case f.Get(2) == lua.LNil:
		return f.raise("assertion failed!")
	}
	return f.raise(f.text(2))
}

func luaError(f frame) int {
	if level := f.integerOr(2, 1); level > 0 && lua.LVCanConvToString(f.Get(1)) {
		return f.raiseAt(level, f.text(1))
	}
	f.Error(f.Get(1), 0)
	return 0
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
	if text, ok := errorField(raised); ok {
		raised = text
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
