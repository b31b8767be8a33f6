package chaos

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/console"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// TestSplitCounter increments two split counters on seven nodes while nodes are killed and
// partitioned, responses are lost, and calls are cancelled. Every read must lie between the
// acknowledged increments and those plus the ones with an unknown outcome. The writers of one
// counter retry all unknown outcomes, which leaves no room for a double or a lost increment.
func TestSplitCounter(t *testing.T) {
	testenv.Acceptance(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Minute)
	defer cancel()
	c := sevenNodes(ctx, t)
	lossy := &lossyCredentials{TransportCredentials: insecure.NewCredentials()}
	kv, err := client.Open(ctx, client.Options{Endpoints: c.addresses(), Credentials: lossy})
	require.NoError(t, err)
	defer kv.Close()
	retried := &splitLoad{name: "retried", retries: true, counter: kv.SplitCounter([]byte("retried"))}
	abandoned := &splitLoad{name: "abandoned", counter: kv.SplitCounter([]byte("abandoned"))}
	loads := []*splitLoad{retried, abandoned}
	for _, l := range loads {
		_, err := l.counter.Create(ctx, 32)
		require.NoError(t, err)
	}
	checkSpread(ctx, t, c, retried)

	var workers sync.WaitGroup
	var stop atomic.Bool
	defer workers.Wait()
	defer cancel()
	for n, l := range loads {
		for i := range 5 {
			rng := rand.New(rand.NewPCG(uint64(n), uint64(i)))
			workers.Go(func() {
				for !stop.Load() && ctx.Err() == nil {
					if i == 0 {
						_, _ = l.checkRead(ctx, t) // a read may fail, but must not be wrong
						sleep(ctx, 200*time.Millisecond)
					} else {
						l.add(ctx, randomTimeout(rng))
						sleep(ctx, 20*time.Millisecond)
					}
				}
			})
		}
	}
	lossy.enabled.Store(true)
	for i, faults := range [][]Fault{
		{{Kind: Kill, Node: 0}},
		{{Kind: Partition, Node: 3}},
		{{Kind: Kill, Node: 1}, {Kind: Kill, Node: 4}, {Kind: Kill, Node: 5}}, // some shards have no majority
		{{Kind: Partition, Node: 2}, {Kind: Kill, Node: 6}},
	} {
		for _, f := range faults {
			require.NoError(t, c.apply(ctx, f))
		}
		// The other writers may all be retrying on shards without a majority.
		abandoned.awaitIncrements(ctx, t, 100)
		require.NoError(t, proc.Parallel(faults, func(f Fault) error { return c.heal(ctx, f) }))
		require.NoError(t, poll(ctx, c.recovered))
		require.NoError(t, poll(ctx, untilNil(func() error {
			_, err := retried.counter.Create(ctx, 33+i)
			return err
		})))
		retried.awaitIncrements(ctx, t, 20)
		t.Logf("healed %v", faults)
	}
	stop.Store(true)
	lossy.enabled.Store(false)
	workers.Wait()

	require.NoError(t, c.crashes())
	require.NotZero(t, lossy.lost.Load(), "no response was lost")
	require.NotZero(t, retried.completed.Load(), "no increment needed Retry")
	require.NotZero(t, abandoned.unknown.Load(), "no increment had an unknown outcome")
	for _, l := range loads {
		var total int64
		require.NoError(t, poll(ctx, untilNil(func() (err error) {
			total, err = l.checkRead(ctx, t)
			return err
		})))
		t.Logf("%s: value %d; %d acknowledged (%d by Retry), %d unknown, %d failed; %d reads checked",
			l.name, total, l.acknowledged.Load(), l.completed.Load(), l.unknown.Load(), l.failed.Load(), l.reads.Load())
	}
	t.Logf("%d connections broke with an unread response", lossy.lost.Load())
}

// untilNil adapts f for poll.
func untilNil(f func() error) func(context.Context) []string {
	return func(context.Context) []string {
		if err := f(); err != nil {
			return []string{err.Error()}
		}
		return nil
	}
}

// sevenNodes starts a cluster of seven members.
func sevenNodes(ctx context.Context, t *testing.T) *cluster {
	o := options(t, 7, 1, 1)
	c, err := startCluster(ctx, &o)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, c.close()) })
	require.NoError(t, poll(ctx, c.recovered))
	return c
}

// checkSpread increments one counter, and checks that every node stores a part of the increments.
func checkSpread(ctx context.Context, t *testing.T, c *cluster, l *splitLoad) {
	measure := func() (requests, bytes []float64) {
		now := time.Now()
		for _, n := range c.nodes {
			requests = append(requests, n.metric(t, "cambium_operation_duration_seconds_count"))
			bytes = append(bytes, float64(n.storageAfter(ctx, t, now).UserBytes))
		}
		return requests, bytes
	}
	requestsBefore, bytesBefore := measure()
	var writers sync.WaitGroup
	for range 8 {
		writers.Go(func() {
			for range 100 {
				l.add(ctx, 0)
			}
		})
	}
	writers.Wait()
	coordinated, written := measure()
	allWritten := 0.0
	for i := range c.nodes {
		coordinated[i] -= requestsBefore[i]
		written[i] -= bytesBefore[i]
		allWritten += written[i]
	}
	for i, n := range c.nodes {
		share := written[i] / allWritten
		t.Logf("%s coordinated %4.0f requests and wrote %7.0f bytes (%4.1f %%)", n.name, coordinated[i], written[i], 100*share)
		assert.Greater(t, share, 0.02, "%s; with an ordinary key, four nodes write nothing", n.name)
	}
}

