package iterator

import (
	"sort"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Opener opens an iterator over part i of a concatenation. The caller must close the iterator.
type Opener func(i int) (Iterator, error)

// concatIter iterates over a sequence of disjoint parts, such as the tables of a level. At most one
// part is open at a time.
type concatIter struct {
	order  *ikey.Order
	n      int
	bounds func(i int) (smallest, largest ikey.Key)
	open   Opener

	cur        Iterator // iterator of the open part, or nil
	opened     int      // index of the open part
	index      int      // current part; -1 before the first and n after the last
	valid      bool
	positioned bool // false before the first seek and after an error
	err        error
}

// NewConcat returns an iterator over n parts. The inclusive bounds of the parts must be ascending
// and must not overlap. The bounds may be wider than a part's entries, and a part may be empty. The
// iterator opens a part when it moves into it, and closes it before it opens another one.
func NewConcat(order *ikey.Order, n int, bounds func(i int) (smallest, largest ikey.Key), open Opener) Iterator {
	return &concatIter{order: order, n: n, bounds: bounds, open: open}
}

func (c *concatIter) First() bool {
	c.err = nil
	return c.openPart(0) && c.skipForward(c.cur.First())
}

func (c *concatIter) Last() bool {
	c.err = nil
	return c.openPart(c.n-1) && c.skipBackward(c.cur.Last())
}

func (c *concatIter) SeekGE(target ikey.Key) bool {
	c.err = nil
	i := sort.Search(c.n, func(i int) bool {
		_, largest := c.bounds(i)
		return c.order.CompareKeys(largest, target) >= 0
	})
	return c.openPart(i) && c.skipForward(c.cur.SeekGE(target))
}

func (c *concatIter) SeekLT(target ikey.Key) bool {
	c.err = nil
	i := sort.Search(c.n, func(i int) bool {
		smallest, _ := c.bounds(i)
		return c.order.CompareKeys(smallest, target) >= 0
	})
	return c.openPart(i-1) && c.skipBackward(c.cur.SeekLT(target))
}

func (c *concatIter) Next() bool {
	switch {
	case !c.positioned || c.index >= c.n:
		return false
	case c.index < 0:
		return c.openPart(0) && c.skipForward(c.cur.First())
	}
	return c.cur.Next() || c.skipForward(false)
}

func (c *concatIter) Prev() bool {
	switch {
	case !c.positioned || c.index < 0:
		return false
	case c.index >= c.n:
		return c.openPart(c.n-1) && c.skipBackward(c.cur.Last())
	}
	return c.cur.Prev() || c.skipBackward(false)
}

// skipForward advances to the first entry of the next nonempty part if the current part is
// exhausted, which ok == false indicates.
func (c *concatIter) skipForward(ok bool) bool {
	for !ok {
		c.valid = false
		if err := c.cur.Err(); err != nil {
			return c.fail(err)
		}
		if !c.openPart(c.index + 1) {
			return false
		}
		ok = c.cur.First()
	}
	c.valid = true
	return true
}

// skipBackward moves to the last entry of the previous nonempty part if the current part is
// exhausted, which ok == false indicates.
func (c *concatIter) skipBackward(ok bool) bool {
	for !ok {
		c.valid = false
		if err := c.cur.Err(); err != nil {
			return c.fail(err)
		}
		if !c.openPart(c.index - 1) {
			return false
		}
		ok = c.cur.Last()
	}
	c.valid = true
	return true
}

// openPart makes part i current and opens it. It returns false if i is out of range or on an error.
// A part stays open until another one is opened, because a later seek may return to it.
func (c *concatIter) openPart(i int) bool {
	c.valid, c.positioned, c.index = false, true, max(-1, min(i, c.n))
	if i < 0 || i >= c.n {
		return false
	}
	if c.cur != nil && c.opened == i {
		return true
	}
	if err := c.closePart(); err != nil {
		return c.fail(err)
	}
	it, err := c.open(i)
	if err != nil {
		return c.fail(err)
	}
	c.cur, c.opened = it, i
	return true
}

func (c *concatIter) closePart() error {
	if c.cur == nil {
		return nil
	}
	it := c.cur
	c.cur = nil
	return it.Close()
}

func (c *concatIter) fail(err error) bool {
	c.err, c.valid, c.positioned = err, false, false
	return false
}

func (c *concatIter) Valid() bool { return c.valid }

func (c *concatIter) Key() ikey.Key { return c.cur.Key() }

func (c *concatIter) Value() []byte { return c.cur.Value() }

func (c *concatIter) Err() error { return c.err }

// Close closes the open part.
func (c *concatIter) Close() error {
	c.valid, c.positioned = false, false
	return c.closePart()
}
