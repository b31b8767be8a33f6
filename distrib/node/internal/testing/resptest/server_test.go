package resptest

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node"
)

const workerArgument = "script-worker"

func TestMain(m *testing.M) {
	if slices.Equal(os.Args[1:], []string{workerArgument}) {
		if err := node.ServeScripts(); err != nil {
			os.Exit(1)
		}
		return
	}
	m.Run()
}

// startNode starts a cluster of one node.
func startNode(t *testing.T, cfg node.Config) *node.Node {
	self, err := os.Executable()
	require.NoError(t, err)
	cfg.Name, cfg.Dir, cfg.BootstrapExpect, cfg.Memory = "n1", t.TempDir(), 1, 64<<20
	cfg.Listen, cfg.RESP, cfg.ScriptWorker = "127.0.0.1:0", "127.0.0.1:0", []string{self, workerArgument}
	n, err := node.Start(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, n.Close(context.Background())) })
	return n
}

// session is one connection.
type session struct {
	t    *testing.T
	conn *redis.Conn
}

func connect(t *testing.T, o redis.Options) session {
	o.MaxRetries, o.ReadTimeout, o.WriteTimeout = -1, -1, -1
	c := redis.NewClient(&o)
	t.Cleanup(func() { _ = c.Close() })
	return session{t, c.Conn()}
}

// do returns the reply or the error of a command as text.
func (s session) do(args ...any) string {
	reply, err := s.conn.Do(s.t.Context(), args...).Result()
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(reply)
}

// doWithRetries is like do, but repeats a command that a busy machine has kept from being applied
// in time. It also returns the number of those timeouts.
func (s session) doWithRetries(args ...any) (reply string, timeouts int) {
	const commandTime = 2 * time.Second // after which the node starts no write for a command
	const maxTimeouts = 20
	for ; ; timeouts++ {
		began := time.Now()
		reply = s.do(args...)
		if !strings.HasPrefix(reply, "TRYAGAIN") || time.Since(began) < commandTime || timeouts == maxTimeouts {
			return reply, timeouts
		}
	}
}

// expect takes pairs of a command and a pattern for the start of its reply.
func (s session) expect(steps ...string) {
	s.t.Helper()
	for step := range slices.Chunk(steps, 2) {
		var args []any
		for word := range strings.FieldsSeq(step[0]) {
			args = append(args, word)
		}
		require.Regexp(s.t, "^"+step[1], s.do(args...), step[0])
	}
}

func TestServer(t *testing.T) {
	n := startNode(t, node.Config{RESPAllowFlush: true})
	for name, test := range map[string]func(*testing.T, *node.Node, session){
		"commands": testCommands, "transactions": testTransactions, "scripts": testScripts, "script limits": testScriptLimits,
		"scan": testScan, "concurrent updates": testConcurrentUpdates, "pipeline": testPipeline, "bad requests": testBadRequests,
		"other clients": testOtherClients, "refused selection": testRefusedSelection, "databases": testDatabases, "large values": testLargeValues,
		"collections": testCollections, "undeclared keys": testUndeclaredKeys, "watch of several keys": testWatchOfSeveralKeys,
		"concurrent keys": testConcurrentKeys, "simultaneous expiry": testSimultaneousExpiry,
	} {
		t.Run(name, func(t *testing.T) {
			s := connect(t, redis.Options{Addr: n.RESPAddr()})
			s.expect("flushall", "OK", "dbsize", "0")
			test(t, n, s)
		})
	}
}

func testCommands(_ *testing.T, _ *node.Node, s session) {
	for _, level := range []string{"eventual", "linearizable"} {
		s.expect(
			"cambium.consistency "+level, "OK", "mset a 1 b 2 a 3", "OK", "mget a x b", `\[3 <nil> 2\]`, "del a b x a", "2",
			"set t 1 pxat 99999999999999", "OK", "incr t", "2", "pexpiretime t", "99999999999999", "set t 1 pxat 1", "OK", "get t", "redis: nil",
		)
	}
	s.expect(
		"select 0", "OK", "select 16", "ERR DB index", "auth x", "ERR AUTH called without", "hello 4", "NOPROTO", "client setname app", "OK",
		"client getname", "app", "client kill x", "ERR unknown subcommand", "config get append*", `map\[appendfsync:always appendonly:yes\]`,
		"command info get nosuch", `\[\[get 2 \[readonly\] 1 1 1\] <nil>\]`, "info server", "# Server\r\nredis_version:",
		"cambium.namespace nosuch", "ERR [^:]*nosuch", "subscribe c", "ERR subscriptions are out of scope", "publish c m", "0",
		"command info rename msetnx", `\[\[rename 3 \[write\] 1 2 1\] \[msetnx -3 \[write\] 1 -1 2\]\]`,
	)
}

