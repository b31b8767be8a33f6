package command

import (
	"math"
	"slices"

	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

var sortedSetCommands = map[string]collectionSpec{
	"zcard":            {2, Read, length},
	"zscore":           {3, Read, memberValue},
	"zmscore":          {-3, Read, forEachName(memberValue)},
	"zrank":            {-3, Read, rank("zrank", head)},
	"zrevrank":         {-3, Read, rank("zrevrank", tail)},
	"zcount":           {4, Read, byScore.count},
	"zlexcount":        {4, Read, byName.count},
	"zrange":           {-4, Read, rangeOptions{configurable: true}.run},
	"zrevrange":        {-4, Read, rangeOptions{reverse: true}.run},
	"zrangebyscore":    {-4, Read, rangeOptions{by: byScore}.run},
	"zrevrangebyscore": {-4, Read, rangeOptions{by: byScore, reverse: true}.run},
	"zrangebylex":      {-4, Read, rangeOptions{by: byName}.run},
	"zrevrangebylex":   {-4, Read, rangeOptions{by: byName, reverse: true}.run},
	"zrandmember":      {-2, Read, sample("withscores")},
	"zscan":            {-3, Read, scanMembers},

	"zadd":             {-4, Modify, addOptions{}.run},
	"zincrby":          {4, Modify, addOptions{incr: true}.run},
	"zrem":             {-3, Modify, removeNames},
	"zpopmin":          {-2, Modify, popScores(head)},
	"zpopmax":          {-2, Modify, popScores(tail)},
	"zremrangebyrank":  {4, Modify, byRank.remove},
	"zremrangebyscore": {4, Modify, byScore.remove},
	"zremrangebylex":   {4, Modify, byName.remove},
}

// addOptions holds the options of ZADD.
type addOptions struct{ nx, xx, gt, lt, ch, incr bool }

// parse reads the options and the members that follow them.
func (o *addOptions) parse(args [][]byte) ([]member, error) {
	flags := map[string]*bool{"nx": &o.nx, "xx": &o.xx, "gt": &o.gt, "lt": &o.lt, "ch": &o.ch, "incr": &o.incr}
	for len(args) > 0 && flags[Name(args[0])] != nil {
		*flags[Name(args[0])] = true
		args = args[1:]
	}
	switch {
	case len(args) == 0 || len(args)%2 != 0:
		return nil, ErrSyntax
	case o.nx && o.xx:
		return nil, Error("ERR XX and NX options at the same time are not compatible")
	case (o.gt && o.lt) || (o.nx && (o.gt || o.lt)):
		return nil, Error("ERR GT, LT, and/or NX options at the same time are not compatible")
	case o.incr && len(args) > 2:
		return nil, Error("ERR INCR option supports a single increment-element pair")
	}
	list := make([]member, 0, len(args)/2)
	for pair := range slices.Chunk(args, 2) {
		score, err := parseScore(pair[0])
		if err != nil {
			return nil, errNotFloat
		}
		list = append(list, member{Name: pair[1], Score: score})
	}
	return list, nil
}

func (o addOptions) run(c *members, args [][]byte) (Reply, error) {
	updates, err := o.parse(args)
	if err != nil {
		return Null, err
	}
	count := int64(0)
	newScore := Null
	for _, m := range updates {
		old, exists := c.find(m.Name)
		if o.incr && exists {
			m.Score += old.Score
		}
		switch {
		case (o.nx && exists) || (o.xx && !exists):
			continue
		case math.IsNaN(m.Score):
			return Null, Error("ERR resulting score is not a number (NaN)")
		case exists && ((o.gt && m.Score <= old.Score) || (o.lt && m.Score >= old.Score)):
			continue
		case o.incr:
			newScore = double(m.Score)
		case !exists || (o.ch && m.Score != old.Score):
			count++
		}
		if m.Score == 0 {
			m.Score = 0 // Redis stores -0 without its sign
		}
		c.put(m)
	}
	c.sortAdded()
	if o.incr {
		return newScore, nil
	}
	return Int(count), nil
}

// sortAdded restores the order of a sorted set after calls of put.
func (c *members) sortAdded() {
	compare := func(a, b ref) int { return collection.Compare(c.table.Member(a), c.table.Member(b)) }
	added := make([]ref, 0, len(c.args)/2)
	kept := c.list[:0]
	for _, r := range c.list {
		if r.IsAdded() {
			added = append(added, r)
		} else {
			kept = append(kept, r)
		}
	}
	slices.SortFunc(added, compare)
	for i, r := range slices.Backward(added) { // merges in place, from the tail
		at, _ := slices.BinarySearchFunc(kept, r, compare)
		copy(c.list[at+i+1:], kept[at:])
		c.list[at+i] = r
		kept = kept[:at]
	}
}

// rank returns ZRANK or ZREVRANK.
func rank(name string, from end) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		if from == tail {
			slices.Reverse(c.list)
		}
		switch i := c.position(args[0]); {
		case len(args) > 2:
			return Null, ArityError(name)
		case len(args) == 1 && i < 0:
			return Null, nil
		case len(args) == 1:
			return Int(int64(i)), nil
		case Name(args[1]) != "withscore":
			return Null, ErrSyntax
		case i < 0:
			return NullArray, nil
		default:
			return Array(Int(int64(i)), double(c.table.Member(c.list[i]).Score)), nil
		}
	}
}

// popScores returns ZPOPMIN or ZPOPMAX.
func popScores(from end) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		count, err := parseCount(args)
		kind := KindPairs
		if len(args) == 0 {
			kind = KindArray
		}
		return c.pairs(kind, c.pop(from, count)), err
	}
}
