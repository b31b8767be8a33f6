package chaos

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

// errViolation marks a wrong answer, which ends the run. Other errors are expected during faults.
var errViolation = errors.New("violation")

const (
	stallTimeout = 2 * time.Minute // the longest time that a workload may go without a success
	churnTTL     = 10 * time.Second
)

// workload collects the results of one kind of client that lasts for the whole run.
type workload struct {
	name string

	mu                sync.Mutex
	succeeded, failed int
	lastSuccess       time.Time
	lastErr           error
	millis            []float64 // latencies since the last sample, including those of failures
}

func (w *workload) record(begun time.Time, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.millis = append(w.millis, time.Since(begun).Seconds()*1000)
	if err == nil {
		w.succeeded, w.lastSuccess = w.succeeded+1, time.Now()
	} else {
		w.failed, w.lastErr = w.failed+1, err
	}
}

// sample returns the latencies since the last call, and an error if the workload has stalled.
func (w *workload) sample(now time.Time) (millis []float64, err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if now.Sub(w.lastSuccess) > stallTimeout {
		err = fmt.Errorf("workload %q has made no progress for %s; last error: %v", w.name, stallTimeout, w.lastErr)
	}
	millis, w.millis = w.millis, nil
	return millis, err
}

// repeat starts a workload with the given number of clients. Each calls step at most once in each
// interval. The fixed rate keeps the use of resources comparable over time.
func (e *endurance) repeat(ctx context.Context, name string, clients int, interval time.Duration, step func(client int, random *rand.Rand) error) {
	w := &workload{name: name, lastSuccess: time.Now()}
	e.workloads = append(e.workloads, w)
	for i := range clients {
		random := rand.New(rand.NewPCG(e.Seed, uint64(len(e.workloads)<<8+i)))
		e.tasks.Go(func() {
			for ctx.Err() == nil {
				begun := time.Now()
				if err := step(i, random); errors.Is(err, errViolation) {
					e.fail(fmt.Errorf("workload %q at %s: %w", name, time.Now().Format(time.StampMilli), err))
				} else if ctx.Err() == nil {
					w.record(begun, err)
				}
				sleep(ctx, interval-time.Since(begun))
			}
		})
	}
}

var protocolNames = []string{"gRPC", "HTTP", "Redis"}

func (e *endurance) startWorkloads(ctx context.Context, data ledger) {
	logging.Disable() // go-redis logs every refused connection
	var byNode [][]protocol
	var redisClients []*redis.Client
	for _, n := range e.members {
		r := redis.NewClient(&redis.Options{Addr: n.respAddr, TLSConfig: e.cluster.admin.ClientTLS(), MaxRetries: -1, DialerRetries: 1})
		e.t.Cleanup(func() { _ = r.Close() })
		redisClients = append(redisClients, r)
		byNode = append(byNode, []protocol{grpcProtocol{e.kv, strictQuorum}, httpProtocol{e.https, n.httpAddr}, redisProtocol{r}})
	}
	const clients = 2
	writers := clients * len(protocolNames)
	for p, name := range protocolNames {
		e.repeat(ctx, name, clients, 50*time.Millisecond, func(c int, random *rand.Rand) error {
			keys := data.activeKeys()
			if random.IntN(10) == 0 {
				keys = hotKeys
			}
			return data.rewrite(ctx, random.IntN(keys/writers)*writers+p*clients+c, byNode[random.IntN(len(byNode))][p])
		})
	}
	for _, t := range collectionTypes {
		model := collectionModel{}
		e.repeat(ctx, "Redis "+t.name, 1, 200*time.Millisecond, func(_ int, random *rand.Rand) error {
			return model.step(ctx, redisClients[random.IntN(len(redisClients))], t, random)
		})
	}
	grpcTeller, grpcTxns := &teller{counter: "gRPC transfers"}, &grpcStore{client: e.kv}
	e.repeat(ctx, "gRPC transactions", 1, 200*time.Millisecond, func(_ int, random *rand.Rand) error {
		return grpcTeller.step(grpcTxns, random)
	})
	redisTeller := &teller{counter: "Redis transfers"}
	e.repeat(ctx, "Redis transactions", 1, 200*time.Millisecond, func(_ int, random *rand.Rand) error {
		return redisTeller.step(redisStore{redisClients[random.IntN(len(redisClients))]}, random)
	})
	// Disk use grows unless the nodes reclaim these values.
	e.repeat(ctx, "TTL churn", 2, 50*time.Millisecond, func(_ int, random *rand.Rand) error {
		id := random.Uint64()
		_, err := e.kv.Put(ctx, fmt.Append(nil, "churn", id), ledgerValue(0, id), client.PutOptions{TTL: churnTTL})
		return err
	})
	var guarded resource
	e.repeat(ctx, "locks", 3, time.Second, func(int, *rand.Rand) error {
		lock, err := e.kv.Lock(ctx, []byte("lock"), client.LockOptions{})
		if err != nil {
			return err
		}
		err = guarded.enter(lock.Context(), lock.Token())
		sleep(ctx, 400*time.Millisecond) // long enough that another client is always waiting
		return errors.Join(err, lock.Unlock(ctx))
	})
	e.startFeed(ctx)
}

