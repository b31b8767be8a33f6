package command

import (
	"bytes"
	"runtime"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

// The comparison with Valkey cannot check which members these commands choose.
func TestRandomChoices(t *testing.T) {
	seen := map[string]bool{}
	for range 200 {
		var set, hash Entry
		run(&set, "sadd k a b c")
		run(&hash, "hset k a 1 b 2")
		require.Regexp(t, `^\*10( \$1 a \$1 1| \$1 b \$1 2){5}$`, run(&hash, "hrandfield k -5 withvalues"))
		require.Contains(t, []string{"*2 $1 a $1 b", "*2 $1 b $1 a"}, run(&hash, "hrandfield k 5"))
		popped := strings.TrimPrefix(run(&set, "spop k"), "$1 ")
		require.Equal(t, ":0", run(&set, "sismember k "+popped))
		require.Equal(t, ":2", run(&set, "srem k a b c"))
		seen[popped] = true
	}
	require.Equal(t, map[string]bool{"a": true, "b": true, "c": true}, seen)
}

func numberedCollection(t testing.TB, typ distrib.Type, count int) Entry {
	list := make([]member, count)
	for i := range list {
		list[i] = member{Name: strconv.AppendInt(nil, int64(i), 36), Score: float64(i)}
	}
	data, err := collection.Encode(typ, list)
	require.NoError(t, err)
	return Entry{Exists: true, Type: typ, Value: data}
}

func TestAllocatesCoversCollections(t *testing.T) {
	many := strings.Repeat(" 1 x 2 y 3 z", 100)
	for typ, lines := range map[distrib.Type][]string{
		distrib.TypeHash: {"hgetall k", "hset k" + many, "hmget k" + many, "hrandfield k -100000 withvalues", "hscan k 0", "hdel k a b"},
		distrib.TypeSet:  {"smembers k", "sadd k" + many, "spop k 40000", "srandmember k -2000000000", "sscan k 0", "sadd k x y"},
		distrib.TypeSortedSet: {
			"zrange k 0 -1 withscores", "zadd k" + many, "zpopmax k 40000", "zrandmember k -100000 withscores", "zrevrange k 0 5000 withscores",
			"zrange k 0 inf byscore withscores", "zrangebyscore k 0 inf withscores limit 5 5000", "zrangebylex k - +", "zscan k 0", "zrevrank k a",
		},
		distrib.TypeList: {"lrange k 0 -1", "lpush k" + many, "lpos k a count 0", "rpop k 40000", "lrange k -5000 -1", "linsert k after a b", "ltrim k 1 -1"},
	} {
		for _, line := range lines {
			e := numberedCollection(t, typ, 50_000)
			c, err := Parse(bytes.Fields([]byte(line)))
			require.NoError(t, err)
			reserved := c.Allocates(&e)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			c.Apply(&e)
			runtime.ReadMemStats(&after)
			require.LessOrEqual(t, int(after.TotalAlloc-before.TotalAlloc), reserved, "%.40s", line)
		}
	}
}

func TestLimitsOfCollections(t *testing.T) {
	var e Entry
	half := strings.Repeat("x", collection.MaxBytes/2)
	require.Equal(t, ":2", run(&e, "hset k small 1 a "+half))
	e.Written = false
	before := e
	require.Contains(t, run(&e, "hset k small 2 b "+half), "1 MiB")
	require.Contains(t, run(&e, "hmget k"+strings.Repeat(" a", 5000)), "32 MiB")
	require.Equal(t, before, e)

	reply := specs["hget"].run(&e, [][]byte{[]byte("small")})
	clear(e.Value)
	require.Equal(t, "1", string(reply.Bytes), "a small reply must not retain the value")
}

// If these commands decoded all members, one collection of tiny members would take most of a node's
// budget, and a pipeline would outlast the timeouts of clients.
func TestCommandsDecodeOnlyTheirMembers(t *testing.T) {
	for typ, lines := range map[distrib.Type][]string{
		distrib.TypeHash: {"hlen k", "hget k a", "hset k a 1", "hincrby k NEW 1", "hdel k 0", "hset k a 1 NEW 2", "hmget k a b", "hdel k a b"},
		distrib.TypeSet:  {"scard k", "sismember k a", "sadd k a", "sadd k NEW", "srem k a", "sadd k a NEW", "smismember k a b", "spop k", "srandmember k"},
		distrib.TypeSortedSet: {
			"zcard k", "zscore k a", "zrem k a", "zpopmin k", "zpopmax k",
			"zincrby k 500 a", "zincrby k -500 qq", "zincrby k -2000 ra", "zincrby k 0.5 a", "zadd k 7 NEW", "zadd k gt 5000 a", "zadd k xx 1 NEW",
			"zadd k 900 a 1 NEW -1 qq 2000 LAST", "zrevrank k a", "zrevrange k 0 9 withscores", "zrangebyscore k 5 inf limit 0 10", "zcount k 1 500",
			"zremrangebyrank k 0 -1000", "zremrangebyscore k 0 5", "zpopmax k 3",
		},
		distrib.TypeList: {
			"llen k", "lpushx k a b", "rpush k a b", "lpop k", "rpop k", "ltrim k 0 998", "lrange k -10 -1", "lset k 5 a", "lrem k -1 a", "lpop k 5",
		},
	} {
		for _, line := range lines {
			e := numberedCollection(t, typ, 1000)
			c, err := Parse(bytes.Fields([]byte(line)))
			require.NoError(t, err)
			require.Less(t, c.Allocates(&e), 3*len(e.Value), line)
			checkApply(t, c, e)
			checkWhole(t, strings.Fields(line)[0], c, e)
		}
	}
}
