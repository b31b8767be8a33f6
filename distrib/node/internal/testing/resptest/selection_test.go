package resptest

import (
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node"
)

const keysDisabled = "ERR commands on keys are disabled"

func testRefusedSelection(t *testing.T, n *node.Node, s session) {
	s.expect("set k kept", "OK")
	for _, refusal := range [][]string{
		{"select 16", "ERR DB index"},
		{"SELECT x", "ERR value"},
		{"select", "ERR wrong number"},
		{"select 0 1", "ERR wrong number"},
		{"cambium.namespace nosuch", "ERR .*nosuch"},
		{"cambium.namespace a b", "ERR syntax"},
		{"multi", "OK", "del k", "QUEUED", "select 1", "ERR SELECT inside MULTI", "exec", "EXECABORT"},
		{"multi", "OK", "cambium.namespace a", "ERR .* inside MULTI", "discard", "OK"},
	} {
		t.Log(refusal)
		s.expect(refusal...)
		s.expect("ping", "PONG", "hello 3", "map", "cambium.namespace", "$")
		for _, onKeys := range []string{
			"get k", "set k lost", "mset k lost j 1", "del k", "eval return(redis.call('del',KEYS[1])) 1 k", "eval return(redis.call('del','k')) 0",
			"flushdb", "flushall", "scan 0", "keys *", "dbsize", "randomkey",
		} {
			s.expect(onKeys, keysDisabled)
		}
		s.expect("multi", "OK", "del k", keysDisabled, "eval return(1) 0", keysDisabled, "exec", "EXECABORT")
		s.expect("watch k", keysDisabled, "reset", "RESET", "get k", "kept")
	}

	// Each command lifts only its own refusal.
	s.expect("cambium.namespace nosuch", "ERR", "select 0", "OK", "del k", keysDisabled, "select -1", "ERR")
	require.Equal(t, "OK", s.do("cambium.namespace", ""))
	s.expect("watch k", keysDisabled, "select 0", "OK", "multi", "OK", "del k", "QUEUED", "exec", "EXECABORT WATCH")

	// The parser refuses these.
	for _, name := range []string{"select", "cambium.namespace"} {
		require.Contains(t, s.do(name, make([]byte, 10<<20+1)), "the limit is")
		s.expect("del k", keysDisabled, "reset", "RESET")
	}

	pipeline := exchange(t, n.RESPAddr(), "SELECT 16\r\nSET k lost\r\nFLUSHDB\r\nQUIT\r\n")
	require.Equal(t, 2, strings.Count(pipeline, keysDisabled), pipeline)

	// A script cannot ignore the refusal, and the connection keeps its database.
	for _, ignored := range []string{"redis.pcall('select', 1)", "pcall(redis.call, 'cambium.namespace', 'a')", "redis.pcall('select', ARGV[1])"} {
		require.Contains(t, s.do("eval", ignored+"; return redis.call('del', KEYS[1])", 1, "k"), "nothing was written", ignored)
		s.expect("eval return(redis.call('get',KEYS[1])) 1 k", "kept")
	}
}

func testDatabases(t *testing.T, n *node.Node, s session) {
	s.expect("select 13", "OK", "eval return(redis.call('exists','k')) 0", "0", "select 0", "OK") // its first use
	s.expect("set k 0", "OK", "select 1", "OK", "get k", "redis: nil", "set k 1", "OK", "select 15", "OK", "set k 15", "OK", "set j 15", "OK")
	first := connect(t, redis.Options{Addr: n.RESPAddr(), DB: 1})
	first.expect("cambium.namespace", "redis-db1$", "get k", "1$", "dbsize", "1", "flushdb", "OK", "keys *", `\[\]`)
	require.Contains(t, s.do("eval", "redis.pcall('select', 0); return redis.call('del', KEYS[1])", 1, "k"), "nothing was written")
	s.expect("dbsize", "2", "reset", "RESET", "get k", "0")
	require.Equal(t, "+OK\r\n+OK\r\n:1\r\n+OK\r\n:8\r\n+OK\r\n", exchange(t, n.RESPAddr(), "SET k 7\nSELECT 1\nINCR k\nSELECT 0\nINCR k\nQUIT\n"))
	first.expect("flushall", "OK", "dbsize", "0")
	s.expect("dbsize", "0", "select 15", "OK", "dbsize", "0")
}
