package node

import (
	"bytes"
	"context"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func dialNode(t *testing.T, addr string) *grpc.ClientConn {
	conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	t.Cleanup(func() { _ = conn.Close() })
	return conn
}

func (c *testCluster) client() *client.Client {
	kv, err := client.Open(c.t.Context(), client.Options{Endpoints: []string{c.addrs["n1"]}, Timeout: time.Minute})
	require.NoError(c.t, err)
	c.t.Cleanup(kv.Close)
	return kv
}

// TestHealth watches the gRPC health service while a node waits for its cluster, serves and stops.
func TestHealth(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 0)
	ports := freePorts(t, c.host, 2)
	c.addrs["n1"] = fmt.Sprintf("%s:%d", c.host, ports[0])
	o := c.config("n2")
	o.Listen = fmt.Sprintf("%s:%d", c.host, ports[1])
	running, stop := context.WithCancel(t.Context())
	defer stop()
	ended := make(chan error, 1)
	go func() {
		n, err := Start(running, o)
		if err == nil {
			<-running.Done()
			err = n.Close(t.Context())
		}
		ended <- err
	}()
	ctx, leave := context.WithTimeout(t.Context(), 2*time.Minute)
	defer leave()
	watch, err := healthpb.NewHealthClient(dialNode(t, o.Listen)).Watch(ctx, &healthpb.HealthCheckRequest{}, grpc.WaitForReady(true))
	require.NoError(t, err)
	next := func() string {
		r, err := watch.Recv()
		require.NoError(t, err)
		return r.Status.String()
	}
	require.Equal(t, "NOT_SERVING", next())
	c.start("n1")
	require.Equal(t, "SERVING", next())
	stop()
	require.Equal(t, "NOT_SERVING", next())
	leave()
	require.NoError(t, <-ended)
}

// TestReflection checks that a tool without the .proto files can list and describe the services.
func TestReflection(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	stream, err := reflectionpb.NewServerReflectionClient(dialNode(t, c.addrs["n1"])).ServerReflectionInfo(t.Context())
	require.NoError(t, err)
	ask := func(q *reflectionpb.ServerReflectionRequest) *reflectionpb.ServerReflectionResponse {
		require.NoError(t, stream.Send(q))
		r, err := stream.Recv()
		require.NoError(t, err)
		return r
	}
	var names []string
	list := ask(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{}})
	for _, s := range list.GetListServicesResponse().GetService() {
		names = append(names, s.Name)
		r := ask(&reflectionpb.ServerReflectionRequest{
			MessageRequest: &reflectionpb.ServerReflectionRequest_FileContainingSymbol{FileContainingSymbol: s.Name},
		})
		require.NotEmpty(t, r.GetFileDescriptorResponse().GetFileDescriptorProto(), s.Name)
	}
	require.Subset(t, names, []string{"cambium.v1.KV", "cambium.v1.Cluster", "grpc.health.v1.Health"})
}

// TestLargestValue writes and reads an incompressible 10 MiB value on three nodes with real
// engines, and checks that one more byte is rejected. It does not run in parallel, because a get
// waits only two seconds for a replica.
func TestLargestValue(t *testing.T) {
	testenv.Slow(t)
	length := 10 << 20
	// Under the race detector, 10 MiB stall the process until the nodes consider each other down.
	if testing.Short() {
		length = 256 << 10
	}
	c := &testCluster{adjust: func(o *Config) { o.Memory, o.hooks.openStore = 256<<20, nil }}
	c.init(t, 3)
	c.awaitRegisters()
	kv, random := c.client(), rand.NewChaCha8([32]byte{})
	for _, consistency := range []client.Consistency{client.All, client.Linearizable} {
		key, level, more := []byte(consistency.String()), client.Level{Consistency: consistency}, make([]byte, 10<<20+1)
		_, _ = random.Read(more) // never fails
		value := more[:length]
		_, err := kv.Put(t.Context(), key, value, client.PutOptions{Level: level})
		require.NoError(t, err)
		_, err = kv.Put(t.Context(), key, more, client.PutOptions{Level: level})
		require.ErrorContains(t, err, "the limit is 10485760")
		item, err := kv.Get(t.Context(), key, client.GetOptions{Level: level})
		require.NoError(t, err)
		got, err := item.Value()
		require.NoError(t, err)
		require.True(t, bytes.Equal(value, got), "%s: read a different value of %d bytes", key, len(got))
		require.Equal(t, consistency == client.Linearizable, item.Version != 0)
		for name := range c.nodes {
			c.eventually(name+" has the value", func() bool { return c.holds(name, string(key), string(value)) })
		}
	}
}
