package script

import (
	"context"
	"errors"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp/command"
)

func TestMain(m *testing.M) {
	if !slices.Equal(os.Args[1:], []string{"worker"}) {
		m.Run()
	} else if Serve() != nil {
		os.Exit(1)
	}
}

func newTestPool(t *testing.T) *Pool {
	self, err := os.Executable()
	require.NoError(t, err)
	p := NewPool([]string{self, "worker"}, 0)
	t.Cleanup(p.Close)
	return p
}

func request(source string) *Request {
	return &Request{Source: []byte(source), Keys: [][]byte{[]byte("k")}, Entries: Entries{"k": {}}}
}

func unlimited(int) error { return nil }

func TestRefusalsCannotBeCaught(t *testing.T) {
	p := newTestPool(t)
	for _, source := range []string{
		"return cjson", "setmetatable({}, {})", "math.log10(1000)", "return 2 ^ 0.3", "return #{1, nil, 3}", "string.len = nil",
		"local t = {} for i = 1, 300 do t[#t + 1] = i end t[7] = nil return #t",
		"local n = 1 local function f() n = 2 return 1 end return n + f()",
		"local t, n = {}, 1 local function f() n = 2 end t[n] = f()",
		"table.sort({1, 2, 3, 4}, function() return true end)", "string.find('a', '%f[a]')", "goto a ::a::",
		"return {" + strings.Repeat("1, ", 50) + "unpack({2})}",
		"redis.pcall('xadd', KEYS[1], 'a', 1)", "return 10 ^ 23", "return 2 ^ 0.5", "return -0", "next({a = 1, b = 2})", "return {} + 1",
		"local function f() f() end f()", "local function f() pcall(f) end f()",
		"local function f(...) f(1, ...) end f(unpack({}, 1, 7000))",
	} {
		result, err := p.Run(t.Context(), request("redis.call('set', KEYS[1], 1) pcall(function() "+source+" end)"), unlimited)
		require.NoError(t, err, source)
		require.Regexp(t, "(not supported|overflow).*nothing was written", string(result.Reply.Bytes), source)
		require.Empty(t, result.Written, source)
	}
}

func TestCopiesAreNotAllocated(t *testing.T) {
	r := request("redis.call('setrange', KEYS[1], 10485759, 'x') for i = 2, #KEYS do redis.call('copy', KEYS[1], KEYS[i]) end")
	for i := range byte(255) {
		r.Keys = append(r.Keys, []byte{0, i})
		r.Entries[string([]byte{0, i})] = &command.Entry{}
	}
	_, err := newTestPool(t).Run(t.Context(), r, func(bytes int) error { return fmt.Errorf("reserved %d bytes", bytes) })
	require.Equal(t, command.ErrTooManyBytes, err)
}

func TestReserveComesBeforeAllocation(t *testing.T) {
	const size = 4 << 20
	p, errFull := newTestPool(t), errors.New("full")
	r := request("redis.call('set', KEYS[1], ARGV[1]) return {ARGV[1], {1}}")
	r.Args = [][]byte{make([]byte, size)}
	allocatedBy := func(run func()) int {
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		run()
		runtime.ReadMemStats(&after)
		return int(after.TotalAlloc - before.TotalAlloc)
	}
	for range fastWorkers { // the last run must reuse a worker
		require.Less(t, allocatedBy(func() {
			_, err := p.Run(t.Context(), r, func(int) error { return errFull })
			require.Same(t, errFull, err)
		}), size/4)
	}
	require.Less(t, allocatedBy(func() {
		reserved := 0
		result, err := p.Run(t.Context(), r, func(bytes int) error {
			reserved += bytes
			return nil
		})
		require.NoError(t, err)
		require.Len(t, result.Written["k"].Value, size)
		require.Len(t, result.Reply.Items[0].Bytes, size)
		require.InDelta(t, result.Reply.Size()+size+512, reserved, 512)
	}), 2*size+size/4)
}

func TestEndlessScriptsDoNotStopShortOnes(t *testing.T) {
	p := newTestPool(t)
	for range slowWorkers { // the endless scripts stay in the slow lane until the test ends
		w := <-p.slow.idle
		defer func() { p.slow.idle <- w }()
	}
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	sources := slices.Repeat([]string{
		"while true do end", "while true do pcall(function() while true do end end) end", "string.find(('a'):rep(99), ('a*'):rep(30) .. 'b')",
	}, fastWorkers)
	ended := make(chan error, len(sources))
	for _, source := range sources {
		go func() {
			_, err := p.Run(ctx, request(source), unlimited)
			ended <- err
		}()
	}
	for waiting := 0; waiting < len(sources) && len(ended) == 0; {
		time.Sleep(time.Millisecond)
		p.slow.mu.Lock()
		waiting = 0
		for key, q := range p.slow.queues {
			if key.source != 0 {
				waiting += q.requests
			}
		}
		p.slow.mu.Unlock()
	}
	result, err := p.Run(ctx, request("return 1"), unlimited)
	require.NoError(t, err)
	require.Equal(t, command.Int(1), result.Reply)
	cancel()
	for range sources {
		require.Equal(t, errBusy, <-ended)
	}
}

func TestRerunWritesOnce(t *testing.T) {
	r := request("redis.call('incr', KEYS[1]) redis.sha1hex(('a'):rep(1e7)) for i = 1, 3e5 do end")
	r.Entries["k"] = &command.Entry{Exists: true, Value: []byte("1"), Expires: 9, Now: 5}
	result, err := newTestPool(t).Run(t.Context(), r, unlimited)
	require.NoError(t, err)
	require.Equal(t, command.Entry{Exists: true, Value: []byte("2"), Expires: 9, Now: 5}, *result.Written["k"])
}

// TestLaneIsFair counts the scripts that must end before a late request gets a worker.
func TestLaneIsFair(t *testing.T) {
	for _, test := range []struct {
		tenants, sources int // of the earlier requests
		tenant           string
		turns            int
	}{{1, 100, "other", 0}, {1, 1, "0", 1}, {2, 100, "other", 2}} {
		synctest.Test(t, func(t *testing.T) {
			l, end, served := newLane(fastWorkers), make(chan struct{}), make(chan struct{}, 1)
			submit := func(ctx context.Context, tenant, source string, run func()) {
				go func() {
					_, _ = l.withWorker(ctx, &Request{Tenant: tenant, Source: []byte(source)}, func(*worker) (*Result, error) {
						run()
						return nil, nil
					})
				}()
				synctest.Wait()
			}
			ctx, cancel := context.WithCancel(t.Context())
			for i := range 100 {
				submit(ctx, fmt.Sprint(i%test.tenants), fmt.Sprint(i%test.sources), func() { <-end })
			}
			submit(t.Context(), test.tenant, "short", func() { served <- struct{}{} })
			turns := 0
			for ; len(served) == 0; turns++ {
				end <- struct{}{}
				synctest.Wait()
			}
			cancel()
			close(end)
			synctest.Wait()
			require.Equal(t, test.turns, turns, "%+v", test)
			require.Empty(t, l.queues)
		})
	}
}

func TestWorkerHasMemoryLimitOfPool(t *testing.T) {
	p := newTestPool(t)
	p.memory = MinMemory
	result, err := p.Run(t.Context(), &Request{Source: []byte("return #string.rep('x', 9e6)")}, func(int) error { return nil })
	require.NoError(t, err)
	require.Contains(t, string(result.Reply.Bytes), "memory limit of 8 MiB for one string")
}
