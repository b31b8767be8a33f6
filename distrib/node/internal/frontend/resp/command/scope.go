package command

import "github.com/cambiumdb/cambium/distrib/internal/model/collection"

// scope is the part of a collection that a command decodes. Decoded members can take many times the
// memory of their encoding, so the most frequent commands decode at most one.
type scope uint8

const (
	allMembers   scope = iota
	namedMember        // the member that the first argument names
	scoredMember       // the member that the last argument names
	firstMember
	lastMember
	beforeHead // no member; new ones become the first
	afterTail  // no member; new ones become the last
)

// scopeOf returns the scope of a command. args are the arguments that follow the key.
func scopeOf(name string, args [][]byte) scope {
	switch name {
	case "lpush", "lpushx":
		return beforeHead
	case "rpush", "rpushx", "hlen", "scard", "zcard", "llen":
		return afterTail
	case "hget", "hmget", "hexists", "hstrlen", "hdel", "sismember", "sadd", "srem", "zscore", "zrem":
		if len(args) == 1 {
			return namedMember
		}
	case "hset", "hmset", "hsetnx", "hincrby", "hincrbyfloat":
		if len(args) == 2 {
			return namedMember
		}
	case "zadd", "zincrby":
		if len(args) <= 3 { // one score, one member and at most one option
			return scoredMember
		}
	case "lpop", "zpopmin":
		if len(args) == 0 {
			return firstMember
		}
	case "rpop", "zpopmax":
		if len(args) == 0 {
			return lastMember
		}
	}
	return allMembers
}

// decode sets c.list to the members of data that are in scope, and c.rest to the others.
func (s scope) decode(c *members, data []byte, args [][]byte) (err error) {
	switch s {
	case allMembers:
		c.list, err = collection.Decode(c.typ, data)
	case namedMember:
		c.list, c.rest, err = collection.Cut(c.typ, data, args[0])
	case scoredMember:
		c.list, c.rest, err = collection.Cut(c.typ, data, args[len(args)-1])
	case firstMember:
		c.list, c.rest, err = collection.CutAt(c.typ, data, 0)
	case lastMember:
		c.list, c.rest, err = collection.CutAt(c.typ, data, collection.Len(data)-1)
	case beforeHead:
		c.rest = collection.CutHead(data)
	case afterTail:
		c.rest = collection.CutTail(data)
	}
	return err
}
