package command

import (
	"bytes"
	"math/rand/v2"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// errCollectionTooLarge avoids the code ERR, for which phpredis throws no exception. Laravel would
// then cache a value that is missing from its full tag, and never flush it.
const errCollectionTooLarge Error = "OOM the collection would exceed the limit of 1 MiB; nothing was changed"

type (
	member = collection.Member
	ref    = collection.Ref
)

// members is a collection during one command. An absent key is an empty collection. A command
// rearranges references and decodes only the members that it needs, because the commands of a
// pipeline on a large collection would otherwise outlast the timeouts of clients.
type members struct {
	typ      distrib.Type
	table    collection.Table
	list     []ref
	unlisted int // the number of members minus len(list); see ignoresMembers
	changed  bool
	random   *rand.Rand // may be nil

	args    [][]byte
	lookups int
	index   map[string]int // the position of each argument or -1, once there have been many lookups
}

func (c *members) count() int { return len(c.list) + c.unlisted }

// ignoresMembers reports whether a command at most counts the existing members. One reference then
// stands for all of them.
func ignoresMembers(name string) bool {
	return slices.Contains([]string{"lpush", "lpushx", "rpush", "rpushx", "hlen", "scard", "zcard", "llen"}, name)
}

// collectionFunc is a command on a collection. args are the arguments that follow the key. After an
// error, the caller discards all changes.
type collectionFunc func(c *members, args [][]byte) (Reply, error)

// on returns f as the named command on a key of type t.
func (f collectionFunc) on(t distrib.Type, name string) func(*Entry, [][]byte) Reply {
	return onType(t, func(e *Entry, args [][]byte) Reply {
		reply, err := f.apply(t, ignoresMembers(name), e, args)
		if err != nil {
			return ErrorReply(err)
		}
		return reply
	})
}

func (f collectionFunc) apply(t distrib.Type, asWhole bool, e *Entry, args [][]byte) (reply Reply, err error) {
	c := &members{typ: t, table: collection.NewTable(t, e.Value, len(args)), args: args, random: e.Random}
	if asWhole {
		c.list = []ref{c.table.Whole()}
		c.unlisted = collection.Len(e.Value) - 1
	} else if c.list, err = c.table.Refs(); err != nil {
		return Null, err
	}
	if reply, err = f(c, args); err != nil {
		return Null, err
	}
	switch size := reply.Size(); {
	case size > MaxReplyBytes:
		return Null, ErrReplyTooLarge
	case size < len(e.Value): // the reply must not keep more memory alive than it reserves
		reply.detach()
	}
	return reply, c.store(e)
}

// store writes the collection to e if it has changed.
func (c *members) store(e *Entry) error {
	if !c.changed {
		return nil
	}
	if c.count() == 0 {
		e.delete()
		return nil
	}
	data, err := c.table.Encode(c.list, c.count())
	if err != nil {
		return errCollectionTooLarge
	}
	*e = Entry{Exists: true, Type: c.typ, Value: data, Expires: e.Expires, Now: e.Now, Written: true}
	return nil
}

// position returns the index of the member with the given name, or -1. The name must be one of the
// command's arguments.
func (c *members) position(name []byte) int {
	const maxSearches = 4 // this many linear searches cost about as much as building the index
	c.lookups++
	if c.lookups <= maxSearches {
		return slices.IndexFunc(c.list, func(r ref) bool { return bytes.Equal(c.table.Name(r), name) })
	}
	if c.index == nil {
		c.index = make(map[string]int, len(c.args))
		for _, arg := range c.args {
			c.index[string(arg)] = -1
		}
		for i, r := range c.list {
			if _, isArg := c.index[string(c.table.Name(r))]; isArg {
				c.index[string(c.table.Name(r))] = i
			}
		}
	}
	return c.index[string(name)]
}

func (c *members) find(name []byte) (member, bool) {
	if i := c.position(name); i >= 0 {
		return c.table.Member(c.list[i]), true
	}
	return member{}, false
}

// put replaces the member with the name of m, or appends m.
func (c *members) put(m member) {
	i := c.position(m.Name)
	if i < 0 {
		if c.index != nil {
			c.index[string(m.Name)] = len(c.list)
		}
		c.list = append(c.list, c.table.Add(m))
		c.changed = true
	} else if old := c.table.Member(c.list[i]); old.Score != m.Score || !bytes.Equal(old.Value, m.Value) {
		c.list[i] = c.table.Add(m)
		c.changed = true
	}
}

// resize replaces the members after an insertion or a removal. It returns the number of removed
// members.
func (c *members) resize(list []ref) Reply {
	removed := len(c.list) - len(list)
	c.changed = c.changed || removed != 0
	c.list = list
	c.index = nil
	return Int(int64(removed))
}

// pop removes up to count members from one end, and returns them, starting at that end.
func (c *members) pop(from end, count int64) []ref {
	all := c.list
	n := int(min(count, int64(len(all))))
	if from == head {
		c.resize(all[n:])
		return all[:n]
	}
	c.resize(all[:len(all)-n])
	popped := all[len(all)-n:]
	slices.Reverse(popped)
	return popped
}

// end is an end of a list or a sorted set.
type end bool

const head, tail end = false, true

// ranks parses two inclusive indexes, which count from the tail if they are negative. It returns
// the bounds of that part of count members.
func ranks(args [][]byte, count int) (from, to int, _ error) {
	first, err := ParseInt(args[0])
	last, lastErr := ParseInt(args[1])
	if err != nil || lastErr != nil {
		return 0, 0, ErrNotInteger
	}
	first = max(fromHead(first, count), 0)
	last = min(fromHead(last, count), int64(count-1))
	if first > last {
		return 0, 0, nil
	}
	return int(first), int(last + 1), nil
}

// fromHead converts a negative index, which counts from the tail. The result may be out of range.
func fromHead(index int64, count int) int64 {
	if index < 0 {
		return index + int64(count)
	}
	return index
}

// parseCount parses the optional last argument of a command that pops. The default is 1.
func parseCount(args [][]byte) (int64, error) {
	if len(args) == 0 {
		return 1, nil
	}
	if len(args) > 1 {
		return 0, ErrSyntax
	}
	count, err := ParseInt(args[0])
	if err != nil || count < 0 {
		return 0, Error("ERR value is out of range, must be positive")
	}
	return count, nil
}

// names returns the names of list as a reply of the given kind.
func (c *members) names(kind Kind, list []ref) Reply {
	items := make([]Reply, len(list))
	for i, r := range list {
		items[i] = Bulk(c.table.Name(r))
	}
	return Reply{Kind: kind, Items: items}
}

// firstName returns the name of the first member, or Null.
func (c *members) firstName(list []ref) Reply {
	if len(list) == 0 {
		return Null
	}
	return Bulk(c.table.Name(list[0]))
}

// pairs is like names, but each name is followed by its value or its score.
func (c *members) pairs(kind Kind, list []ref) Reply {
	items := make([]Reply, 0, 2*len(list))
	for _, r := range list {
		m := c.table.Member(r)
		items = append(items, Bulk(m.Name), c.valueOf(m))
	}
	return Reply{Kind: kind, Items: items}
}

func (c *members) valueOf(m member) Reply {
	if c.typ == distrib.TypeSortedSet {
		return double(m.Score)
	}
	return Bulk(m.Value)
}
