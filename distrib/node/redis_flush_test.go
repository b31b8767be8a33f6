package node

import (
	"context"
	"fmt"
	"net"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/resp"
	"github.com/cambiumdb/cambium/distrib/node/internal/frontend/service"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/transport/peer"
)

// interruptedFlush calls interrupt when a flush is about to delete its first key.
type interruptedFlush struct {
	api.KVServer
	afterScan bool // the flush has already read all keys by then
	interrupt func()
	scans     int
}

func (s *interruptedFlush) Scan(q *api.ScanRequest, stream api.KV_ScanServer) error {
	s.scans++
	if s.scans == 2 && !s.afterScan {
		s.interrupt()
	}
	all := &api.ScanResponse{}
	err := s.KVServer.Scan(q, service.ScanStream(stream.Context(), func(r *api.ScanResponse) error {
		all.Entries = append(all.Entries, r.Entries...)
		return nil
	}))
	if err != nil {
		return err
	}
	if s.scans == 2 && s.afterScan {
		s.interrupt()
	}
	return stream.Send(all)
}

// serveRedis starts another Redis server for n, which uses kv, and returns its address.
func serveRedis(t *testing.T, n *Node, kv api.KVServer) string {
	o := n.respOptions()
	o.Service = kv
	s := resp.New(o)
	t.Cleanup(s.Close)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	go s.Serve(l)
	return l.Addr().String()
}

// redisSession returns a function that runs a command, and returns its reply or error as text.
func redisSession(t *testing.T, addr string, database int, level string) func(args ...any) string {
	c := redis.NewClient(&redis.Options{Addr: addr, DB: database, ReadTimeout: -1, OnConnect: func(ctx context.Context, c *redis.Conn) error {
		return c.Do(ctx, "cambium.consistency", level).Err()
	}})
	t.Cleanup(func() { _ = c.Close() })
	return func(args ...any) string {
		reply, err := c.Do(t.Context(), args...).Result()
		if err != nil {
			return err.Error()
		}
		return fmt.Sprint(reply)
	}
}

// TestFlushSeparatesEarlierAndLaterWrites flushes on a node with a fast clock, while a node with a
// slow clock takes the later writes. The former can reach the latter only through a relay.
func TestFlushSeparatesEarlierAndLaterWrites(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.RESP = "127.0.0.1:0" }}
	c.init(t, 3)
	c.awaitRegisters()
	fast, slow := c.nodes["n1"], c.nodes["n3"]
	fast.faults.SetClockOffset(200 * time.Millisecond)
	slow.faults.SetClockOffset(-200 * time.Millisecond)
	direct, err := fast.conns.get(slow.Addr(), fast.cfg)
	require.NoError(t, err)
	require.NoError(t, direct.Close())
	for i, test := range []struct {
		level, resolver, promote string
		afterScan                bool
		ahead                    time.Duration // of one old value
	}{
		{"linearizable", "", "", true, time.Hour},
		{"quorum", "", "", false, time.Second},
		{"linearizable", "last-write-wins", "", true, 0},
		{"quorum", "", "always", true, 0},
	} {
		name := fmt.Sprint("redis-db", i+1)
		c.createNamespace(&api.Namespace{Name: name, Resolver: test.resolver, Promote: test.promote})
		ns, err := fast.view().Topology.Namespaces.Find(name)
		require.NoError(t, err)
		addSibling := func(key, value string, at time.Time) {
			v := distrib.Sibling{Value: distrib.Value{Data: []byte(value), Time: distrib.TimestampOf(at)}}
			v.Dot = vclock.Dot{Node: 99, ActorEpoch: 1, Counter: 1}
			page := []core.PageEntry{{Key: ns.Stored([]byte(key)), Record: core.Record{v}}}
			assert.NoError(t, slow.server.Rebalancer.Deliver(t.Context(), 0, page))
		}
		later := redisSession(t, slow.RESPAddr(), i+1, test.level)
		want := map[string]string{"new": "later", "set": "later", "incr": "1", "append": "later"}
		kv := &interruptedFlush{KVServer: fast.server.Service, afterScan: test.afterScan, interrupt: func() {
			assert.Equal(t, "OK", later("mset", "new", "later", "set", "later"))
			assert.Equal(t, "1", later("incr", "incr"))
			assert.Equal(t, "5", later("append", "append", "later"))
			assert.Equal(t, "0", later("expire", "expire", 1000))
			assert.Equal(t, "0", later("exists", "expire"))
			assert.Equal(t, "ERR no such key", later("rename", "rename", "renamed"))
			if test.promote == "" {
				addSibling("sibling", "later", slow.server.Time.Wall())
			}
		}}
		if test.promote == "" {
			want["sibling"] = "later"
		}
		flusher := redisSession(t, serveRedis(t, fast, kv), i+1, test.level)
		require.Equal(t, "OK", flusher("mset", "untouched", 7, "set", 7, "incr", 7, "append", 7, "expire", 7, "rename", 7, "sibling", 7))
		addSibling("ahead", "7", time.Now().Add(test.ahead))
		require.Equal(t, "OK", flusher("flushdb"))

		got := map[string]string{}
		require.NoError(t, slow.server.Service.Scan(&api.ScanRequest{Namespace: name}, service.ScanStream(t.Context(), func(r *api.ScanResponse) error {
			for _, e := range r.Entries {
				for _, v := range e.Siblings {
					got[string(e.Key)] += string(v.Value)
				}
			}
			return nil
		})))
		require.Equal(t, want, got, "%+v", test)
	}
}

func TestAnnouncementLimitsRelays(t *testing.T) {
	t.Parallel()
	c := &testCluster{}
	c.init(t, 1)
	n := c.nodes["n1"]
	q := &peer.AnnounceFlushRequest{ClusterId: n.ClusterID(), Id: 1, RelayTo: make([]uint64, 1000)}
	r, err := flushServer{n: n}.AnnounceFlush(t.Context(), q)
	require.NoError(t, err)
	// Unaware is ahead of the clock just after a start.
	require.LessOrEqual(t, r.Clock, max(r.Unaware, uint64(n.server.Clock.Tick())), "a failed relay would have raised the clock")
}
