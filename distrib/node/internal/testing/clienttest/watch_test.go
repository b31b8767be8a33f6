package clienttest

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// watchedBytes is the size of each watched value. The other traffic of a step is far smaller.
const watchedBytes = 32 << 10

// watchTest follows a watch, and counts the values that move for it.
type watchTest struct {
	*simulatedCluster
	writer *client.Client
	state  atomic.Value // the latest one, as a string
}

func simulateWatch(t *testing.T, name string, test func(w *watchTest)) {
	t.Run(name, func(t *testing.T) {
		simulate(t, 3, func(_ *testing.T, s *simulatedCluster) {
			test(&watchTest{simulatedCluster: s, writer: s.openOrdered()})
		})
	})
}

func (s *simulatedCluster) openOrdered() *client.Client {
	return s.openWith(client.Options{Namespace: orderedNamespace})
}

// storedOrdered returns the stored form of a key in orderedNamespace.
func storedOrdered(key string) []byte {
	return (&core.Namespace{Name: orderedNamespace, Ordered: true}).Stored([]byte(key))
}

func (w *watchTest) put(key, letter string, o client.PutOptions) *client.Put {
	p, err := w.writer.Put(w.t.Context(), []byte(key), bytes.Repeat([]byte(letter), watchedBytes), o)
	require.NoError(w.t, err)
	return p
}

func (w *watchTest) delete(key string, o client.DeleteOptions) {
	_, err := w.writer.Delete(w.t.Context(), []byte(key), o)
	require.NoError(w.t, err)
}

// report records a letter for each sibling, or "-" for a tombstone. It then overwrites the items,
// as their owner may.
func (w *watchTest) report(items ...*client.Item) {
	var words []string
	for _, item := range items {
		var letters []byte
		for _, s := range item.Siblings {
			letters = append(letters, append(s.Value.Data, '-')[0])
			clear(s.Value.Data)
		}
		slices.Sort(letters)
		words = append(words, string(letters))
		clear(item.Key)
		clear(item.Context)
		clear(item.Siblings)
	}
	w.state.Store(strings.Join(words, " "))
}

func (w *watchTest) followKey(key string, level client.Level) {
	states := w.openOrdered().Watch(w.t.Context(), []byte(key), client.WatchOptions{Level: level})
	go states(func(item *client.Item, err error) bool {
		if err == nil {
			w.report(item)
		}
		return true
	})
}

// expectState lets ten seconds pass and checks the state. It returns the number of values that
// clients have received since the last call.
func (w *watchTest) expectState(state string) (received int64) {
	w.t.Helper()
	time.Sleep(10 * time.Second)
	require.Equal(w.t, state, w.state.Load())
	return w.clientBytes.Swap(0) / watchedBytes
}

// expect checks the state and the received values. It returns the number of values in the replies
// of replicas.
func (w *watchTest) expect(state string, received int64) (read int64) {
	w.t.Helper()
	require.Equal(w.t, received, w.expectState(state), "values sent to the client")
	return (w.recordBytes.Swap(0) + w.replyBytes.Swap(0)) / watchedBytes
}

// failOver cuts the clients off from the node on which the watch waits.
func (w *watchTest) failOver() {
	first := w.owners(storedOrdered("p/"))[0]
	w.cut[clientSide][first].Store(true)
	w.cut[first][clientSide].Store(true)
}