// resource checks the mutual exclusion and the fencing tokens of a lock.
type resource struct {
	mu     sync.Mutex
	holder context.Context // ends when the latest holder releases or may have lost the lock
	token  uint64
}

func (r *resource) enter(holder context.Context, token uint64) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := context.Cause(holder); err != nil {
		return err
	}
	if held := r.holder != nil && r.holder.Err() == nil; held || token <= r.token {
		return fmt.Errorf("%w: the lock was granted with token %d after token %d (still held: %t)", errViolation, token, r.token, held)
	}
	r.holder, r.token = holder, token
	return nil
}

// feedKey returns the key that expires at the given time. Keys sort by that time.
func feedKey(expires time.Time) string { return fmt.Sprint("feed/", expires.UnixMilli()) }

// startFeed starts the clients that write, list and watch a partition of expiring keys.
func (e *endurance) startFeed(ctx context.Context) {
	kv, prefix := e.open("ordered"), []byte("feed/")
	var acknowledged atomic.Pointer[[]string] // at least those keys that have not expired
	acknowledged.Store(new([]string))
	const interval = 200 * time.Millisecond
	e.repeat(ctx, "ordered puts", 1, interval, func(int, *rand.Rand) error {
		expires, keys := time.Now().Add(churnTTL), *acknowledged.Load()
		_, err := kv.Put(ctx, []byte(feedKey(expires)), prefix, client.PutOptions{Level: strictQuorum, Expires: expires})
		if err == nil {
			acknowledged.Store(new(append(keys[max(0, len(keys)-int(churnTTL/interval)):], feedKey(expires))))
		}
		return err
	})
	read := func(name string, interval time.Duration, list func() ([]*client.Item, error)) {
		e.repeat(ctx, name, 1, interval, func(int, *rand.Rand) error {
			want, begun := *acknowledged.Load(), time.Now()
			items, err := list()
			if err != nil {
				return err
			}
			var got []string
			for _, item := range items {
				got = append(got, string(item.Key))
			}
			return checkListing(got, want, begun, time.Now())
		})
	}
	read("listings", interval, func() (items []*client.Item, err error) {
		err = kv.Scan(ctx, client.ScanOptions{Prefix: prefix}, func(item *client.Item) error {
			items = append(items, item)
			return nil
		})
		return items, err
	})
	next, stop := iter.Pull2(kv.WatchPrefix(ctx, prefix, client.WatchOptions{}))
	e.t.Cleanup(stop)
	read("watch", 0, func() ([]*client.Item, error) {
		items, err, _ := next()
		if err != nil && ctx.Err() == nil {
			err = fmt.Errorf("%w: the watch has ended: %w", errViolation, err)
		}
		return items, err
	})
}

// checkListing checks the result of a listing against the keys that were acknowledged before it
// began.
func checkListing(got, acknowledged []string, begun, ended time.Time) error {
	const clockError = maxClockOffset + goodClockOffset
	previous := feedKey(begun.Add(-clockError))
	for _, key := range got {
		if key <= previous {
			return fmt.Errorf("%w: %s is expired, repeated or out of order: want a key after %s in %v", errViolation, key, previous, got)
		}
		previous = key
	}
	for _, key := range acknowledged {
		if key > feedKey(ended.Add(clockError)) && !slices.Contains(got, key) {
			return fmt.Errorf("%w: %s is missing from %v", errViolation, key, got)
		}
	}
	return nil
}

func TestCheckListing(t *testing.T) {
	now := time.Now()
	expired, a, b := feedKey(now.Add(-time.Second)), feedKey(now.Add(time.Second)), feedKey(now.Add(time.Minute))
	acknowledged := []string{expired, a, b}
	require.NoError(t, checkListing([]string{a, b}, acknowledged, now, now))
	for _, got := range [][]string{nil, {a}, {b}, {b, a}, {a, a, b}, {expired, a, b}} {
		require.ErrorIs(t, checkListing(got, acknowledged, now, now), errViolation, "%v", got)
	}
}

func TestResourceChecksLock(t *testing.T) {
	var r resource
	first, unlock := context.WithCancel(t.Context())
	require.NoError(t, r.enter(first, 5))
	require.ErrorIs(t, r.enter(t.Context(), 6), errViolation, "two holders")
	unlock()
	require.ErrorIs(t, r.enter(t.Context(), 5), errViolation, "a repeated token")
	require.NoError(t, r.enter(t.Context(), 6))
}

func TestWorkloadStalls(t *testing.T) {
	var w workload
	now := time.Now()
	w.record(now, errors.New("unavailable"))
	_, err := w.sample(now)
	require.ErrorContains(t, err, "unavailable")
	w.record(now, nil)
	_, err = w.sample(now.Add(stallTimeout))
	require.NoError(t, err)
}
