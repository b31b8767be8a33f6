package chaos

import (
	"bufio"
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"maps"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

const sentinelWorkers = 4

// sentinelTarget is what a client needs to connect to a cluster with TLS.
type sentinelTarget struct {
	caFile, token string
	tls           *tls.Config
	addrs         []string // a client that discovers the other nodes gets only the first
}

// sentinelClient increments the keys PREFIX/WORKER/0, PREFIX/WORKER/1 and so on, with
// sentinelWorkers workers, until ctx is done. It writes a line with each key and its new value, or
// with the key and "error: ...".
type sentinelClient func(ctx context.Context, to sentinelTarget, prefix string, out io.Writer)

func goRedisSentinel(ctx context.Context, to sentinelTarget, prefix string, out io.Writer) {
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: "cambium", SentinelAddrs: to.addrs[:1], Password: to.token, SentinelPassword: to.token, TLSConfig: to.tls,
	})
	defer client.Close()
	var workers sync.WaitGroup
	for worker := range sentinelWorkers {
		workers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				key := fmt.Sprintf("%s%d/%d", prefix, worker, n)
				if value, err := client.Incr(context.WithoutCancel(ctx), key).Result(); err != nil {
					fmt.Fprintf(out, "%s error: %q\n", key, err)
				} else {
					fmt.Fprintln(out, key, value)
				}
				time.Sleep(20 * time.Millisecond)
			}
		})
	}
	workers.Wait()
}

func programSentinel(interpreter, program string) sentinelClient {
	return func(ctx context.Context, to sentinelTarget, prefix string, out io.Writer) {
		args := append([]string{program, prefix, fmt.Sprint(sentinelWorkers), to.caFile, to.token}, to.addrs...)
		cmd := exec.CommandContext(ctx, interpreter, args...)
		cmd.Stdout, cmd.Stderr = out, os.Stderr
		_ = cmd.Run() // the test notices a lack of progress
	}
}

// sentinelLog collects the output of a sentinelClient.
type sentinelLog struct {
	mu           sync.Mutex // guards the fields below
	acknowledged []string
	errors       []string
	counts       map[string]int // of each worker's acknowledgments since restartCounts
	latest       map[string]time.Time
	longestGap   time.Duration // between two acknowledgments of one worker
}

func (l *sentinelLog) read(r io.Reader) {
	for lines := bufio.NewScanner(r); lines.Scan(); {
		l.add(lines.Text())
	}
}

func (l *sentinelLog) add(line string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	key, result, _ := strings.Cut(line, " ")
	if strings.HasPrefix(result, "error") {
		l.errors = append(l.errors, result)
		return
	}
	worker := filepath.Dir(key)
	if before, ok := l.latest[worker]; ok {
		l.longestGap = max(l.longestGap, time.Since(before))
	}
	l.acknowledged = append(l.acknowledged, key)
	l.latest[worker] = time.Now()
	l.counts[worker]++
}

// awaitProgress waits until each worker has had 20 further writes acknowledged.
func (l *sentinelLog) awaitProgress(t *testing.T) {
	l.restartCounts()
	require.EventuallyWithT(t, func(t *assert.CollectT) {
		l.mu.Lock()
		defer l.mu.Unlock()
		require.Len(t, l.counts, sentinelWorkers, l.errors)
		require.GreaterOrEqual(t, slices.Min(slices.Collect(maps.Values(l.counts))), 20, l.errors)
	}, time.Minute, 50*time.Millisecond)
}

func (l *sentinelLog) restartCounts() {
	l.mu.Lock()
	defer l.mu.Unlock()
	clear(l.counts)
}