func testTransactions(t *testing.T, n *node.Node, s session) {
	other := connect(t, redis.Options{Addr: n.RESPAddr(), Protocol: 2})
	s.expect(
		"multi", "OK", "set k a", "QUEUED", "incr k", "QUEUED", "append k b", "QUEUED", "exec", `\[OK ERR value is not .* 2\]`,
		"multi", "OK", "set k c", "QUEUED", "nosuch", "ERR unknown", "exec", "EXECABORT",
		"multi", "OK", "del k", "QUEUED", "discard", "OK", "mget k j", `\[ab <nil>\]`, "multi", "OK", "exec", `\[\]`,
		"multi", "OK", "unwatch", "QUEUED", "evalsha 00 1 k", "QUEUED", "exec", `\[OK NOSCRIPT`,
		"watch k", "OK", "multi", "OK", "set k e", "QUEUED", "exec", `\[OK\]`,
	)
	// A client that ignores the error of WATCH must not write without protection.
	invalid := "watch k " + strings.Repeat("j", 1025)
	s.expect(
		invalid, "ERR", "watch k", "ERR an earlier WATCH", "multi", "OK", "set k x", "QUEUED", "exec", "EXECABORT WATCH",
		invalid, "ERR", "unwatch", "OK", "multi", "OK", "get k", "QUEUED", "exec", `\[e\]`,
	)
	// A key that has changed back counts as changed.
	for _, change := range [][]string{{"set k f", "OK", "set k e", "OK"}, {"del k", "1"}, {"set k f", "OK", "del k", "1"}} {
		s.expect("watch k", "OK")
		other.expect(change...)
		s.expect("multi", "OK", "set k g", "QUEUED", "exec", "redis: nil")
	}
	// A plain put need not change the key's version.
	other.expect("cambium.consistency eventual", "OK", "set k e", "OK")
	for _, change := range [][]string{{"set k e", "OK"}, {"del k", "1", "set k e", "OK"}, {"del k", "1"}, {"set k f", "OK", "del k", "1"}} {
		s.expect("watch k", "OK")
		other.expect(change...)
		s.expect("multi", "OK", "set k g", "QUEUED", "exec", "redis: nil")
	}
	other.expect("set k e", "OK")
	s.expect("watch k", "OK", "get k", "e", "multi", "OK", "del k", "QUEUED", "exec", `\[1\]`)
	s.expect("multi", "OK")
	for range 3 {
		require.Equal(t, "QUEUED", s.do("set", "k", make([]byte, 10<<20)))
	}
	require.Contains(t, s.do("set", "k", make([]byte, 10<<20)), "exceeds the limit of 32 MiB")
	s.expect("exec", "EXECABORT", "exists k", "0")
}

func testScripts(t *testing.T, _ *node.Node, s session) {
	const increment = "return {redis.call('incrby', KEYS[1], ARGV[1] * 2), redis.call('get', KEYS[1]), 1.9, false, {ok = 'x'}}"
	require.Equal(t, "[4 4 1 <nil> x]", s.do("eval", increment, 1, "k", 2))
	sha := s.do("script", "load", increment)
	s.expect(
		"evalsha "+sha+" 1 k 1", `\[6 `, "evalsha_ro "+sha+" 1 k 1", "NOPERM",
		"multi", "OK", "incr k", "QUEUED", "evalsha "+sha+" 1 k 1", "QUEUED", "exec", `\[7 \[9 `,
		"script flush", "OK", "evalsha "+sha+" 1 k 1", "NOSCRIPT", "script load )", "ERR Error compiling",
	)
	for script, want := range map[string]string{
		"return redis.call('keys', '*')":              "not supported in scripts",
		"return redis.pcall('incrby', KEYS[1], 'x')":  "^ERR value is not an integer",
		"leak = 1; string.len = nil; return leak":     "readonly table",
		"return string.len('ab') + leak":              "'leak' does not exist",
		"local t = {}; t[1] = t; return t":            "levels of nesting",
		"local function f() return 1 + f() end; f()":  "overflow",
		"return redis.error_reply('MINE a\\r\\n+OK')": `^MINE a  \+OK`,
	} {
		require.Regexp(t, want, s.do("eval", script, 1, "k"), script)
	}
	for name := range strings.FieldsSeq("io os package debug require module dofile loadfile load loadstring getfenv print channel coroutine") {
		require.Contains(t, s.do("eval", "return "+name, 0), "does not exist", name)
	}
	s.expect("get k", "9")
	require.NotContains(t, s.do("info", "memory"), "maxmemory_policy", "Symfony would rely on scripts with many undeclared keys")
}

