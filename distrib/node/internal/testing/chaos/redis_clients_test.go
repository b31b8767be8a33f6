package chaos

import (
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRedisClients runs unmodified clients with their default settings against three nodes.
func TestRedisClients(t *testing.T) {
	o := options(t, 3, 1, 1)
	o.setDefaults()
	c, err := startCluster(t.Context(), &o)
	require.NoError(t, err)
	defer func() { assert.NoError(t, c.close()) }()
	require.NoError(t, poll(t.Context(), c.recovered))
	first, second := c.nodes[0].respAddr, c.nodes[1].respAddr
	t.Run("go-redis and redsync", func(t *testing.T) { testGoClients(t, first, second) })
	t.Run("redis-cli and redis-benchmark", func(t *testing.T) { testCommandLineClients(t, first) })
	t.Run("node", func(t *testing.T) { testNodeClients(t, first, second) })
	t.Run("Laravel", func(t *testing.T) { testCacheFramework(t, first, php, "testdata/laravel.php") })
	t.Run("Symfony Lock", func(t *testing.T) { testCacheFramework(t, first, php, "testdata/symfony.php") })
	t.Run("limits", func(t *testing.T) { testCacheFramework(t, second, testenv.RedisPython, "testdata/rate_limits.py") })
	t.Run("redis-py", func(t *testing.T) { testCacheFramework(t, second, testenv.RedisPython, "testdata/pipelines.py") })
	t.Run("Django", func(t *testing.T) { testCacheFramework(t, second, testenv.RedisPython, "testdata/django_cache.py") })
}

func php(t testing.TB) string { return testenv.Tool(t, "php") }

// testCacheFramework runs a program that uses and then clears database 1. The program uses
// libraries that .ci/tools deploy installs.
func testCacheFramework(t *testing.T, addr string, interpreter func(testing.TB) string, program string) {
	testenv.Acceptance(t)
	const exitMissingLibrary = 3
	kept, cache := redis.NewClient(&redis.Options{Addr: addr}), redis.NewClient(&redis.Options{Addr: addr, DB: 1})
	defer kept.Close()
	defer cache.Close()
	require.NoError(t, kept.Set(t.Context(), "order", "paid", 0).Err())
	require.NoError(t, cache.Set(t.Context(), "order", "cached", 0).Err())
	host, port, _ := net.SplitHostPort(addr)
	cmd := exec.CommandContext(t.Context(), interpreter(t), program, host, port)
	out, err := cmd.CombinedOutput()
	if cmd.ProcessState.ExitCode() == exitMissingLibrary && os.Getenv("CI") != "true" {
		t.Skipf("the libraries of %s are not installed; run .ci/tools deploy", program)
	}
	require.NoError(t, err, "%s", out)
	require.Equal(t, "paid", kept.Get(t.Context(), "order").Val())
	require.Equal(t, redis.Nil, cache.Get(t.Context(), "order").Err())
}

func testGoClients(t *testing.T, first, second string) {
	a, b := redis.NewClient(&redis.Options{Addr: first}), redis.NewClient(&redis.Options{Addr: second})
	defer a.Close()
	defer b.Close()
	require.NoError(t, a.Set(t.Context(), "go", "1", time.Hour).Err())
	require.EqualValues(t, 2, b.Incr(t.Context(), "go").Val())
	require.Positive(t, a.TTL(t.Context(), "go").Val())

	type user struct {
		Name   string `redis:"name"`
		Visits int    `redis:"visits"`
	}
	var scanned user
	require.NoError(t, a.HSet(t.Context(), "go-user", user{"ada", 3}).Err())
	require.NoError(t, b.HGetAll(t.Context(), "go-user").Scan(&scanned))
	require.Equal(t, user{"ada", 3}, scanned)

	// A load balancer may send SCRIPT LOAD and EVALSHA to different nodes.
	sha, err := a.ScriptLoad(t.Context(), "return redis.call('get', KEYS[1])").Result()
	require.NoError(t, err)
	require.Equal(t, "2", b.EvalSha(t.Context(), sha, []string{"go"}).Val())

	held := redsync.New(goredis.NewPool(a)).NewMutex("go-lock", redsync.WithExpiry(time.Hour))
	other := redsync.New(goredis.NewPool(b)).NewMutex("go-lock")
	require.NoError(t, held.Lock())
	require.Error(t, other.TryLock())
	for _, step := range []func() (bool, error){held.Extend, held.Unlock} {
		ok, err := step()
		require.NoError(t, err)
		require.True(t, ok)
	}
	require.NoError(t, other.Lock())
}

func output(t *testing.T, cmd *exec.Cmd) string {
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s: %s", cmd, out)
	return string(out)
}

func testCommandLineClients(t *testing.T, addr string) {
	host, port, _ := net.SplitHostPort(addr)
	run := func(program, args string) string {
		return output(t, exec.CommandContext(t.Context(), testenv.Tool(t, program), append([]string{"-h", host, "-p", port}, strings.Fields(args)...)...))
	}
	require.Equal(t, "OK\n", run("redis-cli", "set cli hello"))
	require.Equal(t, "hello\n", run("redis-cli", "-3 get cli"))
	require.Equal(t, "cli\n", run("redis-cli", "--scan --pattern c?i"))
	require.Regexp(t, "Biggest +string found", run("redis-cli", "--bigkeys"))
	report := run("redis-benchmark", "-q -n 1000 -t ping,set,get,incr,mset")
	require.Equal(t, 6, strings.Count(report, "requests per second"), report)
	require.NotContains(t, report, "WARNING")
	require.Equal(t, "1000\n", run("redis-cli", "get counter:__rand_int__"))
}

// installNodeClients copies testdata/node into a new directory in parent, downloads the packages of
// its package.json, and returns the directory.
func installNodeClients(t *testing.T, parent string) string {
	dir := filepath.Join(parent, "node")
	require.NoError(t, os.CopyFS(dir, os.DirFS("testdata/node")))
	t.Setenv("PATH", filepath.Dir(testenv.NodeJS(t))+string(os.PathListSeparator)+os.Getenv("PATH"))
	install := exec.CommandContext(t.Context(), "npm", "install", "--ignore-scripts", "--no-audit", "--no-fund")
	install.Dir = dir
	output(t, install)
	return dir
}

func testNodeClients(t *testing.T, first, second string) {
	testenv.Acceptance(t)
	program := filepath.Join(installNodeClients(t, t.TempDir()), "clients.js")
	t.Log(output(t, exec.CommandContext(t.Context(), testenv.NodeJS(t), program, first, second)))
}
