package sim

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// load sends operations to a cluster whose nodes have one slow CPU each. Its clients do not retry,
// and shed nothing themselves.
type load struct {
	*script
	level    api.Consistency
	timeout  time.Duration
	keys     int
	tally    *loadTally // receives the operations that end from now on
	rejected [][]byte   // the keys of the rejected writes
}

type loadTally struct {
	latencies        []time.Duration // of the successful operations
	rejected, failed int
	slowestRejection time.Duration
}

func (t *loadTally) p99() time.Duration {
	slices.Sort(t.latencies)
	return t.latencies[len(t.latencies)*99/100]
}

func newLoad(t *testing.T, level api.Consistency) *load {
	l := &load{script: newScriptOf(t, 5, core.SyncNow, time.Millisecond), level: level, timeout: 5 * time.Second, tally: &loadTally{}}
	for _, n := range l.nodes {
		n.store.OnChange = nil // the history knows nothing of these writes
	}
	return l
}

// call sends one request to a node. Accepting and rejecting it both cost some CPU time.
func (l *load) call(parent context.Context, p *process, q *api.SessionRequest, done func(*api.SessionResponse)) {
	p.useCPU(l.requestCost / 10)
	ctx := &deadlineContext{parent, p, p.monotonic().Add(l.timeout)}
	cancel := p.Service.Start(ctx, q, func(r *api.SessionResponse) { l.after(l.delay(), func() { done(r) }) })
	p.after(l.timeout, func() { cancel(context.DeadlineExceeded) })
}

// operate starts a get or, three times in ten, a put of a new key.
func (l *load) operate(then func()) {
	l.keys++
	key, level, began := fmt.Appendf(nil, "load%d", l.keys), &api.Level{Consistency: l.level}, l.now
	p, write := l.nodes[l.rng.IntN(len(l.nodes))].process, l.chance(300)
	done := func(r *api.SessionResponse) {
		f, t := r.GetFailure(), l.tally
		switch {
		case f == nil:
			t.latencies = append(t.latencies, l.now-began)
		case f.Reason == api.ReasonOverloaded && f.Outcome == api.Failure_FAILED:
			t.rejected, t.slowestRejection = t.rejected+1, max(t.slowestRejection, l.now-began)
			if write {
				l.rejected = append(l.rejected, key)
			}
		default:
			t.failed++
		}
		then()
	}
	put := func(ticket []byte) {
		q := &api.PutRequest{Key: key, Value: key, Level: level, Ticket: ticket}
		l.call(context.Background(), p, &api.SessionRequest{Op: &api.SessionRequest_Put{Put: q}}, done)
	}
	digest := sha256.Sum256(key)
	switch {
	case !write:
		l.call(context.Background(), p, &api.SessionRequest{Op: &api.SessionRequest_Get{Get: &api.GetRequest{Key: key, Level: level}}}, done)
	case l.level == api.Consistency_LINEARIZABLE:
		put(nil)
	default:
		reserve := &api.ReserveRequest{Key: key, Level: level, ValueSha256: digest[:]}
		l.call(context.Background(), p, &api.SessionRequest{Op: &api.SessionRequest_Reserve{Reserve: reserve}}, func(r *api.SessionResponse) {
			if r.GetFailure() != nil {
				done(r)
				return
			}
			put(r.GetReserve().GetTicket())
		})
	}
}

// closedLoop runs a number of clients, each with one operation at a time.
func (l *load) closedLoop(clients int, length time.Duration) *loadTally {
	end, t := l.now+length, &loadTally{}
	var next func()
	next = func() {
		if l.now < end {
			l.operate(next)
		}
	}
	l.tally = t
	for range clients {
		next()
	}
	l.run(end)
	l.tally = &loadTally{}
	return t
}

// openLoop starts rate operations per second, at random times.
func (l *load) openLoop(rate int, length time.Duration) *loadTally {
	l.tally = &loadTally{}
	for range rate * int(length/time.Second) {
		l.after(l.between(0, length), func() { l.operate(func() {}) })
	}
	l.run(l.now + length)
	return l.tally
}

// capacity returns the operations per second that the cluster serves without a long queue.
func (l *load) capacity() int {
	l.closedLoop(100, time.Second/2)
	l.run(l.now + time.Second)
	rate := len(l.closedLoop(100, time.Second).latencies)
	l.run(l.now + time.Second)
	return rate
}

// overload offers twice the capacity, and returns the share of the capacity that succeeds.
func (l *load) overload(capacity int) (share float64, t *loadTally) {
	l.openLoop(2*capacity, 5*time.Second)
	t = l.openLoop(2*capacity, 3*time.Second)
	return float64(len(t.latencies)) / float64(3*capacity), t
}

