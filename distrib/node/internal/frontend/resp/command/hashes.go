package command

import (
	"slices"
	"strconv"
)

var hashCommands = map[string]collectionSpec{
	"hget":       {3, Read, memberValue},
	"hmget":      {-3, Read, forEachName(memberValue)},
	"hgetall":    {2, Read, allFields},
	"hkeys":      {2, Read, allNames(KindArray)},
	"hvals":      {2, Read, allValues},
	"hlen":       {2, Read, length},
	"hstrlen":    {3, Read, fieldLength},
	"hexists":    {3, Read, hasMember},
	"hrandfield": {-2, Read, sample("withvalues")},
	"hscan":      {-3, Read, scanMembers},

	"hset":         {-4, Modify, setFields("hset")},
	"hmset":        {-4, Modify, setFields("hmset")},
	"hsetnx":       {4, Modify, setFieldIfAbsent},
	"hdel":         {-3, Modify, removeNames},
	"hincrby":      {4, Modify, incrementField},
	"hincrbyfloat": {4, Modify, incrementFieldFloat},
}

func allFields(c *members, _ [][]byte) (Reply, error) { return c.pairs(KindMap, c.list), nil }

func allValues(c *members, _ [][]byte) (Reply, error) {
	items := make([]Reply, len(c.list))
	for i, r := range c.list {
		items[i] = Bulk(c.table.Member(r).Value)
	}
	return Array(items...), nil
}

func fieldLength(c *members, args [][]byte) (Reply, error) {
	m, _ := c.find(args[0])
	return Int(int64(len(m.Value))), nil
}

// setFields returns HSET or HMSET, which differ only in their replies.
func setFields(name string) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		if len(args)%2 != 0 {
			return Null, ArityError(name)
		}
		before := len(c.list)
		for pair := range slices.Chunk(args, 2) {
			c.setField(pair[0], pair[1])
		}
		if name == "hmset" {
			return OK, nil
		}
		return Int(int64(len(c.list) - before)), nil
	}
}

// setField writes the hash even if the field has that value already, because WATCH must notice it.
func (c *members) setField(name, value []byte) {
	c.put(member{Name: name, Value: value})
	c.changed = true
}

func setFieldIfAbsent(c *members, args [][]byte) (Reply, error) {
	if c.position(args[0]) >= 0 {
		return Int(0), nil
	}
	c.setField(args[0], args[1])
	return Int(1), nil
}

// counterField returns the value of a field, or "0" if it is absent.
func (c *members) counterField(name []byte) []byte {
	if m, ok := c.find(name); ok {
		return m.Value
	}
	return []byte("0")
}

func incrementField(c *members, args [][]byte) (Reply, error) {
	delta, err := ParseInt(args[1])
	if err != nil {
		return Null, err
	}
	old, err := ParseInt(c.counterField(args[0]))
	if err != nil {
		return Null, Error("ERR hash value is not an integer")
	}
	total, err := addInts(old, delta)
	c.setField(args[0], strconv.AppendInt(nil, total, 10))
	return Int(total), err
}

func incrementFieldFloat(c *members, args [][]byte) (Reply, error) {
	delta, err := parseFloat(args[1])
	if err == errNotFinite {
		return Null, Error("ERR value is NaN or Infinity")
	}
	if err != nil {
		return Null, err
	}
	old, err := parseFloat(c.counterField(args[0]))
	if err == errNotFloat {
		return Null, Error("ERR hash value is not a float")
	}
	if err != nil {
		return Null, err
	}
	total, err := addFloats(old, delta)
	c.setField(args[0], total)
	return Bulk(total), err
}
