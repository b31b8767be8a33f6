package resp

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/logging"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// lateService applies a swap at once, and answers after a delay that depends on the key.
type lateService struct {
	*mapService
	delays map[string]time.Duration
}

func (s lateService) CompareAndSwap(ctx context.Context, q *api.CompareAndSwapRequest) (*api.CompareAndSwapResponse, error) {
	defer time.Sleep(s.delays[string(q.Key)])
	return s.mapService.CompareAndSwap(ctx, q)
}

// TestFailoverRepeatsNoWrite runs go-redis with its default retries against two servers. Its
// commands arrive at random times, so its pool dials, and asks for the master, while other
// commands are in flight.
func TestFailoverRepeatsNoWrite(t *testing.T) {
	logging.Disable()
	const commands = 120
	problem := func(s *Server, d Endpoints) {
		d.Self.Healthy = false
		s.SetEndpoints(d)
	}
	problemAndFailure := func(s *Server, d Endpoints) {
		s.SetEndpoints(Endpoints{Self: d.Self, Others: append(d.Others, Endpoint{"c", "db3:1", true, true})})
		problem(s, d)
	}
	minority := func(s *Server, d Endpoints) {
		d.InMinority = true
		s.SetEndpoints(d)
	}
	stop := func(s *Server, _ Endpoints) { s.Close() }
	for seed, test := range []struct {
		name, level   string
		before, fault func(*Server, Endpoints)
	}{
		{"stop", "linearizable", (*Server).SetEndpoints, stop},
		{"problem", "linearizable", (*Server).SetEndpoints, problem},
		{"problem at level one", "one", (*Server).SetEndpoints, problem},
		{"problem while a third node fails", "linearizable", (*Server).SetEndpoints, problemAndFailure},
		{"minority", "linearizable", (*Server).SetEndpoints, minority},
		{"recovery", "linearizable", problem, (*Server).SetEndpoints},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			random := rand.New(rand.NewPCG(uint64(seed), 0))
			service := lateService{newMapService(), map[string]time.Duration{}}
			for i := range commands {
				service.delays[fmt.Sprint(i)] = time.Duration(random.IntN(5*(i+1))) * time.Millisecond
			}
			first, a := listen(t, service, "a")
			second, b := listen(t, service, "b")
			second.SetEndpoints(Endpoints{Self: b, Others: []Endpoint{a}})
			healthy := Endpoints{Self: a, Others: []Endpoint{b}}
			test.before(first, healthy)

			client := redis.NewFailoverClient(&redis.FailoverOptions{
				MasterName: masterName, SentinelAddrs: []string{a.Addr}, PoolSize: commands, ReadTimeout: -1,
				Dialer: func(ctx context.Context, network, addr string) (net.Conn, error) {
					time.Sleep(20 * time.Millisecond) // lets a dial span the fault
					return new(net.Dialer).DialContext(ctx, network, addr)
				},
				OnConnect: func(ctx context.Context, c *redis.Conn) error {
					return c.Do(ctx, "cambium.consistency", test.level).Err()
				},
			})
			defer client.Close()
			require.NoError(t, client.Ping(t.Context()).Err())
			require.Eventually(t, first.hasSubscribers, time.Minute, time.Millisecond)
			var running sync.WaitGroup
			for i := range commands {
				if i == commands/2 {
					running.Go(func() { test.fault(first, healthy) })
				}
				running.Go(func() {
					value, err := client.Incr(t.Context(), fmt.Sprint(i)).Result()
					if err != nil { // every attempt has met a closing connection
						assert.False(t, service.has(fmt.Sprint(i)), "key %d was written: %v", i, err)
						return
					}
					assert.EqualValues(t, 1, value, "key %d", i)
				})
				time.Sleep(time.Duration(random.IntN(20)) * time.Millisecond)
			}
			running.Wait()
			require.NoError(t, client.Ping(t.Context()).Err())
		})
	}
}

// listen starts a server on a loopback port.
func listen(t *testing.T, service api.KVServer, name string) (*Server, Endpoint) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := New(Options{Service: service, Now: func() (time.Time, error) { return time.Now(), nil }, Memory: admission.NewBudget(48 << 20)})
	var serving sync.WaitGroup
	serving.Go(func() { s.Serve(admission.Limit(l, admission.Limits{Unauthenticated: 1000, Authenticated: 1000})) })
	t.Cleanup(serving.Wait)
	t.Cleanup(s.Close)
	return s, Endpoint{Name: name, Addr: l.Addr().String(), Up: true, Healthy: true}
}

func (s *Server) hasSubscribers() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return len(s.subscribers) > 0
}