// TestSheddingSparesWorkInProgress sends swaps that expect WrittenBy, and continuations, during an
// overload. Most of them are forwarded.
func TestSheddingSparesWorkInProgress(t *testing.T) {
	const swaps = 60
	l := newLoad(t, api.Consistency_LINEARIZABLE)
	succeeded := 0
	for i := range swaps {
		ctx := context.Background()
		q := &api.CompareAndSwapRequest{Key: fmt.Append(nil, "spared", i)}
		q.Expect = &api.CompareAndSwapRequest_ExpectWrittenBy{ExpectWrittenBy: []byte("an ID of a write")}
		if i%2 == 0 {
			ctx = admission.WithContinuation(ctx)
			q.Expect = &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
		}
		l.after(l.between(time.Second, 4*time.Second), func() {
			request := &api.SessionRequest{Op: &api.SessionRequest_CompareAndSwap{CompareAndSwap: q}}
			l.call(ctx, l.nodes[i%len(l.nodes)].process, request, func(r *api.SessionResponse) {
				require.Nil(t, r.GetFailure())
				succeeded++
			})
		})
	}
	require.Greater(t, l.openLoop(1800, 4*time.Second).rejected, 900)
	l.run(l.now + l.timeout)
	require.Equal(t, swaps, succeeded)
}

// TestOverloadShedsLoad offers twice the capacity at each consistency level.
func TestOverloadShedsLoad(t *testing.T) {
	for _, level := range []api.Consistency{api.Consistency_ONE, api.Consistency_QUORUM, api.Consistency_ALL, api.Consistency_LINEARIZABLE} {
		t.Run(level.String(), func(t *testing.T) {
			if level == api.Consistency_ONE || level == api.Consistency_ALL {
				testenv.Acceptance(t)
			}
			l := newLoad(t, level)
			capacity := l.capacity()
			share, got := l.overload(capacity)
			t.Logf("capacity %d/s; at twice that, %.2f of it succeeds with a p99 of %s; %d rejected, %d failed",
				capacity, share, got.p99(), got.rejected, got.failed)
			require.GreaterOrEqual(t, share, 0.8)
			require.Zero(t, got.failed)
			require.Less(t, got.slowestRejection, 500*time.Millisecond) // a forwarded operation waits in one queue

			l.openLoop(capacity/2, 2*time.Second)
			got = l.openLoop(capacity/2, time.Second)
			require.Zero(t, got.rejected+got.failed)
			require.Less(t, got.p99(), 100*time.Millisecond)
			require.NotEmpty(t, l.rejected)
			for _, key := range l.rejected {
				for _, n := range l.owners(key) {
					require.Empty(t, must(n.data(key)), "a rejected write was stored")
					require.Zero(t, registerOn(n.store, key), "a rejected write was begun")
				}
			}
		})
	}
}

// TestOverloadLatency checks the latency goal on a cluster that is as fast as a small real one. The
// measurement starts after the onset, and lasts as long as a step of the mission.
func TestOverloadLatency(t *testing.T) {
	testenv.Acceptance(t)
	l := newLoad(t, api.Consistency_QUORUM)
	l.requestCost /= 5
	capacity := l.capacity()
	l.openLoop(2*capacity, 2*time.Second)
	got := l.openLoop(2*capacity, 15*time.Second)
	t.Logf("capacity %d/s; at twice that, %d/s succeed with a p99 of %s", capacity, len(got.latencies)/15, got.p99())
	require.GreaterOrEqual(t, len(got.latencies)/15, capacity*8/10)
	require.Less(t, got.p99(), 250*time.Millisecond)
}

// TestLoadBelowCapacityIsNotShed checks the cases in which latency is high without an overload.
func TestLoadBelowCapacityIsNotShed(t *testing.T) {
	for name, slowDown := range map[string]func(*load){
		"one node pauses": func(l *load) { l.injectFor(pause, l.a, 3*time.Second) },
		"all disks slow":  func(l *load) { l.maxSyncTime = 200 * time.Millisecond },
		"long links":      func(l *load) { l.maxDelay = 100 * time.Millisecond },
	} {
		t.Run(name, func(t *testing.T) {
			l := newLoad(t, api.Consistency_LINEARIZABLE)
			l.requestCost /= 4
			l.openLoop(1000, time.Second)
			slowDown(l)
			require.Zero(t, l.openLoop(1000, 3*time.Second).rejected)
		})
	}
	t.Run("many clients", func(t *testing.T) {
		l := newLoad(t, api.Consistency_QUORUM)
		l.requestCost /= 2
		got := l.closedLoop(1000, 3*time.Second)
		require.Zero(t, got.rejected+got.failed)
	})
}
