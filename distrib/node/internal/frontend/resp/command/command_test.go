package command

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/collection"
)

const testNow = 1_000_000_000

// run applies a command to e, and returns the reply in RESP2 with spaces for its line breaks.
func run(e *Entry, line string) string {
	c, err := Parse(bytes.Fields([]byte(line)))
	reply := ErrorReply(err)
	if err == nil {
		reply = c.Apply(e)
	}
	return strings.Join(strings.Fields(string(reply.Append(nil, 2))), " ")
}

// TestCommands runs sequences of commands on one key. Each command is followed by the start of its
// reply. Package resptest compares many more with Valkey.
func TestCommands(t *testing.T) {
	for name, steps := range map[string][]string{
		"set": {
			"set k a xx", "$-1", "set k a nx", "+OK", "set k b nx get", "$1 a", "set k b ifeq c", "$-1", "set k b ifeq a", "+OK",
			"set k c nx xx", "-ERR syntax", "set k c ex 1 px 1", "-ERR syntax", "set k c ex 0", "-ERR invalid expire", "get k", "$1 b",
		},
		"expiry": {
			"ttl k", ":-2", "set k 1 px 1500", "+OK", "ttl k", ":2", "incr k", ":2", "set k 3 keepttl", "+OK", "pttl k", ":1500",
			"expire k 1 gt", ":0", "expire k 1 lt", ":1", "expiretime k", ":1000001", "persist k", ":1", "ttl k", ":-1",
			"expire k 9223372036854775807", "-ERR invalid expire", "pexpireat k 0", ":1", "exists k", ":0",
		},
		"counters": {
			"decrby k 5", ":-5", "incrby k -9223372036854775807", "-ERR increment or decrement would overflow", "incrby k 05", "-ERR value is not",
			"set k 0.1", "+OK", "incr k", "-ERR value is not", "incrbyfloat k 0.2", "$3 0.3", "incrbyfloat k 1e-999999999", "$3 0.3",
			"incrbyfloat k inf", "-ERR increment would produce",
		},
		"ranges": {
			"append k hello", ":5", "getrange k 1 -2", "$3 ell", "setrange k 1 a", ":5", "setbit k 2 0", ":1", "get k", "$5 Hallo",
			"setrange k 10485760 a", "-ERR string exceeds", "setbit k 83886080 1", "-ERR string exceeds",
		},
		"several keys": {"mset k a k b", "+OK", "exists k k", ":2", "del k k", ":1", "mset k a k", "-ERR wrong number", "msetnx k a k b", ":1"},
		"hashes": {
			"hset k a 1 b 2", ":2", "expire k 5", ":1", "hincrby k a 2", ":3", "ttl k", ":5", "get k", "-WRONGTYPE", "hdel k a b", ":2", "type k", "+none",
		},
		"lists": {
			"lpush k a b a", ":3", "lrem k -1 a", ":1", "lrange k 0 -1", "*2 $1 a $1 b", "sadd k a", "-WRONGTYPE", "set k v", "+OK", "type k", "+string",
		},
		"sorted sets": {"zadd k 2 a 1.5 b", ":2", "zrange k (1 2 byscore limit 0 1 withscores", "*2 $1 b $3 1.5", "zadd k gt ch 1 a", ":0", "zrank k a", ":1"},
		"unsupported": {"xadd k f v", "-ERR unknown command 'xadd': streams", "get " + strings.Repeat("k", 1025), "-ERR key of 1025 bytes"},
	} {
		e := &Entry{Now: testNow}
		for i := 0; i < len(steps); i += 2 {
			got := run(e, steps[i])
			require.True(t, strings.HasPrefix(got, steps[i+1]), "%s: %s: got %q, want %q", name, steps[i], got, steps[i+1])
		}
	}
}

// The Size of a reply would otherwise be far below the memory that it holds.
func TestRangeDoesNotRetainValue(t *testing.T) {
	r := getRange(&Entry{Exists: true, Value: make([]byte, 1<<20)}, [][]byte{[]byte("0"), []byte("0")})
	require.Less(t, cap(r.Bytes), 100)
}

