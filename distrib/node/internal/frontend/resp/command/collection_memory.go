package command

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// collectionSize implements spec.allocates for the commands on collections. It covers the index of
// the arguments, the references, the reply and the new value.
func collectionSize(name string, e *Entry, args [][]byte) int {
	const (
		nameBytes     = 96  // for each name in the reply
		pairBytes     = 208 // for each name with a value or a score
		argumentBytes = 256 // for each argument
	)
	size := 0
	for _, arg := range args {
		size += len(arg)
	}
	size += min(size, collection.MaxBytes) + argumentBytes*len(args)
	if e.Type == distrib.TypeString {
		return size
	}
	// A reply copies only members that a new value lacks. The allocator rounds both up.
	size += len(e.Value) * 5 / 4
	count := collection.Len(e.Value)
	if !ignoresMembers(name) {
		size += collection.RefBytes * count
	}
	if e.Type == distrib.TypeList || e.Type == distrib.TypeSet {
		return size + nameBytes*maxListed(name, args, count)
	}
	return size + pairBytes*maxListed(name, args, count)
}

// maxListed returns the most members that the reply to a command lists, apart from those that its
// arguments name. The collection has count members.
func maxListed(name string, args [][]byte, count int) int {
	switch name {
	case "hgetall", "hkeys", "hvals", "hscan", "smembers", "sscan", "zscan":
		return count
	case "lpos":
		if len(args) > 1 {
			return count
		}
	case "lpop", "rpop", "spop", "zpopmin", "zpopmax", "hrandfield", "srandmember", "zrandmember":
		if len(args) == 0 {
			return 1
		}
		n, _ := ParseInt(args[0])
		if -maxRepeatedSamples <= n && n < 0 {
			return int(-n)
		}
		return int(min(max(n, 0), int64(count)))
	case "lrange", "zrange", "zrevrange":
		return rangeOptions{configurable: true}.maxListed(args, count)
	case "zrangebyscore", "zrevrangebyscore", "zrangebylex", "zrevrangebylex":
		return rangeOptions{by: byScore}.maxListed(args, count)
	}
	return 0
}

func (o rangeOptions) maxListed(args [][]byte, count int) int {
	switch err := o.parse(args[2:]); {
	case err != nil:
		return 0
	case o.by == byRank:
		from, to, _ := ranks(args, count)
		return to - from
	case o.limit >= 0:
		return int(min(o.limit, int64(count)))
	}
	return count
}