func testScriptLimits(t *testing.T, _ *node.Node, s session) {
	// On a slow machine, a script may reach the time limit before the memory limit.
	for script, want := range map[string]string{
		"while true do pcall(function() while true do end end) end":       "time limit",
		"string.find(string.rep('a', 100), string.rep('a*', 30) .. 'b')":  "time limit",
		"local s = 'x'; while true do s = s .. s end":                     "(memory|time) limit",
		"local t = {}; for i = 1, 1e9 do t[i] = string.rep('x', 1e6) end": "(memory|time) limit",
		"return string.rep('x', 2e9)":                                     "memory",
	} {
		require.Regexp(t, want+".*nothing was written", s.do("eval", "redis.call('set', KEYS[1], 1); "+script, 1, "k"), script)
		require.Equal(t, "0", s.do("eval", "return redis.call('exists', KEYS[1])", 1, "k"))
	}
}

func testScan(t *testing.T, _ *node.Node, s session) {
	var want []string
	for i := range 50 {
		want = append(want, fmt.Sprint("user:", i))
		s.expect(fmt.Sprintf("mset user:%d 1 other:%[1]d 1 gone 1", i), "OK")
	}
	s.expect("del gone", "1", "dbsize", "100", "keys user:4[8-9]", `\[user:4. user:4.\]`, "randomkey", "(user|other):", "scan x", "ERR invalid cursor")
	for _, count := range []int64{1, 7, 1000} {
		var got []string
		for cursor, first := uint64(0), true; first || cursor != 0; first = false {
			page, next, err := s.conn.Scan(t.Context(), cursor, "user:*", count).Result()
			require.NoError(t, err)
			require.Less(t, next, uint64(1)<<53)
			got, cursor = append(got, page...), next
		}
		require.ElementsMatch(t, want, got)
	}
}

// testConcurrentUpdates checks that updates which share a batch each see the previous one.
func testConcurrentUpdates(t *testing.T, n *node.Node, s session) {
	const clients, each = 20, 25
	counts := make([]int64, clients*each)
	var all sync.WaitGroup
	for i := range clients {
		c := connect(t, redis.Options{Addr: n.RESPAddr()})
		all.Go(func() {
			for j := 0; j < each; {
				if i%4 > 0 {
					counts[i*each+j] = c.conn.Incr(t.Context(), "k").Val()
					j++
					continue
				}
				c.do("watch", "k")
				old, _ := c.conn.Get(t.Context(), "k").Int64()
				_, err := c.conn.TxPipelined(t.Context(), func(p redis.Pipeliner) error { return p.Set(t.Context(), "k", old+1, 0).Err() })
				if !errors.Is(err, redis.TxFailedErr) {
					assert.NoError(t, err)
					counts[i*each+j] = old + 1
					j++
				}
			}
		})
	}
	all.Wait()
	slices.Sort(counts)
	for i, count := range counts {
		require.EqualValues(t, i+1, count)
	}
	s.expect("get k", "500")
}

// testPipeline sends more than the sockets can buffer in either direction, before it reads.
func testPipeline(t *testing.T, _ *node.Node, s session) {
	text := strings.Repeat("x", 100<<10)
	replies, err := s.conn.Pipelined(t.Context(), func(p redis.Pipeliner) error {
		for range 150 {
			p.Incr(t.Context(), "k")
			p.Echo(t.Context(), text)
		}
		return nil
	})
	require.NoError(t, err)
	for i := range 150 {
		require.EqualValues(t, i+1, replies[2*i].(*redis.IntCmd).Val())
	}
}

