package service

import (
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// plant stores concurrent versions of a key on all nodes, as the healing of a partition would. The
// versions have increasing timestamps.
func (c *cluster) plant(t *testing.T, key []byte, values ...distrib.Value) {
	var record core.Record
	for i, v := range values {
		v.Time = distrib.Timestamp(i + 1)
		record = append(record, distrib.Sibling{
			Dot:   vclock.Dot{Actor: vclock.Actor{Node: 9, ActorEpoch: uint64(i)}, Counter: 1},
			Value: v,
		})
	}
	for _, n := range c.nodes {
		_, err := n.Data.Merge(key, record, core.SyncLater)
		require.NoError(t, err)
	}
}

// At the limit and above it, only a write with a stale context is refused, and only while the
// siblings have not expired.
func TestSiblingLimit(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	do := c.sender(t)
	all := level(api.Consistency_ALL)
	for _, kind := range []string{"eventual", "linearizable"} {
		for _, rescue := range []string{"no context", "current context", "expiry"} {
			key := []byte(kind + " " + rescue)
			stale := do(get(&api.GetRequest{Key: key})).GetGet().Context
			siblings := make([]distrib.Value, distrib.MaxSiblings+5)
			for i := range siblings {
				siblings[i] = distrib.Value{Data: []byte("old")}
				if rescue == "expiry" {
					siblings[i].Expires = 1
				}
			}
			c.plant(t, key, siblings...)
			read := &api.GetRequest{Key: key, Level: all}
			if kind == "linearizable" {
				read.Level = linearLevel
			}
			current := do(get(read)).GetGet().Context
			write := &api.PutRequest{Key: key, Value: []byte("new"), Context: stale, Level: all}
			if rescue != "expiry" {
				require.Equal(t, api.ReasonTooManySiblings, do(put(write)).GetFailure().GetReason(), "%s", key)
			}
			switch rescue {
			case "no context":
				write.Context = nil
			case "current context":
				write.Context = current
			}
			r := do(put(write))
			require.EqualValues(t, 1, r.GetPut().GetSiblings(), "%s: %v", key, r)
			require.Equal(t, []string{"new"}, values(do(get(read))), "%s", key)
		}
	}
}

// TestPutDoesNotCountExpiryTombstones lets a linearizable get replace an expired value with a
// tombstone between the reservation of a put and its store. Gets hide that tombstone, so the put
// must not report it as a sibling.
func TestPutDoesNotCountExpiryTombstones(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key, all := []byte("k"), level(api.Consistency_ALL)
		read := get(&api.GetRequest{Key: key, Level: all})
		stale := do(read).GetGet().Context
		c.plant(t, key, distrib.Value{Data: []byte("old"), Expires: 1})
		first := withTicket(t, do, &api.PutRequest{Key: key, Value: []byte("a"), Context: stale, Level: all})
		second := withTicket(t, do, &api.PutRequest{Key: key, Value: []byte("b"), Context: stale, Level: all})
		require.Empty(t, values(do(get(&api.GetRequest{Key: key, Level: linearLevel}))))
		time.Sleep(time.Second) // the replicas learn the tombstone
		for _, n := range c.nodes {
			record, err := n.Data.Read(key)
			require.NoError(t, err)
			require.Len(t, record, 1)
			require.True(t, core.IsExpiryTombstone(&record[0].Value))
		}

		require.EqualValues(t, 1, do(put(first)).GetPut().GetSiblings())
		require.EqualValues(t, 1, do(put(first)).GetPut().GetSiblings(), "retry")
		require.Equal(t, []string{"a"}, values(do(read)))
		require.EqualValues(t, 2, do(put(second)).GetPut().GetSiblings(), "concurrent put")
		require.Equal(t, []string{"a", "b"}, values(do(read)))
	})
}

func TestLastWriteWins(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	ns := core.Namespace{Name: "lww", Resolver: "last-write-wins"}
	c.server.opts.Node.Topology().Namespaces = core.Namespaces{ns}
	do := c.sender(t)
	all, live, deleted := level(api.Consistency_ALL), []byte("live"), []byte("deleted")
	read := func(key []byte) *api.SessionResponse {
		return do(get(&api.GetRequest{Namespace: ns.Name, Key: key, Level: all}))
	}
	stale := do(get(&api.GetRequest{Namespace: ns.Name, Key: []byte("k")})).GetGet().Context
	c.plant(t, ns.Stored(live), distrib.Value{Data: []byte("a")}, distrib.Value{Deleted: true}, distrib.Value{Data: []byte("b")})
	c.plant(t, ns.Stored(deleted), distrib.Value{Data: []byte("a")}, distrib.Value{Deleted: true})
	require.Equal(t, []string{"b"}, values(read(live)))
	require.Empty(t, read(deleted).GetGet().Siblings)

	stream, err := c.client.Scan(t.Context(), &api.ScanRequest{Namespace: ns.Name})
	require.NoError(t, err)
	var entries []*api.ScanEntry
	for page, err := stream.Recv(); err != io.EOF; page, err = stream.Recv() {
		require.NoError(t, err)
		entries = append(entries, page.Entries...)
	}
	require.Len(t, entries, 1)
	require.Equal(t, read(live).GetGet().Siblings, entries[0].Siblings)

	for _, q := range []*api.CompareAndSwapRequest{
		{Namespace: ns.Name, Key: live, Expect: &api.CompareAndSwapRequest_ExpectValue{ExpectValue: []byte("b")}},
		{Namespace: ns.Name, Key: deleted, Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}},
	} {
		require.True(t, do(swap(q)).GetCompareAndSwap().GetSwapped(), "%s", q.Key)
	}

	for range 3 {
		require.NotNil(t, do(put(&api.PutRequest{Namespace: ns.Name, Key: []byte("k"), Context: stale, Level: all})).GetPut())
	}
	record, err := c.nodes[1].Data.Read(ns.Stored([]byte("k")))
	require.NoError(t, err)
	require.Len(t, record, 1, "a stale context must not add siblings")
}