func TestPrefixWatchMovesOnlyChangedValues(t *testing.T) {
	for _, consistency := range []client.Consistency{client.One, client.Quorum, client.All} {
		simulateWatch(t, fmt.Sprint(consistency), func(w *watchTest) {
			// A get that races with the write may read the changed key on each replica.
			expect := func(state string, values int64) {
				w.t.Helper()
				require.LessOrEqual(w.t, w.expect(state, values), 3*values, "values read from replicas")
			}
			first := w.put("p/1", "a", client.PutOptions{})
			w.put("p/3", "b", client.PutOptions{})
			w.put("p/4", "c", client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
			time.Sleep(time.Second)
			states := w.openOrdered().WatchPrefix(w.t.Context(), []byte("p/"), client.WatchOptions{Level: client.Level{Consistency: consistency}})
			go states(func(items []*client.Item, _ error) bool {
				w.report(items...)
				return true
			})
			w.expect("a b c", 3)
			expect("a b c", 0)
			w.put("p/2", "d", client.PutOptions{TTL: 15 * time.Second})
			expect("a d b c", 1)
			expect("a b c", 0)
			w.put("p/1", "e", client.PutOptions{})
			expect("e b c", 1)
			w.put("p/1", "f", client.PutOptions{Context: first.Context})
			expect("ef b c", 2)
			w.delete("p/1", client.DeleteOptions{Context: first.Context})
			expect("-ef b c", 2)
			w.failOver()
			expect("-ef b c", 0)
			w.delete("p/1", client.DeleteOptions{})
			expect("b c", 0)
			w.put("p/3", "g", client.PutOptions{})
			expect("g c", 1)
		})
	}
}

// A prefix watch is as available as a scan at its level, even if all gets are linearizable.
func TestPrefixWatchNeedsNoMajority(t *testing.T) {
	for name, level := range map[string]client.Level{"one": {Consistency: client.One}, "count": {Nodes: 1}} {
		simulateWatch(t, name, func(w *watchTest) {
			w.writer = w.openWith(client.Options{Namespace: promotedNamespace})
			w.put("p/1", "a", client.PutOptions{})
			time.Sleep(time.Second)
			resume := make(chan struct{})
			states := w.writer.WatchPrefix(w.t.Context(), []byte("p/"), client.WatchOptions{Level: level})
			go states(func(items []*client.Item, _ error) bool {
				w.report(items...)
				<-resume
				return true
			})
			w.expect("a", 1)
			w.put("p/2", "b", client.PutOptions{})
			time.Sleep(time.Second)
			for from := range w.nodes {
				for to := range w.nodes {
					w.cut[from][to].Store(true)
				}
			}
			close(resume)
			w.expect("a b", 1)
		})
	}
}

func TestKeyWatchMovesOnlyChangedValues(t *testing.T) {
	for _, consistency := range []client.Consistency{client.One, client.Quorum, client.All, client.Linearizable} {
		simulateWatch(t, fmt.Sprint(consistency), func(w *watchTest) {
			level := client.Level{Consistency: consistency}
			w.put("p/k", "a", client.PutOptions{Level: level})
			w.followKey("p/k", level)
			w.expect("a", 1)
			require.Zero(w.t, w.expect("a", 0), "idle")
			w.put("p/k", "b", client.PutOptions{Level: level, TTL: 15 * time.Second})
			w.expect("b", 1)
			w.expect("", 0)
			w.put("p/k", "c", client.PutOptions{})
			w.expect("c", 1)
			w.delete("p/k", client.DeleteOptions{Level: level})
			w.expect("", 0)
			w.put("p/k", "d", client.PutOptions{})
			w.expect("d", 1)
			w.failOver()
			require.Zero(w.t, w.expect("d", 0), "failover")
			w.delete("p/k", client.DeleteOptions{Level: level})
			if consistency != client.One {
				w.expect("", 0)
				return
			}
			// The watch now waits on one replica and may read from the other. If the read arrives
			// before the delete, it returns the old value once more.
			require.LessOrEqual(w.t, w.expectState(""), int64(1), "values sent to the client")
		})
	}
}

// TestWatchRepairsWithValues checks that a record without its values never reaches a replica.
func TestWatchRepairsWithValues(t *testing.T) {
	simulateWatch(t, "all", func(w *watchTest) {
		w.followKey("p/k", client.Level{Consistency: client.All})
		w.expect("", 0)
		version := distrib.Sibling{Value: distrib.Value{Data: []byte("a")}}
		version.Dot.Node, version.Dot.ActorEpoch, version.Dot.Counter = 1, 1, 1
		key := storedOrdered("p/k")
		_, err := w.nodes[1].handler.Merge(&core.MergeRequest{Key: key, Record: core.Record{version}})
		require.NoError(w.t, err)
		w.expect("a", 0)
		for _, n := range w.nodes {
			record, err := n.handler.Data.Read(key)
			require.NoError(w.t, err)
			require.Equal(w.t, "a", string(record[0].Value.Data))
		}
	})
}

func TestWatchedPrefixOutgrowsByteLimit(t *testing.T) {
	simulate(t, 1, func(t *testing.T, s *simulatedCluster) {
		c := s.openOrdered()
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		for items, err := range c.WatchPrefix(ctx, []byte("p/"), client.WatchOptions{}) {
			if err != nil {
				require.ErrorIs(t, err, client.ErrTooLarge)
				return
			}
			require.Less(t, len(items), 2)
			_, err = c.Put(ctx, fmt.Append(nil, "p/", len(items)), make([]byte, distrib.MaxWatchBytes/2), client.PutOptions{})
			require.NoError(t, err)
		}
	})
}
