package resptest

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// addSeveral adds a command, a script or a transaction on the keys of several_keys.grammar.
func (p *pipeline) addSeveral(rng *rand.Rand, g grammar, inMulti bool) {
	words := func(symbol string) []string { return strings.Fields(g.expand(rng, symbol, 10)) }
	add := func(args ...string) { p.add(args[0], args...) }
	switch choice := rng.IntN(12); {
	case choice < 2: // the arguments are commands, each of which ends with a semicolon
		const script = "local replies, first = {}, 1 for i, arg in ipairs(ARGV) do if arg == ';' then " +
			"replies[#replies + 1] = redis.%s(unpack(ARGV, first, i - 1)) first = i + 1 end end return replies"
		declared := words([]string{"@keys", "@key", ""}[rng.IntN(3)])
		// The comment makes the node learn again which keys the script uses.
		source := fmt.Sprintf(script+" -- %d", []string{"call", "pcall"}[choice], rng.Uint64())
		add(slices.Concat([]string{"eval", source, fmt.Sprint(len(declared))}, declared, words("@command ; @command ; @command ;"))...)
	case choice < 4 && !inMulti:
		if choice == 2 {
			add(words("watch @keys")...)
			add(words("@command")...)
		}
		add("multi")
		for range rng.IntN(5) {
			p.addSeveral(rng, g, true)
		}
		add("exec")
	default:
		add(words("@command")...)
	}
}

// TestSeveralKeysAgainstValkey sends the same random pipelines to a node and to Valkey.
func TestSeveralKeysAgainstValkey(t *testing.T) {
	valkey, cambium := startValkey(t), startNode(t, node.Config{}).RESPAddr()
	g := readGrammar(t, "testdata/several_keys.grammar")
	rng := rand.New(rand.NewPCG(*scriptSeed, 0))
	for _, protocol := range []string{"2", "3"} {
		reference, tested := dialRaw(t, valkey, protocol), dialRaw(t, cambium, protocol)
		for count := 0; count < max(*comparedReplies, testenv.Size(1000, 5000, 30_000)); {
			var p pipeline
			for range 1 + rng.IntN(20) {
				p.addSeveral(rng, g, false)
			}
			for _, key := range []string{"a", "b", "c", "d"} {
				for _, query := range []string{"type K", "pexpiretime K", "get K", "lrange K 0 -1", "smembers K", "hgetall K"} {
					args := strings.Fields(strings.Replace(query, "K", key, 1))
					p.add(args[0], args...)
				}
			}
			want := p.run(reference)
			for i, got := range p.run(tested) {
				require.Equal(t, want[i], got, "seed %d: %q after %q", *scriptSeed, p.commands[i], p.commands[:i])
			}
			count += len(want)
		}
	}
}

// numbered returns a command whose arguments are the words of pattern, once for each number.
func numbered(name string, count int, pattern string) (line string) {
	for i := range count {
		line += " " + strings.ReplaceAll(pattern, "#", fmt.Sprint(i))
	}
	return name + line
}

// sumOfMetric adds the values of the series that match a pattern. At least one must match.
func sumOfMetric(t *testing.T, n *node.Node, pattern string) (sum int) {
	t.Helper()
	r, err := http.Get("http://" + n.MetricsAddr() + "/metrics")
	require.NoError(t, err)
	defer r.Body.Close()
	page, err := io.ReadAll(r.Body)
	require.NoError(t, err)
	series := regexp.MustCompile(`(?m)^`+pattern+` (\d+)$`).FindAllSubmatch(page, -1)
	require.NotEmpty(t, series, pattern)
	for _, match := range series {
		value, err := strconv.Atoi(string(match[1]))
		require.NoError(t, err)
		sum += value
	}
	return sum
}

