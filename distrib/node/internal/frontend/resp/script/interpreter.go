package script

import (
	"errors"
	"fmt"
	"math"
	"strings"

	lua "github.com/yuin/gopher-lua"
)

// Overview of the interpreter
//
// A script must give the result that Redis gives, or an error. gopher-lua differs from Lua 5.1 in
// many places, so scripts reach only a small part of it:
//
//  1. compile checks a script, and reduces it to calls, comparisons, table reads and control flow.
//  2. The operators and the libraries are functions of this package. Scripts cannot use metatables.
//  3. These functions call refuse if they cannot compute Redis's result.
//
// TestGeneratedScripts in package resptest compares random scripts with Valkey. Add every new
// function to its grammar.

const (
	maxCallDepth      = 200
	maxProtectedDepth = 50
	maxStackValues    = 1 << 16
)

// refuse ends the script and discards its writes. pcall does not catch a refusal, because the
// script would then take a path that it does not take in Redis.
func refuse(construct string) { panic(construct + " is not supported in scripts") }

func refuseIf(condition bool, construct string) {
	if condition {
		refuse(construct)
	}
}

// protectedCall calls the first value on the stack of l with the others, and leaves the results
// there. It returns the value of a Lua error, or nil.
func protectedCall(l *lua.LState) (raised lua.LValue) {
	err, failed := errors.AsType[*lua.ApiError](l.PCall(l.GetTop()-1, lua.MultRet, nil))
	if !failed {
		return nil
	}
	// Redis has larger stacks, so an overflow counts as a refusal.
	text := err.Object.String()
	if err.Type == lua.ApiErrorPanic || strings.HasSuffix(text, "stack overflow") || strings.HasSuffix(text, "registry overflow") {
		panic(text)
	}
	return err.Object
}

// function is a Lua function in Go. It returns the number of its results.
type function func(frame) int

// library is the content of a read-only table.
type library struct {
	functions map[string]function
	constants map[string]lua.LNumber
}

// execution is the state that the libraries keep during one script.
type execution struct {
	request        *Request
	source         string                     // as compiled
	catchable      bool                       // pcall may catch the current error
	comparing      []*lua.LTable              // the tables whose sort is calling its order function
	visited        map[*lua.LTable]lua.LValue // the last key of each unfinished traversal
	random         uint64
	protectedDepth int
	holeFree       map[*lua.LTable]int // the number of leading items that length need not check again
}

func newInterpreter(r *Request, source string) *lua.LState {
	l := lua.NewState(lua.Options{
		SkipOpenLibs: true, CallStackSize: maxCallDepth, MinimizeStackMemory: true,
		RegistrySize: 256, RegistryMaxSize: maxStackValues, RegistryGrowStep: 1024,
	})
	f := frame{l, &execution{
		request: r, source: source, random: r.Seed, holeFree: map[*lua.LTable]int{}, visited: map[*lua.LTable]lua.LValue{},
	}}
	globals, methods, redis := f.load(operators, baseLibrary), f.load(stringLibrary), f.readOnly(f.load(redisLibrary))
	for name, value := range map[string]lua.LValue{
		"string": f.readOnly(methods), "table": f.readOnly(f.load(tableLibrary)), "math": f.readOnly(f.load(mathLibrary)),
		"redis": redis, "server": redis, "KEYS": f.list(r.Keys), "ARGV": f.list(r.Args), "_VERSION": lua.LString("Lua 5.1"),
	} {
		globals.RawSetString(name, value)
	}
	l.Env = f.readOnly(globals)
	// A missing field of a string is nil, because scripts test any reply with "reply.err".
	l.SetMetatable(lua.LString(""), f.metatable(methods))
	return l
}

// frame gives a function its arguments, which it converts as Lua does. They count from 1.
type frame struct {
	*lua.LState
	*execution
}

func (f frame) closure(call function) *lua.LFunction {
	return f.NewFunction(func(l *lua.LState) int { return call(frame{l, f.execution}) })
}

func (f frame) load(libraries ...library) *lua.LTable {
	t := f.NewTable()
	for _, lib := range libraries {
		for name, call := range lib.functions {
			t.RawSetString(name, f.closure(call))
		}
		for name, n := range lib.constants {
			t.RawSetString(name, n)
		}
	}
	return t
}

func (f frame) list(items [][]byte) *lua.LTable {
	t := f.CreateTable(len(items), 0)
	for _, b := range items {
		t.Append(lua.LString(b))
	}
	return t
}

// metatable returns a metatable that looks up missing fields in index, and rejects new fields.
func (f frame) metatable(index lua.LValue) *lua.LTable {
	t := f.CreateTable(0, 2)
	t.RawSetString("__index", index)
	t.RawSetString("__newindex", f.closure(func(f frame) int { return f.raise("Attempt to modify a readonly table") }))
	return t
}

// readOnly returns a view of t that refuses to read a missing field, because the field may exist in
// Redis.
func (f frame) readOnly(t *lua.LTable) *lua.LTable {
	found := f.CreateTable(0, 8) // saves the call for later reads
	found.Metatable = f.metatable(f.closure(func(f frame) int {
		name := f.Get(2)
		value := t.RawGet(name)
		if value == lua.LNil {
			panic(fmt.Sprintf("the global variable or function '%.64s' does not exist or is not supported", name.String()))
		}
		found.RawSet(name, value)
		return f.results(value)
	}))
	return &lua.LTable{Metatable: f.metatable(found)}
}

func (f frame) results(values ...lua.LValue) int {
	for _, v := range values {
		f.Push(v)
	}
	return len(values)
}

// raise raises an error that Redis raises too, but with a different message. It does not return.
func (f frame) raise(message string) int {
	f.RaiseError("%s", message)
	return 0
}

func (f frame) text(i int) string {
	if n, ok := f.Get(i).(lua.LNumber); ok {
		return formatNumber(float64(n))
	}
	return f.CheckString(i)
}

func (f frame) number(i int) float64 {
	n, ok := toNumber(f.Get(i))
	if !ok {
		f.TypeError(i, lua.LTNumber)
	}
	return n
}

func (f frame) integer(i int) int {
	n := f.number(i)
	refuseIf(math.IsNaN(n) || math.Abs(n) > math.MaxInt32, "a position or count beyond 32 bits")
	return int(n)
}

func (f frame) integerOr(i, absent int) int {
	if f.Get(i) == lua.LNil {
		return absent
	}
	return f.integer(i)
}

// table returns the first argument, which must be a table that is not a library.
func (f frame) table() *lua.LTable {
	t := f.CheckTable(1)
	refuseIf(t.Metatable != lua.LNil && t.Metatable != hashed, "changing or listing a library")
	return t
}
