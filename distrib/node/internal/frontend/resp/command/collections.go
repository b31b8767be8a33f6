package command

import (
	"math"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"

	"github.com/cambiumdb/cambium/distrib"
)

// collectionSpec describes a command on one type of collection. See spec.
type collectionSpec struct {
	arity  int
	access Access
	run    collectionFunc
}

var collectionCommands = map[distrib.Type]map[string]collectionSpec{
	distrib.TypeHash: hashCommands, distrib.TypeSet: setCommands, distrib.TypeSortedSet: sortedSetCommands, distrib.TypeList: listCommands,
}

// withCollections adds the commands on collections to specs.
func withCollections(specs map[string]*spec) map[string]*spec {
	for t, commands := range collectionCommands {
		for name, c := range commands {
			size := func(e *Entry, args [][]byte) int { return collectionSize(name, e, args) }
			specs[name] = &spec{arity: c.arity, access: c.access, run: c.run.on(t, name), allocates: size}
		}
	}
	return specs
}

// outOfScope lists the Redis commands that users are likely to miss, by feature.
var outOfScope = map[string]string{
	"commands that combine several collections": `lmpop sdiff sdiffstore sinter sintercard sinterstore sunion sunionstore
		zdiff zdiffstore zinter zintercard zinterstore zmpop zrangestore zunion zunionstore`,
	"blocking commands": "blmove blmpop blpop brpop brpoplpush bzmpop bzpopmax bzpopmin",
	"SORT and OBJECT":   "sort sort_ro object",
	"geo commands":      "geoadd geodist geohash geopos georadius georadius_ro georadiusbymember georadiusbymember_ro geosearch geosearchstore",
	"streams":           "xack xadd xautoclaim xclaim xdel xgroup xinfo xlen xpending xrange xread xreadgroup xrevrange xsetid xtrim",
	"subscriptions":     "pubsub spublish ssubscribe sunsubscribe",
	"TTLs of fields":    "hexpire hexpireat hexpiretime hgetex hpersist hpexpire hpexpireat hpexpiretime hpttl hsetex httl",
}

// unknownCommand returns the error for a command that has no spec. Clients recognize its first
// words, and may then fall back to another command.
func unknownCommand(name []byte) Error {
	for feature, commands := range outOfScope {
		if slices.Contains(strings.Fields(commands), Name(name)) {
			return Errorf("ERR unknown command '%s': %s are out of scope and not supported by Cambium", name, feature)
		}
	}
	return Errorf("ERR unknown command '%.64s': Cambium supports only the commands that COMMAND LIST prints", name)
}

// The remaining commands work on several types.

func length(c *members, _ [][]byte) (Reply, error) { return Int(int64(c.count())), nil }

func hasMember(c *members, args [][]byte) (Reply, error) { return Bool(c.position(args[0]) >= 0), nil }

// memberValue implements HGET and ZSCORE.
func memberValue(c *members, args [][]byte) (Reply, error) {
	if m, ok := c.find(args[0]); ok {
		return c.valueOf(m), nil
	}
	return Null, nil
}

// forEachName returns a command that runs f on each of its arguments.
func forEachName(f collectionFunc) collectionFunc {
	return func(c *members, args [][]byte) (_ Reply, err error) {
		items := make([]Reply, len(args))
		for i := 0; i < len(args) && err == nil; i++ {
			items[i], err = f(c, args[i:i+1])
		}
		return Array(items...), err
	}
}

func allNames(kind Kind) collectionFunc {
	return func(c *members, _ [][]byte) (Reply, error) { return c.names(kind, c.list), nil }
}

func removeNames(c *members, args [][]byte) (Reply, error) {
	removed := make([]int, len(args))
	for i, name := range args {
		removed[i] = c.position(name)
	}
	for _, i := range removed {
		if i >= 0 {
			c.list[i] = ref{}
		}
	}
	return c.resize(slices.DeleteFunc(c.list, func(r ref) bool { return r == ref{} })), nil
}

// scanMembers implements HSCAN, SSCAN and ZSCAN. Each call has to read the whole value, so it
// returns all matches and the cursor 0, as Redis does for a small collection.
func scanMembers(c *members, args [][]byte) (Reply, error) {
	const maxMatchSteps = 1 << 28
	if _, err := strconv.ParseUint(string(args[0]), 10, 64); err != nil {
		return Null, Error("ERR invalid cursor")
	}
	o, err := ParseScanOptions(args[1:], false)
	if err != nil && len(c.list) > 0 { // Redis ignores the options for an absent key
		return Null, err
	}
	steps := int64(0)
	for _, r := range c.list {
		steps += int64(len(c.table.Name(r))) * int64(len(o.Pattern))
	}
	if steps > maxMatchSteps {
		return Null, Error("ERR the pattern is too long for this collection; use at most 256 bytes")
	}
	matches := slices.DeleteFunc(c.list, func(r ref) bool { return !MatchGlob(o.Pattern, c.table.Name(r)) })
	if c.typ == distrib.TypeSet {
		return Array(Text("0"), c.names(KindArray, matches)), nil
	}
	page := c.pairs(KindArray, matches)
	for i := range page.Items {
		page.Items[i].Kind = KindBulk // scores too
	}
	return Array(Text("0"), page), nil
}

// maxRepeatedSamples limits the reply to a negative count, which may repeat members.
const maxRepeatedSamples = 100_000

// sample returns HRANDFIELD, SRANDMEMBER or ZRANDMEMBER. option is the keyword that adds the values
// or scores to the reply, or empty if the command has none.
func sample(option string) collectionFunc {
	return func(c *members, args [][]byte) (Reply, error) {
		if len(args) == 0 {
			return c.firstName(c.shuffleHead(1)), nil
		}
		withPairs := len(args) == 2 && option != "" && Name(args[1]) == option
		count, err := ParseInt(args[0])
		var chosen []ref
		switch {
		case err != nil:
			return Null, err
		case len(args) > 1 && !withPairs:
			return Null, ErrSyntax
		case count == math.MinInt64:
			return Null, errNegatedMinimum
		case withPairs && max(count, -count) > math.MaxInt64/2:
			return Null, Error("ERR value is out of range")
		case len(c.list) == 0:
		case count >= 0:
			chosen = c.shuffleHead(count)
		case count < -maxRepeatedSamples:
			return Null, Errorf("ERR the count is %d, but the limit is -%d", count, maxRepeatedSamples)
		default:
			chosen = make([]ref, -count)
			for i := range chosen {
				chosen[i] = c.list[c.randomIndex(len(c.list))]
			}
		}
		if withPairs {
			return c.pairs(KindPairs, chosen), nil
		}
		return c.names(KindArray, chosen), nil
	}
}

func (c *members) randomIndex(n int) int {
	if c.random == nil {
		return rand.N(n)
	}
	return c.random.IntN(n)
}

// shuffleHead moves up to count random members to the head, and returns them.
func (c *members) shuffleHead(count int64) []ref {
	chosen := c.list[:min(count, int64(len(c.list)))]
	for i := range chosen {
		j := i + c.randomIndex(len(c.list)-i)
		c.list[i], c.list[j] = c.list[j], c.list[i]
	}
	return chosen
}