func TestLimitsOfSeveralKeys(t *testing.T) {
	n := startNode(t, node.Config{Metrics: "127.0.0.1:0"})
	s := connect(t, redis.Options{Addr: n.RESPAddr()})
	expectFallbacks := func(count int) {
		t.Helper()
		require.Equal(t, count, sumOfMetric(t, n, "cambium_redis_non_atomic_commands_total"))
	}
	const most = distrib.MaxTxnKeys
	s.expect(numbered("mset", most, "k# 1 k# 2"), "OK", numbered("exists", most, "k# k#"), "512", numbered("del", most, "k#"), "256")
	s.expect("cambium.consistency eventual", "OK", numbered("mset", most+1, "k# 1"), "OK", "cambium.consistency linearizable", "OK")
	expectFallbacks(0)
	s.expect(numbered("mset", most+1, "k# 1"), "OK", numbered("touch", most+1, "k#"), "257", numbered("unlink", most+1, "k#"), "257")
	expectFallbacks(3)
	const tooMany = "CROSSSLOT .*256 keys"
	s.expect(
		numbered("msetnx", most+1, "k# 1"), tooMany, numbered("eval return 257", most+1, "k#"), tooMany,
		numbered("eval return(redis.call('mset',unpack(ARGV))) 0", most+1, "k# 1"), tooMany,
		numbered("watch", most+1, "k#"), tooMany, "multi", "OK", "exec", "EXECABORT WATCH .*256 keys",
		numbered("watch", 65, strings.Repeat("k", 1020)+"#"), "ERR the watched keys", "unwatch", "OK",
		"watch w", "OK", "multi", "OK", numbered("mset", most-1, "k# 1"), "QUEUED", "get j", tooMany, "get k0", tooMany, "exec", "EXECABORT .*256 keys",
		"dbsize", "0",
	)

	const tooLarge = "OOM .*16 MiB"
	large := make([]byte, 9<<20)
	require.Regexp(t, tooLarge, s.do("msetnx", "a", large, "b", large))
	s.expect("multi", "OK", "setrange a 9000000 x", "QUEUED", "setrange b 9000000 x", "QUEUED", "exec", tooLarge, "dbsize", "0")
	s.expect("multi", "OK")
	for _, args := range [][]any{{"set", "a", large}, {"del", "a"}, {"set", "b", large}, {"set", "b", large}} {
		require.Equal(t, "QUEUED", s.do(args...))
	}
	s.expect("discard", "OK", "multi", "OK")
	require.Equal(t, "QUEUED", s.do("set", "a", large))
	require.Regexp(t, tooLarge, s.do("set", "b", large))
	s.expect("set c 1", tooLarge, "exec", "EXECABORT .*16 MiB", "multi", "OK", "eval return 1 "+strings.Repeat("k", 1025), "ERR .*key", "discard", "OK")
	require.Equal(t, "OK", s.do("mset", "a", large, "b", large))
	exists, _ := s.doWithRetries("exists", "a", "b") // reads 16 MiB before it runs key by key
	require.Equal(t, "2", exists)
	s.expect("rename a b", tooLarge, "rename a c", "OK", "strlen c", fmt.Sprint(len(large)), "del b c", "2")
	expectFallbacks(6)
}

func testUndeclaredKeys(t *testing.T, n *node.Node, s session) {
	const increment = "for i = 1, ARGV[1] + 0 do pcall(redis.pcall, 'incr', 'k' .. i) end return redis.call('get', 'k1')"
	require.Equal(t, "1", s.do("eval", increment, 0, 8))
	require.Equal(t, "2", s.do("eval", increment, 1, "k1", 9))
	require.Regexp(t, "^CROSSSLOT more than 8", s.do("eval", increment, 0, 9))
	s.expect("multi", "OK", "incr k1", "QUEUED")
	s.do("eval", increment, 0, 10)
	s.expect("exec", "CROSSSLOT more than 8", "mget k1 k8 k9", `\[2 2 1\]`, "eval_ro return(redis.call('get','k9')) 1 k1", "1")
	require.Contains(t, s.do("eval", "redis.call('set', KEYS[1], 1) redis.call('set', 'b', 2) error('late')", 1, "a"), "late")
	s.expect("mget a b", `\[1 2\]`, "select 1", "OK", "set a 1", "OK", "copy a b db 0", "ERR COPY to another",
		"eval return(redis.call('copy','a','b','db',1)) 0", "1")

	// A script that has used only declared keys does not hold up its pipeline. The first script
	// delays it, so that the SET starts before the undeclared key is known.
	const slow, get = "for i = 1, ARGV[1] + 0 do end", "return redis.call('get', ARGV[1])"
	c := dialRaw(t, n.RESPAddr(), "2")
	run := func(commands ...[]string) (replies []string) {
		c.send(commands)
		for range commands {
			replies = append(replies, c.read().text)
		}
		return replies
	}
	run([]string{"eval", slow, "1", "a", "1"}, []string{"eval", get, "1", "a", "a"})
	commands := [][]string{{"set", "b", "old"}, {"eval", slow, "1", "a", "300000"}, {"eval", get, "1", "a", "b"}, {"set", "b", "new"}}
	require.Contains(t, []string{"TRYAGAIN", "=old"}, run(commands...)[2])
	require.Equal(t, "=old", run(commands...)[2])
}

func testWatchOfSeveralKeys(t *testing.T, n *node.Node, s session) {
	other := connect(t, redis.Options{Addr: n.RESPAddr()})
	for _, level := range []string{"linearizable", "eventual"} {
		s.expect("cambium.consistency "+level, "OK", "mset a 1 b 1", "OK")
		other.expect("cambium.consistency "+level, "OK")
		for _, change := range []string{"set a 1", "mset b 1 x 1", "rename x absent"} {
			s.expect("del absent c", "", "watch a b", "OK", "watch absent a", "OK")
			other.expect(change, "OK")
			s.expect("multi", "OK", "set c 1", "QUEUED", "exec", "redis: nil", "exists c", "0")
		}
		// A transaction that holds a key without writing it is not a change.
		s.expect("watch a b none", "OK")
		other.expect("msetnx a 2 b 2 none 2", "0")
		s.expect("multi", "OK", "incr c", "QUEUED", "exec", `\[1\]`)
	}
}

