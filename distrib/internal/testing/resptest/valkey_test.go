package resptest

import (
	"context"
	"math/rand/v2"
	"net"
	"path/filepath"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/resp/command"
	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/freeport"
	"github.com/cambiumdb/cambium/internal/proc"
	"github.com/cambiumdb/cambium/internal/testenv"
)

func startValkey(t *testing.T) (addr string) {
	path, dir := testenv.Valkey(t, "valkey-server"), t.TempDir()
	addrs, err := freeport.Find("127.0.0.1", 1)
	require.NoError(t, err)
	_, port, _ := net.SplitHostPort(addrs[0])
	s := proc.NewSupervisor().Add("valkey", filepath.Join(dir, "log"))
	require.NoError(t, s.Start(context.Background(), proc.Command{
		Path: path, Args: []string{"--bind", "127.0.0.1", "--port", port, "--dir", dir, "--save", ""},
		Ready: func(line string) bool { return strings.Contains(line, "Ready to accept connections") },
	}))
	t.Cleanup(s.Kill)
	return addrs[0]
}

// randomCommand returns a command on the key k, which is often invalid. Its expiry times are in the
// past or far in the future, so that its reply does not depend on the clock.
func randomCommand(rng *rand.Rand) (args []any) {
	pick := func(words string) any {
		list := strings.Split(words, ",")
		return list[rng.IntN(len(list))]
	}
	const values = ",0,1,-1,7,-3,12,01,+1, 1,1.5,abc,9223372036854775807,-9223372036854775808"
	const times = "0,-1,5,x,4000000000000,5000000000000,9223372036854775807"
	names := command.Names()
	name := names[rng.IntN(len(names))]
	args = []any{name, "k"}
	switch name {
	case "ttl", "pttl", "time", "setex", "psetex", "expire", "pexpire", "msetnx", "mset":
		return []any{"set", "k", pick(values)}
	case "set":
		args = append(args, pick(values))
		fallthrough
	case "getex":
		for range rng.IntN(3) {
			args = append(args, [][]any{{"nx"}, {"xx"}, {"get"}, {"keepttl"}, {"persist"}, {"ifeq", pick(values)}, {"pxat", pick(times)}}[rng.IntN(7)]...)
		}
	case "expireat", "pexpireat":
		args = append(args, pick(times))
		for range rng.IntN(3) {
			args = append(args, pick("nx,xx,gt,lt,GT,x"))
		}
	case "mget", "del", "unlink", "exists", "touch":
		args = append(args, "k")
	case "setbit", "setrange":
		args = append(args, pick("0,3,20,-1,x"), pick("0,1,,ab"))
	default:
		for range max(command.Info(name).Items[1].Int-2, 0) {
			args = append(args, pick(values))
		}
	}
	return args
}

// TestAgainstValkey sends the same random commands to a node and to Valkey.
func TestAgainstValkey(t *testing.T) {
	want := connect(t, redis.Options{Addr: startValkey(t)})
	got := connect(t, redis.Options{Addr: startNode(t, node.Config{}).RESPAddr()})
	rng := rand.New(rand.NewPCG(1, 1))
	for range testenv.Size(0, 3000, 30_000) {
		args, before := randomCommand(rng), want.do("get", "k")
		require.Equal(t, want.do(args...), got.do(args...), "%q on %q", args, before)
		require.Equal(t, want.do("get", "k"), got.do("get", "k"), "after %q on %q", args, before)
		require.Equal(t, want.do("pexpiretime", "k"), got.do("pexpiretime", "k"), "after %q on %q", args, before)
	}
}

// TestScriptsAgainstValkey covers the differences between gopher-lua and Lua 5.1 that package
// script corrects, and some common idioms.
func TestScriptsAgainstValkey(t *testing.T) {
	want := connect(t, redis.Options{Addr: startValkey(t)})
	got := connect(t, redis.Options{Addr: startNode(t, node.Config{}).RESPAddr()})
	for script := range strings.Lines(`local a, b = 1, 2; a, b = b, a; return {a, b}
local a, b = 0, 0; for i = 1, 3 do a, b = a + 1, a + b end; return {a, b}
local i, t = 1, {}; i, t[i] = i + 1, 7; t[2], t[3] = t[1], t[2]; return {i, t}
local function f(...) local a, b, c; a, b, c = 5, ...; return {a, b, c} end; return {f(), f(1), f(1, 2, 3)}
local a, b; local function f() a, b = b, a end; a, b = unpack({1, 2}); f(); a, a = 3, 4; return {a, b}
local function f(s) local n = 5; s = (string.gsub(s, "a", "b")); s = (s:upper()); s = s .. n, 1; return {s, n} end; return f("aa")
local function f(x) local n, m = 5, 6; x = -x; x = x + n; x = x .. m; for i = x - 35, n do m = m + i end; return {x, n, m} end; return f(2)
return {(pcall(function() return "1_000" + 0 end)), (pcall(function() return "0b11" + 0 end)), 1}
local a, b = 1, 2; local c, d = b, a; local a, b = b, a; return {a, b, c, d}
return {tonumber("1e3"), tonumber(" 0x10 "), tonumber("ff", 16), tonumber("010"), tonumber("") or "no", tonumber("1_0") or "no", tonumber(false) or "no"}
return {"010" + 0, 010, -"011", 2 ^ "3", -7 % 3, 7 % -3, 1e3, 0x1f, math.max("010", 9), math.floor(ARGV[2]), math.ceil(-1.5)}
return {tostring(1234567.5), 1 / 3 .. "", 1e15 .. "", 1735000000123 .. "", 10 / 2 .. ":" .. 0.00005, tostring(math.huge), tostring(nil)}
return string.format("%.3f %d %5s|%-3d|%05.1f %x %g %e %c%% %s", ARGV[2], ARGV[1], "a", 7, 2.25, 255, 1234567.5, 1.5, 65, 1.5)
local n = 0; for i = 1, ARGV[1] do n = n + i end; return {n, ("hello"):sub(ARGV[1]), string.rep("a", ARGV[1]), string.byte("abc", ARGV[1])}
local r = {}; for i, n in ipairs({0.00005, 1234567.5, 1735000000123, 1 / 3, -2, 0}) do redis.call("set", KEYS[1], n); r[i] = tonumber(redis.call("get", KEYS[1])) == n end; return r
redis.call("set", KEYS[1], 1735000000123.5); return redis.call("get", KEYS[1])
redis.call("set", KEYS[1], "x"); local ok, err = pcall(redis.call, "incr", KEYS[1]); return {ok, "got " .. err, redis.pcall("incr", KEYS[1]).err}
return {("a:b"):match("(%w):(%w)"), (("abc"):gsub("b", "%0%0")), #"abc", table.concat({1, "a"}, ","), select("#", 1, 2), ("a.b"):find(".", 1, true)}
local t = setmetatable({}, {__add = function() return 4 end, __concat = function() return "c" end}); return {t + 1, t .. "x"}
local t = {3, 1, 2}; table.sort(t, function(a, b) return a > b end); table.insert(t, 1, 9); table.remove(t); return t
redis.log(redis.LOG_DEBUG, "x"); redis.set_repl(redis.REPL_ALL); return redis.error_reply("boom")
#!lua\nreturn redis.sha1hex("a")`) {
		script = strings.ReplaceAll(script, `\n`, "\n")
		assert.Equal(t, want.do("eval", script, 1, "k", 2, 1.5), got.do("eval", script, 1, "k", 2, 1.5), script)
	}
}
