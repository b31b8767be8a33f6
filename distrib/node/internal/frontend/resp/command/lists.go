package command

import (
	"bytes"
	"cmp"
	"math"
	"slices"
)

var listCommands = map[string]collectionSpec{
	"llen":   {2, Read, length},
	"lindex": {3, Read, getElement},
	"lrange": {4, Read, listRange},
	"lpos":   {-3, Read, findElements},

	"lpush":   {-3, Modify, push(head)},
	"rpush":   {-3, Modify, push(tail)},
	"lpushx":  {-3, Modify, ifPresent(push(head))},
	"rpushx":  {-3, Modify, ifPresent(push(tail))},
	"lpop":    {-2, Modify, popElements("lpop", head)},
	"rpop":    {-2, Modify, popElements("rpop", tail)},
	"lset":    {4, Modify, setElement},
	"linsert": {5, Modify, insertElement},
	"lrem":    {4, Modify, removeElements},
	"ltrim":   {4, Modify, trimList},
}

const errNegatedMinimum Error = "ERR value is out of range, value must between -9223372036854775807 and 9223372036854775807"

func push(to end) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		added := make([]ref, len(args))
		for i, name := range args {
			added[i] = c.table.Add(member{Name: name})
		}
		at := len(c.list)
		if to == head {
			slices.Reverse(added)
			at = 0
		}
		c.resize(slices.Insert(c.list, at, added...))
		return length(c, nil)
	}
}

func ifPresent(f collectionFunc) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		if c.count() == 0 {
			return Int(0), nil
		}
		return f(c, args)
	}
}

func popElements(name string, from end) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		switch count, err := parseCount(args); {
		case len(args) > 1:
			return Null, ArityError(name)
		case err != nil:
			return Null, err
		case len(args) == 0:
			return c.firstName(c.pop(from, 1)), nil
		case len(c.list) == 0:
			return NullArray, nil
		default:
			return c.names(KindArray, c.pop(from, count)), nil
		}
	}
}

// element parses an index, and returns its element or nil.
func (c *members) element(arg []byte) (*ref, error) {
	index, err := ParseInt(arg)
	index = fromHead(index, len(c.list))
	if err != nil || index < 0 || index >= int64(len(c.list)) {
		return nil, err
	}
	return &c.list[index], nil
}

func getElement(c *members, args [][]byte) (Reply, error) {
	if len(c.list) == 0 { // Redis ignores the index for an absent key
		return Null, nil
	}
	r, err := c.element(args[0])
	if r == nil {
		return Null, err
	}
	return Bulk(c.table.Name(*r)), nil
}

func setElement(c *members, args [][]byte) (Reply, error) {
	r, err := c.element(args[0])
	switch {
	case len(c.list) == 0:
		return Null, errNoKey
	case err != nil:
		return Null, err
	case r == nil:
		return Null, Error("ERR index out of range")
	}
	*r = c.table.Add(member{Name: args[1]})
	c.changed = true
	return OK, nil
}

func listRange(c *members, args [][]byte) (Reply, error) {
	from, to, err := ranks(args, len(c.list))
	return c.names(KindArray, c.list[from:to]), err
}

func trimList(c *members, args [][]byte) (Reply, error) {
	from, to, err := ranks(args, len(c.list))
	c.changed = len(c.list) > 0 // WATCH notices even a trim that removes nothing
	c.list = c.list[from:to]
	return OK, err
}

func insertElement(c *members, args [][]byte) (Reply, error) {
	offset := slices.Index([]string{"before", "after"}, Name(args[0]))
	pivot := c.position(args[1])
	switch {
	case offset < 0:
		return Null, ErrSyntax
	case len(c.list) == 0:
		return Int(0), nil
	case pivot < 0:
		return Int(-1), nil
	}
	c.resize(slices.Insert(c.list, pivot+offset, c.table.Add(member{Name: args[2]})))
	return length(c, nil)
}

// removeElements implements LREM. A negative count starts at the tail, and 0 means all.
func removeElements(c *members, args [][]byte) (Reply, error) {
	count, err := ParseInt(args[0])
	switch {
	case err != nil:
		return Null, err
	case count == math.MinInt64:
		return Null, errNegatedMinimum
	case count < 0:
		slices.Reverse(c.list)
	}
	matches := int64(0)
	kept := slices.DeleteFunc(c.list, func(r ref) bool {
		if !bytes.Equal(c.table.Name(r), args[1]) {
			return false
		}
		matches++
		return count == 0 || matches <= max(count, -count)
	})
	if count < 0 {
		slices.Reverse(kept)
	}
	return c.resize(kept), nil
}

// positionOptions holds the options of LPOS. A count or a maxLen of 0 means no limit.
type positionOptions struct {
	rank, count, maxLen int64
	hasCount            bool
}

func parsePositionOptions(args [][]byte) (positionOptions, error) {
	o := positionOptions{rank: 1, count: 1}
	for option := range slices.Chunk(args, 2) {
		name := Name(option[0])
		field := map[string]*int64{"rank": &o.rank, "count": &o.count, "maxlen": &o.maxLen}[name]
		if field == nil || len(option) < 2 {
			return o, ErrSyntax
		}
		n, err := ParseInt(option[1])
		switch {
		case name != "rank" && (err != nil || n < 0):
			return o, Errorf("ERR %s can't be negative", bytes.ToUpper(option[0]))
		case err != nil:
			return o, err
		case n == math.MinInt64:
			return o, errNegatedMinimum
		case name == "rank" && n == 0:
			return o, Error("ERR RANK can't be zero: use 1 for the first match, or -1 for the last")
		}
		*field = n
		o.hasCount = o.hasCount || name == "count"
	}
	return o, nil
}

// findElements implements LPOS.
func findElements(c *members, args [][]byte) (Reply, error) {
	o, err := parsePositionOptions(args[1:])
	if err != nil {
		return Null, err
	}
	elements := slices.All(c.list)
	if o.rank < 0 {
		elements = slices.Backward(c.list)
	}
	found := make([]int, 0, min(cmp.Or(o.count, math.MaxInt64), int64(len(c.list))))
	var compared, matches int64
	for i, r := range elements {
		compared++
		if bytes.Equal(c.table.Name(r), args[0]) {
			matches++
			if matches >= max(o.rank, -o.rank) {
				found = append(found, i)
			}
		}
		if compared == o.maxLen || (o.count > 0 && int64(len(found)) == o.count) {
			break
		}
	}
	items := make([]Reply, len(found))
	for i, position := range found {
		items[i] = Int(int64(position))
	}
	switch {
	case o.hasCount:
		return Array(items...), nil
	case len(items) == 0:
		return Null, nil
	}
	return items[0], nil
}
