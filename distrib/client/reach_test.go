package client

import (
	"context"
	"fmt"
	"net"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/base/testhooks"
)

// forwardedCluster has more nodes than an operation has candidates. The address "to-NAME:7000"
// leads to a node. The advertised addresses have a fault, until direct is set.
type forwardedCluster struct {
	*fakeCluster
	direct atomic.Bool
	client *Client
}

// runForwarded runs test in virtual time, once for each fault.
func runForwarded(t *testing.T, endpoints []string, test func(*testing.T, *forwardedCluster)) {
	for _, fault := range []string{"refused", "silent", "foreign"} {
		runSimulated(t, fault, func(t *testing.T) {
			f := &forwardedCluster{fakeCluster: newFakeCluster(t, maxCandidates+2)}
			other := newFakeCluster(t, 1)
			other.nodes[0].restartInCluster("other")
			dial := func(ctx context.Context, addr string) (net.Conn, error) {
				switch target, forwarded := strings.CutPrefix(addr, "to-"); {
				case forwarded, f.direct.Load():
					return f.dial(ctx, target)
				case fault == "foreign":
					return other.dial(ctx, "n1:7000")
				case fault == "silent":
					<-ctx.Done()
				}
				return nil, syscall.ECONNREFUSED
			}
			var err error
			// The timeout leaves no time for an attempt at a silent address.
			f.client, err = Open(testhooks.With(ctx, testhooks.Hooks{Dial: dial}), Options{Endpoints: endpoints, Timeout: minHedgeDelay / 2})
			require.NoError(t, err)
			defer f.client.Close()
			test(t, f)
		})
	}
}

func TestForwardedPort(t *testing.T) {
	runForwarded(t, []string{"to-n2:7000"}, func(t *testing.T, f *forwardedCluster) {
		const keys = 20
		put := func(i int) (coordinator, firstReplica string) {
			time.Sleep(time.Second / 4)
			key := fmt.Append(nil, i)
			r, err := f.client.Put(ctx, key, nil, PutOptions{})
			require.NoError(t, err)
			return r.Acknowledged[0].Node, f.order(f.client, key)[0].name
		}
		for i := range keys {
			put(i)
		}
		require.Equal(t, make([]bool, keys), f.retried, "each write is sent once")
		require.NoError(t, f.client.Scan(ctx, ScanOptions{}, func(*Item) error { return nil }))
		_, name, err := f.client.Cluster(ctx)
		require.NoError(t, err)
		require.Equal(t, "n2", name)

		f.direct.Store(true)
		for i := range 2 * keys {
			put(i)
		}
		for i := range keys {
			coordinator, firstReplica := put(i)
			require.Equal(t, firstReplica, coordinator)
		}
	})
}

func TestWatchThroughForwardedPort(t *testing.T) {
	runForwarded(t, []string{"to-n2:7000"}, func(t *testing.T, f *forwardedCluster) {
		n := f.nodeNamed("n2")
		ended := awaitValue(t.Context(), f.client, []byte("k"))
		time.Sleep(time.Second)
		require.EqualValues(t, 1, n.waits.Load())
		n.kill()
		time.Sleep(3 * time.Second)
		require.Empty(t, ended, "a cluster at an advertised address has not replaced the client's")
		n.start()
		time.Sleep(15 * time.Second)
		require.EqualValues(t, 1, n.waits.Load())
	})
}

func TestCallsToMembersThroughForwardedPorts(t *testing.T) {
	runForwarded(t, []string{"to-n2:7000", "to-n3:7000"}, func(t *testing.T, f *forwardedCluster) {
		ctx, cancel := context.WithTimeout(ctx, 2*connectTimeout) // for all members together
		defer cancel()
		for _, n := range f.nodes {
			cluster, err := f.client.ClusterAt(n.name)
			require.NoError(t, err)
			m, err := cluster.Ring(ctx, &api.RingRequest{})
			if n.name == "n2" || n.name == "n3" {
				require.Equal(t, n.name, m.GetNode(), err)
			} else {
				require.ErrorContains(t, err, "unreachable at its advertised address "+n.addr)
			}
		}
	})
}

func TestCallsToMemberLeaveDeadRoute(t *testing.T) {
	runForwarded(t, []string{"to-n2:7000"}, func(t *testing.T, f *forwardedCluster) {
		f.direct.Store(true)
		time.Sleep(time.Minute)
		f.direct.Store(false)
		for _, n := range f.nodes {
			n.kill()
			n.start()
		}
		short, cancel := context.WithTimeout(ctx, ringTimeout/2)
		defer cancel()
		synctest.Wait()
		_, name, err := f.client.Cluster(short)
		require.NoError(t, err)
		require.Equal(t, "n2", name)

		cluster, err := f.client.ClusterAt(name)
		require.NoError(t, err)
		_, _ = cluster.Ring(ctx, &api.RingRequest{}) // finds the advertised address dead
		m, err := cluster.Ring(ctx, &api.RingRequest{})
		require.Equal(t, name, m.GetNode(), err)
	})
}
