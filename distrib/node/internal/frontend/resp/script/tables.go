package script

import (
	"slices"

	lua "github.com/yuin/gopher-lua"
)

const (
	// maxListLength is the first index that gopher-lua stores in a map. For a smaller one, it
	// allocates all positions before it.
	maxListLength = 1 << 20
	// maxUnpacked is a little below the limit of Redis, which depends on the number of arguments.
	maxUnpacked = 7990
)

var tableLibrary = library{functions: map[string]function{
	"concat": tableConcat, "insert": tableInsert, "remove": tableRemove, "sort": tableSort, "maxn": tableMaxN,
	"getn": func(f frame) int { return f.results(lua.LNumber(f.length(f.table()))) },
}}

// hashed is the empty metatable of each table that may have a hash part in Redis. Such a table has
// had a key that did not extend a list. The order of its keys depends on its layout in memory.
var hashed = &lua.LTable{Metatable: lua.LNil}

// length returns #t. If t has holes, the result of Redis depends on the table's layout in memory.
func (e *execution) length(t *lua.LTable) int {
	n := t.Len()
	refuseIf(n >= maxListLength-1, "a list of over a million items")
	refuseIf(!e.hasItems(t, n), "the length of a table with nil between its items")
	return n
}

// hasItems reports whether t has all keys from 1 to n.
func (e *execution) hasItems(t *lua.LTable, n int) bool {
	for i := e.holeFree[t] + 1; i <= n; i++ {
		if t.RawGetInt(i) == lua.LNil {
			return false
		}
	}
	if n > 256 { // an entry keeps its table in memory
		e.holeFree[t] = n
	}
	return true
}

// beforeChange refuses a change of t by the order function that sorts it.
func (f frame) beforeChange(t *lua.LTable) {
	refuseIf(slices.Contains(f.comparing, t), "a change of a table during table.sort")
}

// store sets t[key], and keeps hashed and holeFree valid.
func (f frame) store(t *lua.LTable, key, value lua.LValue) {
	f.beforeChange(t)
	if t.Metatable != hashed && t.RawGet(key) == lua.LNil {
		if i, _ := key.(lua.LNumber); i < 1 || i != lua.LNumber(int(i)) || !f.hasItems(t, int(i)-1) {
			t.Metatable = hashed
		}
	}
	f.RawSet(t, key, value)
	if i, _ := key.(lua.LNumber); value == lua.LNil && 1 <= i && i <= lua.LNumber(f.holeFree[t]) {
		f.holeFree[t] = int(i) - 1
	}
}

func rawSet(f frame) int {
	f.store(f.table(), f.CheckAny(2), f.CheckAny(3))
	return f.results(f.Get(1))
}

func nextField(f frame) int {
	t, previous := f.table(), f.Get(2)
	refuseIf(previous != lua.LNil && previous != f.visited[t] && t.RawGet(previous) == lua.LNil, "next with a key that is not in the table")
	key, value := t.Next(previous)
	if t.Metatable == hashed {
		only := previous
		if only == lua.LNil {
			only = key
		}
		t.ForEach(func(other, _ lua.LValue) { // the key 0 may have either sign
			refuseIf(other != only || other == lua.LNumber(0), "pairs or next on a table that was not built as a list")
		})
	}
	if key == lua.LNil {
		delete(f.visited, t)
		return f.results(key)
	}
	f.visited[t] = key
	return f.results(key, value)
}

func nextItem(f frame) int {
	i := lua.LNumber(f.integer(2) + 1)
	if value := f.table().RawGet(i); value != lua.LNil {
		return f.results(i, value)
	}
	return 0
}

// items returns the range of the first argument that the arguments i and i+1 select.
func (f frame) items(i int) (t *lua.LTable, first, last int) {
	t, first = f.table(), f.integerOr(i, 1)
	if f.Get(i+1) == lua.LNil {
		return t, first, f.length(t)
	}
	return t, first, f.integer(i + 1)
}

func unpack(f frame) int {
	t, first, last := f.items(2)
	return f.spread(first, last, func(i int) lua.LValue { return t.RawGet(lua.LNumber(i)) })
}