// fetch returns the body of a page of the node's HTTP server.
func (n *node) fetch(t *testing.T, path string) []byte {
	web := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}, Timeout: nodeTimeout}
	response, err := web.Get("http://" + n.httpAddr + path)
	require.NoError(t, err)
	defer response.Body.Close()
	body, err := io.ReadAll(response.Body)
	require.NoError(t, err)
	require.Equal(t, http.StatusOK, response.StatusCode, "%s", body)
	return body
}

// storageAfter waits for a sample of the node's engine that is newer than at. A node samples its
// engine periodically, so its metrics can lack the latest writes.
func (n *node) storageAfter(ctx context.Context, t *testing.T, at time.Time) console.Storage {
	var answer struct{ Report console.Storage }
	require.NoError(t, poll(ctx, untilNil(func() error {
		require.NoError(t, json.Unmarshal(n.fetch(t, "/console/api/storage?node="+n.name), &answer))
		if answer.Report.Millis <= at.UnixMilli() {
			return fmt.Errorf("%s has not sampled its engine since %v", n.name, at)
		}
		return nil
	})))
	return answer.Report
}

// metric returns the sum of all series of a metric.
func (n *node) metric(t *testing.T, name string) (sum float64) {
	for line := range strings.Lines(string(n.fetch(t, "/metrics"))) {
		if strings.HasPrefix(line, name+" ") || strings.HasPrefix(line, name+"{") {
			value, err := strconv.ParseFloat(strings.TrimSpace(line[strings.LastIndexByte(line, ' '):]), 64)
			require.NoError(t, err)
			sum += value
		}
	}
	return sum
}

// splitLoad counts the increments of one counter by their outcome.
type splitLoad struct {
	name    string
	counter *client.SplitCounter
	retries bool

	started, acknowledged, unknown, failed atomic.Int64
	completed                              atomic.Int64 // the part of acknowledged that needed Retry
	reads                                  atomic.Int64
}

// randomTimeout returns a timeout that may interrupt a call, or 0 in three of four cases.
func randomTimeout(rng *rand.Rand) time.Duration {
	if rng.IntN(4) > 0 {
		return 0
	}
	return 100 * time.Microsecond << rng.IntN(9)
}

// add adds 1. It cancels the call after timeout, unless that is 0.
func (l *splitLoad) add(ctx context.Context, timeout time.Duration) {
	attempt, cancel := context.WithCancel(ctx)
	defer cancel()
	if timeout > 0 {
		defer time.AfterFunc(timeout, cancel).Stop()
	}
	l.started.Add(1)
	err := l.counter.Add(attempt, 1)
	first, _ := errors.AsType[*client.Error](err)
	if first != nil && first.Outcome == client.Failed {
		l.failed.Add(1)
		return
	}
	if first != nil && l.retries {
		for err != nil && !errors.Is(err, client.ErrHistoryExpired) && ctx.Err() == nil {
			sleep(ctx, 20*time.Millisecond)
			err = l.counter.Retry(ctx, 1, first)
		}
		if err == nil {
			l.completed.Add(1)
			_ = l.counter.Retry(ctx, 1, first) // a redundant retry must have no effect
		}
	}
	if err != nil {
		l.unknown.Add(1)
	} else {
		l.acknowledged.Add(1)
	}
}

// checkRead reads the counter, and checks the value if the read succeeds.
func (l *splitLoad) checkRead(ctx context.Context, t *testing.T) (int64, error) {
	least := l.acknowledged.Load()
	total, err := l.counter.Value(ctx)
	if err == nil {
		failed := l.failed.Load()
		most := l.started.Load() - failed
		assert.True(t, least <= total && total <= most, "%s is %d, want %d to %d", l.name, total, least, most)
		l.reads.Add(1)
	}
	return total, err
}

// awaitIncrements waits for n more acknowledged increments.
func (l *splitLoad) awaitIncrements(ctx context.Context, t *testing.T, n int64) {
	want := l.acknowledged.Load() + n
	require.NoError(t, poll(ctx, func(context.Context) []string {
		if missing := want - l.acknowledged.Load(); missing > 0 {
			return []string{fmt.Sprintf("waiting for %d increments of %s", missing, l.name)}
		}
		return nil
	}))
}

// lossyCredentials makes plaintext connections that sometimes break instead of delivering data.
type lossyCredentials struct {
	credentials.TransportCredentials
	enabled atomic.Bool
	lost    atomic.Int64
	conns   atomic.Uint64 // the number of connections, which seeds the next one
}

func (l *lossyCredentials) Clone() credentials.TransportCredentials { return l }

func (l *lossyCredentials) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return l.TransportCredentials.ClientHandshake(ctx, authority, lossyConn{conn, l, rand.New(rand.NewPCG(2, l.conns.Add(1)))})
}

type lossyConn struct {
	net.Conn
	loss *lossyCredentials
	rng  *rand.Rand // gRPC reads a connection on one goroutine
}

func (c lossyConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	if err != nil || !c.loss.enabled.Load() || c.rng.IntN(100) > 0 {
		return n, err
	}
	c.loss.lost.Add(1)
	return 0, errors.Join(io.ErrUnexpectedEOF, c.Close())
}