// testLargeValues pipelines commands that are too large to run concurrently.
func testLargeValues(t *testing.T, _ *node.Node, s session) {
	const size = 3 << 20
	for _, level := range []string{"eventual", "linearizable"} {
		s.expect("cambium.consistency "+level, "OK")
		_, err := s.conn.Pipelined(t.Context(), func(p redis.Pipeliner) error {
			for range 3 {
				p.SetRange(t.Context(), "a", size-1, "a")
				p.SetBit(t.Context(), "b", 8*size-1, 1)
				p.Eval(t.Context(), "return redis.call('setbit', KEYS[1], 0, 1)", []string{"b"})
				p.MGet(t.Context(), "a", "b", "c")
				p.Get(t.Context(), "a")
			}
			return nil
		})
		require.NoError(t, err)
		s.expect("strlen a", fmt.Sprint(size), "exists a b c", "2", "del a b c", "2")
	}
}

// exchange sends text on a new connection, and returns all that arrives until the server closes it.
func exchange(t *testing.T, addr, text string) string {
	c, err := net.Dial("tcp", addr)
	require.NoError(t, err)
	defer c.Close()
	_, err = io.WriteString(c, text)
	require.NoError(t, err)
	replies, _ := io.ReadAll(c) // may end with a reset
	return string(replies)
}

func testBadRequests(t *testing.T, n *node.Node, s session) {
	require.Equal(t, "+PONG\r\n-ERR Protocol error: invalid bulk length\r\n", exchange(t, n.RESPAddr(), "PING\r\n*1\r\n$x\r\nPING\r\n"))
	require.Contains(t, exchange(t, n.RESPAddr(), "POST / HTTP/1.1\r\nHost: x\r\n\r\nSET k 1\r\n"), "not HTTP")
	require.Contains(t, s.do("mset", "k", 1, "j", make([]byte, 10<<20+1)), "the limit is 10485760")
	require.Contains(t, s.do("mset", "k", 1, "", 2), "key is empty")
	s.expect("dbsize", "0")
}

// testOtherClients checks that Redis clients share their keys with those of gRPC.
func testOtherClients(t *testing.T, n *node.Node, s session) {
	c, err := client.Open(t.Context(), client.Options{Endpoints: []string{n.Addr()}})
	require.NoError(t, err)
	defer c.Close()
	absent, err := c.Get(t.Context(), []byte("shared"), client.GetOptions{})
	require.NoError(t, err)
	for _, value := range []string{"7", "3"} {
		_, err := c.Put(t.Context(), []byte("shared"), []byte(value), client.PutOptions{Context: absent.Context})
		require.NoError(t, err)
	}
	s.expect("get shared", "3", "incr shared", "4")
	item, err := c.Get(t.Context(), []byte("shared"), client.GetOptions{})
	require.NoError(t, err)
	require.Len(t, item.Siblings, 1)
}

func TestOptionsAndShutdown(t *testing.T) {
	n := startNode(t, node.Config{})
	connect(t, redis.Options{Addr: n.RESPAddr()}).expect(
		"flushdb", "ERR .*--resp-allow-flush", "select 1", "OK", "flushdb", "OK", "flushall", "ERR .*--resp-allow-flush",
	)
	c, err := net.Dial("tcp", n.RESPAddr())
	require.NoError(t, err)
	defer c.Close()
	_, err = io.WriteString(c, strings.Repeat("INCR k\n", 1000))
	require.NoError(t, err)
	replies := bufio.NewScanner(c)
	require.True(t, replies.Scan())
	require.NoError(t, n.Close(t.Context()))
	for i := 2; replies.Scan(); i++ {
		require.Equal(t, fmt.Sprint(":", i), replies.Text(), "a command in flight must be answered")
	}
}