// spread returns the values from first to last as the results of a function.
func (f frame) spread(first, last int, value func(int) lua.LValue) int {
	refuseIf(last-first >= maxUnpacked, "a call with over 7,990 results")
	for i := first; i <= last; i++ {
		f.Push(value(i))
	}
	return max(last-first+1, 0)
}

func tableConcat(f frame) int {
	var separator string
	if f.Get(2) != lua.LNil {
		separator = f.text(2)
	}
	var b builder
	for t, i, last := f.items(3); i <= last; i++ {
		b.add(f.textOf(t.RawGet(lua.LNumber(i))))
		if i < last {
			b.add(separator)
		}
	}
	return f.results(lua.LString(b.String()))
}

func tableInsert(f frame) int {
	t := f.table()
	end := f.length(t) + 1
	position := end
	if f.GetTop() == 3 {
		position = f.integer(2)
	} else if f.GetTop() != 2 {
		return f.raise("wrong number of arguments to 'insert'")
	}
	refuseIf(position < 1, "table.insert before position 1")
	f.beforeChange(t)
	for i := end; i > position; i-- {
		t.RawSetInt(i, t.RawGetInt(i-1))
	}
	f.store(t, lua.LNumber(position), f.Get(-1))
	return 0
}

func tableRemove(f frame) int {
	t := f.table()
	last := f.length(t)
	position := f.integerOr(2, last)
	if position < 1 || position > last {
		return 0
	}
	f.beforeChange(t)
	if f.holeFree[t] >= last {
		f.holeFree[t] = last - 1
	}
	return f.results(t.Remove(position))
}

func tableMaxN(f frame) int {
	var largest lua.LNumber
	f.table().ForEach(func(key, _ lua.LValue) {
		n, _ := key.(lua.LNumber)
		largest = max(largest, n)
	})
	return f.results(largest)
}

func tableSort(f frame) int {
	t, less := f.table(), f.LessThan
	if order := f.OptFunction(2, nil); order != nil {
		less = func(a, b lua.LValue) bool {
			f.comparing = append(f.comparing, t)
			defer func() { f.comparing = f.comparing[:len(f.comparing)-1] }()
			f.results(order, a, b)
			f.Call(2, 1)
			defer f.Pop(1)
			return f.ToBool(-1)
		}
	}
	quicksort(t, 1, f.length(t), less, func(i, j int) {
		a, b := t.RawGetInt(i), t.RawGetInt(j)
		f.store(t, lua.LNumber(i), b)
		f.store(t, lua.LNumber(j), a)
	})
	return 0
}

// quicksort compares the same items in the same order as Lua, because scripts can observe that
// through ties and side effects. It takes the median of three, and sorts the smaller part first.
// This is Sedgewick's algorithm, in the variant of auxsort in Lua 5.1's ltablib.c.
func quicksort(t *lua.LTable, first, last int, less func(a, b lua.LValue) bool, swap func(i, j int)) {
	item := func(i int) lua.LValue {
		refuseIf(i < first || i > last, "table.sort with an inconsistent order")
		return t.RawGetInt(i)
	}
	order := func(i, j int) (swapped bool) {
		swapped = less(item(j), item(i))
		if swapped {
			swap(i, j)
		}
		return swapped
	}
	count, middle := last-first+1, (first+last)/2
	if count > 1 {
		order(first, last)
	}
	if count > 2 && !order(first, middle) {
		order(middle, last)
	}
	if count <= 3 {
		return
	}
	pivot, i, j := item(middle), first+1, last-2
	swap(middle, last-1)
	for ; ; i, j = i+1, j-1 {
		for less(item(i), pivot) {
			i++
		}
		for less(pivot, item(j)) {
			j--
		}
		if j < i {
			break
		}
		swap(i, j)
	}
	swap(last-1, i)
	if i-first < last-i {
		quicksort(t, first, i-1, less, swap)
		quicksort(t, i+1, last, less, swap)
	} else {
		quicksort(t, i+1, last, less, swap)
		quicksort(t, first, i-1, less, swap)
	}
}
