package command

import (
	"math"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// The commands in this file need all of their keys at once. The source and the destination may be
// the same entry.

// setIfAllAbsent implements MSETNX.
func setIfAllAbsent(c Call, keys Keyspace) Reply {
	for _, key := range c.Keys() {
		if keys.Entry(key).Exists {
			return Int(0)
		}
	}
	for i, key := range c.Keys() {
		keys.Entry(key).set(c.args[2*i+1], 0)
	}
	return Int(1)
}

// pair returns the source and the destination of a call with twoKeys.
func (c Call) pair(keys Keyspace) (from, to *Entry) {
	return keys.Entry(c.args[0]), keys.Entry(c.args[1])
}

// assign copies the value, the type and the expiry of another entry.
func (e *Entry) assign(other *Entry) {
	*e = *other
	e.Written = true
}

func rename(c Call, keys Keyspace) Reply {
	from, to := c.pair(keys)
	if !from.Exists {
		return errNoKey.Reply()
	}
	if from != to {
		to.assign(from)
		from.delete()
	}
	return OK
}

func renameIfAbsent(c Call, keys Keyspace) Reply {
	if from, to := c.pair(keys); from.Exists && to.Exists {
		return Int(0)
	}
	if reply := rename(c, keys); reply.IsError() {
		return reply
	}
	return Int(1)
}

func copyKey(c Call, keys Keyspace) Reply {
	replace, database, err := parseCopyOptions(c.args[2:], c.Database)
	switch from, to := c.pair(keys); {
	case err != nil:
		return ErrorReply(err)
	case database != c.Database:
		return Error("ERR COPY to another database is not supported, because a transaction stays within one namespace").Reply()
	case from == to:
		return Error("ERR source and destination objects are the same").Reply()
	case !from.Exists || (to.Exists && !replace):
		return Int(0)
	default:
		to.assign(from)
		return Int(1)
	}
}

func parseCopyOptions(args [][]byte, current int) (replace bool, database int, _ error) {
	for database = current; len(args) > 0; args = args[1:] {
		switch name := Name(args[0]); {
		case name == "replace":
			replace = true
		case name == "db" && len(args) > 1:
			args = args[1:]
			n, err := ParseInt(args[0])
			if err != nil {
				return false, 0, err
			}
			if n < 0 || n > math.MaxInt32 {
				return false, 0, Error("ERR DB index is out of range")
			}
			database = int(n)
		default:
			return false, 0, ErrSyntax
		}
	}
	return replace, database, nil
}

// moveElement implements LMOVE and RPOPLPUSH.
func moveElement(c Call, keys Keyspace) Reply {
	ends := []end{tail, head}
	for i, arg := range c.args[2:] {
		name := Name(arg)
		if name != "left" && name != "right" {
			return ErrSyntax.Reply()
		}
		ends[i] = name == "right"
	}
	from, to := c.pair(keys)
	source := *from // the keys change only if both steps succeed
	element := popElements("lpop", ends[0]).on(distrib.TypeList, "lpop")(&source, nil)
	if element.Kind != KindBulk {
		return element
	}
	destination := *to
	if from == to {
		destination = source
		destination.Expires = from.Expires // even if the list has become empty
	}
	if reply := push(ends[1]).on(distrib.TypeList, "lpush")(&destination, [][]byte{element.Bytes}); reply.IsError() {
		return reply
	}
	*from = source
	*to = destination
	return element
}

// moveMember implements SMOVE.
func moveMember(c Call, keys Keyspace) Reply {
	from, to := c.pair(keys)
	run := func(name string, e *Entry) Reply {
		return setCommands[name].run.on(distrib.TypeSet, name)(e, c.args[2:])
	}
	switch {
	case !from.Exists:
		return Int(0)
	case to.Exists && to.Type != distrib.TypeSet:
		return errWrongType.Reply()
	case from == to:
		return run("sismember", from)
	}
	source := *from // it changes only if the destination has room
	removed := run("srem", &source)
	if removed.Int == 0 {
		return removed
	}
	if reply := run("sadd", to); reply.IsError() {
		return reply
	}
	*from = source
	return removed
}

// moveSize implements spec.allocatesAll for the commands that move a member. The reply and the
// destination each copy the member, which may be as large as the source.
func moveSize(c Call, keys Keyspace) int {
	from, to := c.pair(keys)
	return collectionSize("lpop", from, nil) + collectionSize("sadd", to, c.args[2:]) + min(2*len(from.Value), 2*collection.MaxBytes)
}
