package quorum

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// liveValues returns the live values that a scan finds, by key.
func liveValues(t *testing.T, co *Coordinator, r int) map[string]string {
	found := map[string]string{}
	require.NoError(t, co.Scan(t.Context(), ScanOptions{R: r, Now: 1}, func(key []byte, r core.Record) error {
		found[string(key)] = texts(r)
		return nil
	}))
	return found
}

// rejectPaxos makes all nodes reject or serve Paxos requests, once the background work has ended.
func (c *cluster) rejectPaxos(reject bool) {
	c.wait()
	c.mu.Lock()
	defer c.mu.Unlock()
	for id := range c.nodes {
		c.rejectsPaxos[id] = reject
	}
}

// TestReadsSeeLinearizableWrites reads each write at once, although no owner learns of it: the
// first write of a key, an update that skips an owner, and a delete.
func TestReadsSeeLinearizableWrites(t *testing.T) {
	for _, nodes := range []uint64{1, 2, 3, 5} {
		for _, r := range []int{0, All} {
			synctest.Test(t, func(t *testing.T) {
				c := newClusterOf(t, nodes, nodes)
				c.losesCommits = true
				write := func(key string, op register.Operation) {
					_, err := c.server(1).opts.Linear.Operate(t.Context(), []byte(key), op)
					require.NoError(t, err)
				}
				remove := register.Operation{Kind: register.Put, Value: distrib.Value{Deleted: true}}
				for id := uint64(1); id <= nodes; id++ {
					key := fmt.Sprint("key ", id)
					for _, op := range []register.Operation{registerPut("red"), registerPut("blue"), remove} {
						write(key, op)
						got, err := c.server(id).Get(t.Context(), []byte(key), ReadOptions{R: r})
						require.NoError(t, err)
						require.Len(t, got.Record, 1)
						require.Equal(t, string(op.Value.Data), texts(got.Record), "%d nodes, R=%d", nodes, r)
					}
				}
				write("k", registerPut("red"))
				require.Equal(t, map[string]string{"k": "red"}, liveValues(t, c.server(nodes), r))
				write("k", remove)
				require.Empty(t, liveValues(t, c.server(nodes), r))
				c.wait()
			})
		}
	}
}

// TestUnlearnedWriteAfterCrash checks that a write that only the acceptors hold survives their
// crash, that a read fails unless it can confirm the write, and that one read repairs the records.
func TestUnlearnedWriteAfterCrash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, key := newClusterOf(t, 1, 3), []byte("k")
		c.putLinearizable("k", "red")
		c.putLinearizable("k", "blue")
		for id, n := range c.nodes {
			n.store = n.store.Crash(0) // loses the learned record
			c.start(id)
		}
		clear(c.servers)
		co := c.server(1)

		c.rejectPaxos(true)
		_, err := co.Get(t.Context(), key, ReadOptions{})
		var e *coordinator.Error
		require.ErrorAs(t, err, &e)
		require.Equal(t, coordinator.Failed, e.Outcome)
		require.ErrorIs(t, err, ErrUnconfirmed)
		require.ErrorIs(t, co.Scan(t.Context(), ScanOptions{}, func([]byte, core.Record) error { return nil }), ErrUnconfirmed)
		ctx, cancel := context.WithTimeout(t.Context(), 15*time.Millisecond)
		defer cancel()
		_, err = co.Get(ctx, key, ReadOptions{})
		require.ErrorIs(t, err, context.DeadlineExceeded)
		_, err = co.Get(t.Context(), key, ReadOptions{R: 1})
		require.NoError(t, err, "a read of one replica does not need the register")

		for _, reject := range []bool{false, true} {
			c.rejectPaxos(reject)
			got, err := co.Get(t.Context(), key, ReadOptions{})
			require.NoError(t, err)
			require.Equal(t, "blue", texts(got.Record))
		}
		c.wait()
		require.Zero(t, co.Load().Operations)
	})
}