func TestAuthentication(t *testing.T) {
	ca := certs.Options{CADir: t.TempDir()}
	_, err := certs.CreateCA(ca)
	require.NoError(t, err)
	files := func(p certs.Pair, err error) certs.Files {
		require.NoError(t, err)
		return certs.Files{CA: filepath.Join(ca.CADir, "ca.crt"), Cert: p.Cert, Key: p.Key}
	}
	n := startNode(t, node.Config{RESPAllowFlush: true, TLS: files(certs.CreateNode(ca, "n1", []string{"127.0.0.1"}))})
	admin, err := certs.Load(files(certs.CreateClient(ca, "root", certs.Access{Role: certs.Admin})))
	require.NoError(t, err)
	conn, err := grpc.NewClient(n.Addr(), grpc.WithTransportCredentials(admin.Client()))
	require.NoError(t, err)
	defer conn.Close()
	_, err = api.NewClusterClient(conn).CreateNamespace(t.Context(), &api.Namespace{Name: "orders"})
	require.NoError(t, err)

	anonymous := redis.Options{Addr: n.RESPAddr(), TLSConfig: &tls.Config{RootCAs: admin.ClientTLS().RootCAs}}
	withToken := func(name string, access certs.Access) session {
		o := anonymous
		o.Password, _, err = certs.CreateToken(ca, name, access)
		require.NoError(t, err)
		return connect(t, o)
	}
	require.Contains(t, exchange(t, n.RESPAddr(), "*1\r\n$4\r\nPING\r\n"), "requires TLS")
	connect(t, anonymous).expect("get k", "NOAUTH", "eval return 0", "NOAUTH", "info", "NOAUTH", "auth wrong", "WRONGPASS", "get k", "NOAUTH")
	root := connect(t, redis.Options{Addr: n.RESPAddr(), TLSConfig: admin.ClientTLS()})
	root.expect("set k 1", "OK")
	reader := withToken("reader", certs.Access{Role: certs.ReadOnly})
	reader.expect(
		"get k", "1", "incr k", "NOPERM", "flushall", "NOPERM", "eval return(redis.call('get',KEYS[1])) 1 k", "1",
		"eval return(redis.call('del',KEYS[1])) 1 k", "NOPERM", "multi", "OK", "del k", "NOPERM", "exec", "EXECABORT",
		"mget k j", `\[1 <nil>\]`, "rename k j", "NOPERM", "eval return(redis.call('get','k')) 1 j", "1", "eval return(redis.call('del','k')) 1 j", "NOPERM",
	)
	withToken("monitor", certs.Access{Role: certs.Monitor}).expect("ping", "PONG", "get k", "NOPERM", "keys *", "NOPERM", "eval return 0", "NOPERM",
		"mget k j", "NOPERM")
	shop := withToken("shop", certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadWrite}})
	shop.expect("cambium.namespace", "orders", "get k", "redis: nil", "incrby k 5", "5", "flushall", "OK", "incrby k 7", "7")
	require.Contains(t, shop.do("cambium.namespace", ""), "NOPERM")
	shop.expect("flushall", keysDisabled, "cambium.namespace orders", "OK", "get k", "7", "reset", "RESET", "get k", "NOAUTH")
	root.expect(
		"get k", "1", "watch k", "OK", "cambium.namespace orders", "OK",
		"multi", "OK", "del k", "QUEUED", "exec", "EXECABORT .*namespace has changed", "get k", "7",
	)

	withToken("shop", certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadWrite}}).expect(
		"select 1", "NOPERM .*redis-db1", "flushdb", keysDisabled, "select 0", "OK", "get k", "7",
	)
	withToken("site", certs.Access{Namespaces: map[string]certs.Role{"orders": certs.ReadOnly, "redis-db1": certs.ReadWrite}}).expect(
		"get k", "7", "select 1", "OK", "flushall", "OK", "incrby k 3", "3", "select 0", "OK", "get k", "7",
	)
	withToken("cache", certs.Access{Namespaces: map[string]certs.Role{"redis-db1": certs.ReadWrite}}).expect("get k", "NOPERM", "select 1", "OK", "get k", "3")
	root.expect("cambium.namespace", "orders", "flushall", "OK", "get k", "redis: nil", "incrby k 7", "7") // leaves database 1 alone
	// Fill the script quota of read-only clients.
	for i := range 8 {
		require.Len(t, reader.do("script", "load", strings.Repeat(" ", 1<<20-i)), 40)
	}
	reader.expect("script load return(9)", "ERR read-only clients have loaded", "eval return(9) 0", "9")
	reader.expect("select 1", "OK", "flushdb", "NOPERM", "get k", "3")

	// Authentication does not lift the refusal of an earlier selection.
	token, _, err := certs.CreateToken(ca, "late", certs.Access{Role: certs.ReadWrite})
	require.NoError(t, err)
	for selection, want := range map[string]string{"select 0": "1", "select 1": keysDisabled, "cambium.namespace orders": keysDisabled} {
		connect(t, anonymous).expect(selection, "NOAUTH", "auth "+token, "OK", "get k", want, "hello 2 auth default "+token, `\[server`, "get k", want)
	}

	_, err = api.NewAccessClient(conn).Revoke(t.Context(), &api.Revocation{Client: "reader"})
	require.NoError(t, err)
	reader.expect("get k", "NOAUTH .*revoked")
}