func TestAppendReply(t *testing.T) {
	r := Array(Null, Reply{Kind: KindNullArray}, Map(Text("k"), Int(-1)), Error("ERR a\r\n+OK").Reply())
	require.Equal(t, "*4\r\n$-1\r\n*-1\r\n*2\r\n$1\r\nk\r\n:-1\r\n-ERR a  +OK\r\n", string(r.Append(nil, 2)))
	require.Equal(t, "*4\r\n_\r\n_\r\n%1\r\n$1\r\nk\r\n:-1\r\n-ERR a  +OK\r\n", string(r.Append(nil, 3)))
}

// FuzzApply checks the promises that the server relies on to choose an operation.
func FuzzApply(f *testing.F) {
	for _, name := range Names() {
		for _, args := range []string{" k", " k 1", " k 2 1", " k v ex 5 nx"} {
			f.Add([]byte(name+args), []byte("12"))
		}
	}
	for typ, line := range map[distrib.Type]string{
		distrib.TypeHash: "hset k 1 v", distrib.TypeSet: "sadd k 1", distrib.TypeSortedSet: "zrange k (0 inf byscore limit 0 2 withscores",
	} {
		f.Add([]byte(line), numberedCollection(f, typ, 3).Value)
	}
	f.Fuzz(func(t *testing.T, line, value []byte) {
		args := bytes.Fields(line)
		if len(args) == 0 {
			return
		}
		c, err := Parse(args)
		if err != nil {
			return
		}
		checkApply(t, c, Entry{Exists: true, Value: value})
		for typ := distrib.TypeHash; typ.Known(); typ++ {
			e := Entry{Exists: true, Type: typ, Value: value}
			if collection.Validate(typ, value) != nil {
				c.Apply(&e) // must not panic
				e = numberedCollection(t, typ, 1+len(value)%50)
			}
			checkApply(t, c, e)
			checkWhole(t, Name(args[0]), c, e)
		}
	})
}

// checkWhole compares a command that ignores the members of e with the same command on all of them.
func checkWhole(t *testing.T, name string, c Call, e Entry) {
	command, ok := collectionCommands[e.Type][name]
	if !ok || !ignoresMembers(name) {
		return
	}
	decoded := e
	want, err := command.run.apply(e.Type, false, &decoded, c.args[1:])
	if err != nil {
		want = ErrorReply(err)
	}
	got := c.Apply(&e)
	require.Equal(t, want.Append(nil, 3), got.Append(nil, 3), name)
	require.Equal(t, decoded, e, name)
}

func checkApply(t *testing.T, c Call, before Entry) {
	before.Expires = testNow + 5000
	before.Now = testNow
	value := bytes.Clone(before.Value)
	e, blind := before, Entry{Now: testNow}
	reply := c.Apply(&e)
	require.True(t, bytes.Equal(value, before.Value), "the old value was modified in place")
	require.LessOrEqual(t, len(e.Value), distrib.MaxValueBytes)
	require.LessOrEqual(t, len(reply.Append(nil, 2)), reply.Size())
	if !e.Written {
		require.Equal(t, before, e)
	}
	require.False(t, e.Written && (reply.IsError() || c.Access() == Read))
	if c.Access() == Overwrite {
		require.Equal(t, reply, c.Apply(&blind))
		require.True(t, reply.IsError() || (blind.Exists == e.Exists && blind.Expires == e.Expires && bytes.Equal(blind.Value, e.Value)))
	}
	if e.Type != distrib.TypeString {
		require.NoError(t, collection.Validate(e.Type, e.Value))
	}
}

func TestGlob(t *testing.T) {
	for _, c := range []struct {
		pattern, text string
		want          bool
	}{
		{"*", "a/b", true}, {"a*c", "abcbc", true}, {"a*c", "abcb", false}, {"h?llo", "h\xffllo", true}, {"?", "", false},
		{"[a-c]x", "bx", true}, {"[^a-c]x", "bx", false}, {`[\]]`, "]", true}, {`\*`, "a", false}, {`\*`, "*", true}, {"[ab", "b", true},
		{strings.Repeat("a*", 500) + "b", strings.Repeat("a", 1000), false},
	} {
		require.Equal(t, c.want, MatchGlob([]byte(c.pattern), []byte(c.text)), "%.20s against %.20s", c.pattern, c.text)
	}
}