// TestUnlearnedWriteReachesAllOwners reads a write that no owner has learned. Every owner must then
// have it, or the key must be dirty.
func TestUnlearnedWriteReachesAllOwners(t *testing.T) {
	for _, tc := range []struct{ down, wait bool }{{}, {down: true}, {wait: true}} {
		synctest.Test(t, func(t *testing.T) {
			c, key := newClusterOf(t, 1, 3), []byte("k")
			c.losesCommits = true
			c.putLinearizable("k", "red")
			clear(c.dirty)
			c.down[3] = tc.down
			_, err := c.server(1).Get(t.Context(), key, ReadOptions{Repair: tc.wait})
			require.NoError(t, err)
			c.wait()
			if tc.down || tc.wait {
				require.True(t, c.dirty["k"])
			} else {
				require.Equal(t, "red", texts(c.convergedRecord("k")))
			}
		})
	}
}

// TestReadDecided checks that the read of a repair leaves its key clean. Otherwise the repair of a
// busy key would never end.
func TestReadDecided(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co, key := c.server(c.ownersOf("k")[0]), []byte("k")
		_, err := co.opts.Linear.Operate(t.Context(), key, registerPut("red")) // its commit is delayed
		require.NoError(t, err)
		got, err := co.ReadDecided(t.Context(), key)
		require.NoError(t, err)
		require.Equal(t, "red", texts(got))
		c.wait()
		require.Empty(t, c.dirty)
	})
}

// TestUnlearnedAndEventualWrite checks that a read merges the register's value with an eventual
// write that only one replica has.
func TestUnlearnedAndEventualWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, key := newClusterOf(t, 1, 3), []byte("k")
		c.losesCommits = true
		c.putLinearizable("k", "red")
		last := c.ownersOf("k")[2]
		_, err := c.nodes[last].Data.Merge(key, core.Record{{Dot: dotOf("a"), Value: value("blue")}}, core.SyncNow)
		require.NoError(t, err)
		c.rejectsPaxos[last] = true
		got, err := c.server(1).Get(t.Context(), key, ReadOptions{R: All})
		require.NoError(t, err)
		require.Equal(t, "red blue", texts(got.Record))
		c.wait()
	})
}

// TestFailedProposalIsSuperseded checks that a value that only one owner has accepted is never
// returned, and does not send every later read through the register.
func TestFailedProposalIsSuperseded(t *testing.T) {
	for _, before := range []string{"", "red"} {
		synctest.Test(t, func(t *testing.T) {
			c, key := newClusterOf(t, 1, 3), []byte("k")
			if before != "" {
				c.putLinearizable("k", before)
			}
			time.Sleep(time.Second)
			last := c.ownersOf("k")[2]
			ballot := register.Ballot{Time: distrib.TimestampOf(time.Now()), Node: 9, Incarnation: 1}
			lost := register.Value{Record: core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{ActorEpoch: 1}, Counter: 1}, Value: value("lost")}}}
			for id, n := range c.nodes {
				q := &register.Request{Kind: register.Prepare, Ballot: ballot}
				if id == last {
					q.Kind, q.Value = register.Accept, lost
				}
				_, _, err := n.Data.Step(key, 0, 0, q)
				require.NoError(t, err)
			}
			c.rejectsPaxos[last] = true
			for range 2 {
				got, err := c.server(1).Get(t.Context(), key, ReadOptions{R: All})
				require.NoError(t, err)
				require.Equal(t, before, texts(got.Record))
				c.rejectPaxos(true)
			}
		})
	}
}

// TestScanReservesForUnlearnedWrites scans large values that the pages of the replicas lack.
func TestScanReservesForUnlearnedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.losesCommits = true
		want, found, reserved := map[string]int{}, map[string]int{}, 0
		for i := range 300 {
			key := fmt.Sprint("key ", i)
			want[key] = 1 + i%3*1000
			c.putLinearizable(key, strings.Repeat("v", want[key]))
		}
		o := ScanOptions{MaxRecordBytes: 100, Reserve: func(bytes int) error {
			reserved = bytes - maxScanReplyBytes
			return nil
		}}
		require.NoError(t, c.server(1).Scan(t.Context(), o, func(key []byte, r core.Record) error {
			require.LessOrEqual(t, len(texts(r)), reserved)
			found[string(key)] += len(texts(r))
			return nil
		}))
		require.Equal(t, want, found)
		c.wait()
	})
}
