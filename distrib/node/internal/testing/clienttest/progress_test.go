package clienttest

import (
	"bytes"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

var (
	counterKey  = []byte("counter")
	linearLevel = client.Level{Consistency: client.Linearizable}
)

// simulatedFault cuts links of one node, in the given directions.
type simulatedFault struct {
	name                                       string
	toPeers, fromPeers, toClients, fromClients bool
}

var simulatedFaults = []simulatedFault{
	{"freeze", true, true, true, true},
	{"partition", true, true, false, false},
	{"outbound partition", true, false, false, false},
	{"inbound partition", false, true, false, false},
	{"lost responses", false, false, true, false},
	{"lost requests", false, false, false, true},
}

func (f simulatedFault) apply(s *simulatedCluster, node uint64) {
	for peer := range s.nodes {
		s.cut[node][peer].Store(f.toPeers)
		s.cut[peer][node].Store(f.fromPeers)
	}
	s.cut[node][clientSide].Store(f.toClients)
	s.cut[clientSide][node].Store(f.fromClients)
}

// timeUpdate adds 1 to the counter, which it pads to size bytes, and returns the time taken. delay
// is the running time of the function that Update calls.
func timeUpdate(t *testing.T, c *client.Client, size int, delay time.Duration) time.Duration {
	began := time.Now()
	_, err := c.Update(t.Context(), counterKey, func(siblings []distrib.Sibling) ([]byte, error) {
		time.Sleep(delay)
		return fmt.Appendf(nil, "%-*d", size, counterOf(siblings)+1), nil
	}, client.UpdateOptions{Level: linearLevel})
	assert.NoError(t, err)
	return time.Since(began)
}

func counterOf(siblings []distrib.Sibling) (n int) {
	for _, s := range siblings {
		n, _ = strconv.Atoi(string(bytes.TrimSpace(s.Value.Data)))
	}
	return n
}

func requireCounter(t *testing.T, c *client.Client, want int) {
	item, err := c.Get(t.Context(), counterKey, client.GetOptions{Level: linearLevel})
	require.NoError(t, err)
	require.Equal(t, want, counterOf(item.Siblings))
}

// TestContendingUpdates checks that none of 64 contending updates fails or takes 5 s of simulated
// time, although one of them is slow to compute its value.
func TestContendingUpdates(t *testing.T) {
	testenv.Slow(t)
	faults := append([]simulatedFault{{name: "healthy"}}, simulatedFaults...)
	for _, fault := range faults[:testenv.Size(0, 2, len(faults))] {
		simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
			var clients []*client.Client
			for range testenv.Size(0, 4, 64) {
				clients = append(clients, s.open())
			}
			timeUpdate(t, clients[0], 0, 0)
			time.AfterFunc(2*time.Second, func() { fault.apply(s, s.owners(counterKey)[0]) })
			var all sync.WaitGroup
			var mu sync.Mutex // guards increments and longest
			increments, longest, stopAt := 1, time.Duration(0), time.Now().Add(5500*time.Millisecond)
			for i := range 64 {
				all.Go(func() {
					for time.Now().Before(stopAt) {
						took := timeUpdate(t, clients[i%len(clients)], 0, map[int]time.Duration{0: 50 * time.Millisecond}[i])
						mu.Lock()
						increments, longest = increments+1, max(longest, took)
						mu.Unlock()
					}
				})
			}
			all.Wait()
			t.Logf("%s: %d updates, the slowest in %s", fault.name, increments, longest)
			require.Less(t, longest, 5*time.Second, fault.name)
			requireCounter(t, clients[0], increments)
			if fault.name == "healthy" {
				require.EqualValues(t, 2, s.prepares.Load(), "the key must keep its first proposer, which prepared one quorum")
				require.Zero(t, s.forwards.Load(), "a client that waits for its turn must not hedge")
			}
		})
	}
}

// TestUpdateFailover checks that no update fails or takes a second of simulated time when one owner
// of the key is frozen or partitioned in the middle of an update.
func TestUpdateFailover(t *testing.T) {
	for i, fault := range simulatedFaults {
		var longest time.Duration
		for run := range testenv.Size(1, 3, 36) {
			simulate(t, uint64(3+2*((i+run)%2)), func(t *testing.T, s *simulatedCluster) {
				c, size := s.open(), []int{register.LargeBytes, 0, 256 << 10}[(run+run/3)%3]
				timeUpdate(t, c, size, 0)
				timeUpdate(t, c, size, 0)
				time.AfterFunc(time.Duration(3+i+run)%15*time.Millisecond, func() { fault.apply(s, s.owners(counterKey)[run%3]) })
				for range 4 {
					longest = max(longest, timeUpdate(t, c, size, 0))
				}
				requireCounter(t, c, 6)
			})
		}
		t.Logf("%s: the slowest update took %s", fault.name, longest)
		require.Less(t, longest, time.Second, fault.name)
	}
}

// TestOversizedKey checks that a key with too many large siblings for a register is refused
// through any node, and that an overwrite repairs it.
func TestOversizedKey(t *testing.T) {
	testenv.Acceptance(t)
	simulate(t, 3, func(t *testing.T, s *simulatedCluster) {
		var record core.Record
		for i := range uint64(7) {
			record = append(record, distrib.Sibling{
				Dot:   vclock.Dot{Actor: vclock.Actor{Node: 9 + i}, Counter: 1},
				Value: distrib.Value{Data: make([]byte, distrib.MaxValueBytes)},
			})
		}
		for _, n := range s.nodes {
			_, err := n.handler.Data.Merge(counterKey, record, core.SyncNow)
			require.NoError(t, err)
		}
		c := s.open()
		_, err := c.PutIfAbsent(t.Context(), counterKey, nil, client.SwapOptions{})
		require.ErrorIs(t, err, client.ErrTooLarge)
		require.ErrorContains(t, err, "outcome FAILED")
		require.Less(t, s.replyBytes.Load(), int64(1<<20), "the owners must refuse without sending the siblings")

		s.cut[clientSide][s.owners(counterKey)[0]].Store(true) // the next requests are forwarded
		_, err = c.Get(t.Context(), counterKey, client.GetOptions{Level: linearLevel})
		require.ErrorIs(t, err, client.ErrTooLarge)
		require.ErrorContains(t, err, "overwrite or delete the key without a context")
		_, err = c.Put(t.Context(), counterKey, []byte("1"), client.PutOptions{Level: linearLevel})
		require.NoError(t, err)
		requireCounter(t, c, 1)
	})
}