// TestSentinelFailover takes away the node of unmodified clients in Sentinel mode, which use TLS
// and a token. It reports the longest time in which a worker had no write acknowledged.
func TestSentinelFailover(t *testing.T) {
	o := options(t, 3, 1, 1)
	clients := map[string]sentinelClient{"go-redis": goRedisSentinel}
	t.Run("install redis-py and ioredis", func(t *testing.T) {
		testenv.Acceptance(t)
		clients["redis-py"] = programSentinel(testenv.RedisPython(t), "testdata/sentinel.py")
		clients["ioredis"] = programSentinel(testenv.NodeJS(t), filepath.Join(installNodeClients(t, o.Dir), "sentinel.js"))
	})
	t.Run("direct", func(t *testing.T) {
		c, to := startSentinelCluster(t, o)
		for i, kind := range []Kind{Kill, Partition, Restart} {
			to.addrs = nil
			for _, n := range slices.Concat(c.nodes[i:], c.nodes[:i]) {
				to.addrs = append(to.addrs, n.respAddr)
			}
			testFailover(t, c, to, clients, Fault{Kind: kind, Node: i}, func() {})
		}
	})
	t.Run("behind a load balancer", func(t *testing.T) {
		testenv.Acceptance(t)
		balancer, err := net.Listen("tcp", "127.0.0.1:0")
		require.NoError(t, err)
		o.flags = []string{"--resp-advertise", balancer.Addr().String()}
		c, to := startSentinelCluster(t, o)
		var forwarding sync.WaitGroup
		defer forwarding.Wait()
		defer balancer.Close()
		var turn, step atomic.Int64 // all clients are on the first node until the fault
		forwarding.Go(func() { balance(balancer, func() *node { return c.nodes[int(turn.Add(step.Load()))%len(c.nodes)] }) })
		to.addrs = []string{balancer.Addr().String()}
		testFailover(t, c, to, clients, Fault{Kind: Partition, Node: 0}, func() { step.Store(1) })
	})
}

func startSentinelCluster(t *testing.T, o Options) (*cluster, sentinelTarget) {
	o.tls, o.Dir = true, t.ArtifactDir()
	o.setDefaults()
	c, err := startCluster(t.Context(), &o)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, c.close()) })
	to := sentinelTarget{caFile: c.admin.Files().CA, tls: &tls.Config{RootCAs: x509.NewCertPool()}}
	to.token, _, err = certs.CreateToken(certs.Options{CADir: c.dir}, "app", certs.Access{})
	require.NoError(t, err)
	ca, err := os.ReadFile(to.caFile)
	require.NoError(t, err)
	to.tls.RootCAs.AppendCertsFromPEM(ca)
	return c, to
}

// testFailover applies a fault until all clients have resumed, and then checks their writes.
func testFailover(t *testing.T, c *cluster, to sentinelTarget, clients map[string]sentinelClient, f Fault, beforeFault func()) {
	require.NoError(t, poll(t.Context(), c.recovered))
	ctx, stopClients := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer stopClients()
	logs := map[string]*sentinelLog{}
	for name, run := range clients {
		l := &sentinelLog{counts: map[string]int{}, latest: map[string]time.Time{}}
		logs[name] = l
		r, w := io.Pipe()
		running.Go(func() { l.read(r) })
		running.Go(func() {
			defer w.Close()
			run(ctx, to, fmt.Sprintf("%s/%s/", f.Kind, name), w)
		})
		l.awaitProgress(t)
	}
	beforeFault()
	require.NoError(t, c.apply(ctx, f))
	for _, l := range logs {
		l.awaitProgress(t)
	}
	stopClients()
	running.Wait()
	require.NoError(t, c.heal(t.Context(), f))
	require.NoError(t, poll(t.Context(), c.recovered))

	reader := redis.NewClient(&redis.Options{Addr: c.nodes[(f.Node+1)%len(c.nodes)].respAddr, Password: to.token, TLSConfig: to.tls})
	defer reader.Close()
	for name, l := range logs {
		t.Logf("%-9s %-8s resumed within %s; %d writes, errors: %.60q", f.Kind, name, l.longestGap.Round(10*time.Millisecond), len(l.acknowledged), l.errors)
		if f.Kind == Restart && name != "redis-py" { // redis-py reports a closed connection by default
			require.Empty(t, l.errors, name)
		}
		for _, key := range l.acknowledged {
			value, err := reader.Get(t.Context(), key).Int()
			require.NoError(t, err, "%s was acknowledged", key)
			if f.Kind != Kill { // a client repeats a command whose reply a killed node has not sent
				require.Equal(t, 1, value, "%s was applied twice", key)
			}
		}
	}
}

// balance forwards the connections of l, without health checks. It returns when l and all
// connections have been closed.
func balance(l net.Listener, next func() *node) {
	var copying sync.WaitGroup
	defer copying.Wait()
	forward := func(to, from net.Conn) {
		defer to.Close()
		_, _ = io.Copy(to, from) // the client notices
	}
	for {
		client, err := l.Accept()
		if err != nil {
			return
		}
		server, err := net.Dial("tcp", next().respAddr)
		if err != nil {
			client.Close()
			continue
		}
		copying.Go(func() { forward(client, server) })
		copying.Go(func() { forward(server, client) })
	}
}