// testConcurrentKeys checks that readers never see a part of a write, and that WATCH loses no
// update.
func testConcurrentKeys(t *testing.T, n *node.Node, s session) {
	s.expect("mset x 0 y 0 z 0 here 1 from 100 to 0", "OK")
	transfer := func(c session, _ int) {
		for err := error(redis.TxFailedErr); errors.Is(err, redis.TxFailedErr); {
			c.do("watch", "from", "to")
			from, _ := c.conn.Get(t.Context(), "from").Int()
			to, _ := c.conn.Get(t.Context(), "to").Int()
			_, err = c.conn.TxPipelined(t.Context(), func(p redis.Pipeliner) error { return p.MSet(t.Context(), "from", from-1, "to", to+1).Err() })
		}
	}
	var all sync.WaitGroup
	for _, step := range slices.Repeat([]func(session, int){
		transfer,
		func(c session, i int) { assert.Equal(t, "OK", c.do("mset", "x", i, "y", i, "z", i)) },
		func(c session, _ int) {
			assert.Len(t, slices.Compact(c.conn.MGet(t.Context(), "x", "y", "z").Val()), 1)
		},
		func(c session, i int) {
			keys := []any{"here", "there"}
			assert.Contains(t, []string{"OK", "ERR no such key"}, c.do("rename", keys[i%2], keys[1-i%2]))
		},
		func(c session, _ int) { assert.Equal(t, "1", c.do("exists", "here", "there")) },
	}, 2) {
		c := connect(t, redis.Options{Addr: n.RESPAddr()})
		all.Go(func() {
			for i := range 50 {
				step(c, i)
			}
		})
	}
	all.Wait()
	s.expect("mget from to", `\[0 100\]`)
}

// TestKeysFromData runs scripts whose undeclared keys change with every run. They must take turns,
// instead of invalidating each other's keys.
func TestKeysFromData(t *testing.T) {
	n := startNode(t, node.Config{Metrics: "127.0.0.1:0"})
	s := connect(t, redis.Options{Addr: n.RESPAddr()})
	const clients, rounds = 32, 4
	const addJob = "local id = redis.call('incr', KEYS[1]) redis.call('hset', 'job:' .. id, 'a', 1) redis.call('set', 'log:' .. id, 1) return id"
	var all sync.WaitGroup
	var timeouts atomic.Int64
	for range clients {
		c := connect(t, redis.Options{Addr: n.RESPAddr()})
		all.Go(func() {
			for range rounds {
				reply, count := c.doWithRetries("eval", addJob, 1, "id")
				assert.Regexp(t, `^\d+$`, reply)
				timeouts.Add(int64(count))
			}
		})
	}
	all.Wait()
	s.expect("get id", fmt.Sprint(clients*rounds), "dbsize", fmt.Sprint(1+2*clients*rounds))
	// A script needs three or four transactions in its turn. Without turns it needs about 30.
	transactions := sumOfMetric(t, n, `cambium_operation_duration_seconds_count\{.*"txn".*`)
	require.Less(t, transactions, 6*(clients*rounds+int(timeouts.Load())))
	// The loop takes longer than the millisecond by which the time advances.
	require.Regexp(t, "^TRYAGAIN", s.do("eval", "for i = 1, 2e5 do end local t = redis.call('time') redis.call('set', t[1] .. t[2], 1)", 0))
}

// testSimultaneousExpiry delays a script at its second key until both keys have expired.
func testSimultaneousExpiry(t *testing.T, n *node.Node, s session) {
	conn, err := grpc.NewClient(n.Addr(), grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()
	at := time.Now().Add(700 * time.Millisecond).UnixMilli()
	s.expect(fmt.Sprint("set a 1 pxat ", at), "OK", fmt.Sprint("set b 1 pxat ", at), "OK")
	oldest := &api.TxnRequest{Items: []*api.TxnItem{{Key: []byte("b")}}, KeepKeys: true, Turn: 1}
	_, err = api.NewKVClient(conn).Txn(t.Context(), oldest)
	require.NoError(t, err)
	var reader sync.WaitGroup
	defer reader.Wait()
	other := connect(t, redis.Options{Addr: n.RESPAddr()})
	reader.Go(func() { // it goes before the script, and finds b expired
		time.Sleep(time.Until(time.UnixMilli(at + 400)))
		other.do("get", "b")
	})
	require.NotEqual(t, "1", s.do("eval", "return redis.call('exists', KEYS[1], KEYS[2])", 2, "a", "b"))
}
