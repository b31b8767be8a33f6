package node

import (
	"bytes"
	"compress/gzip"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"maps"
	"net/http"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/cambiumdb/cambium/distrib/api"
)

// registeredMethods returns all gRPC methods of n, including those of gRPC's own services, by path.
func registeredMethods(t *testing.T, n *Node) map[string]protoreflect.MethodDescriptor {
	methods := map[string]protoreflect.MethodDescriptor{}
	for service, info := range n.grpc.GetServiceInfo() {
		for _, m := range info.Methods {
			d, err := protoregistry.GlobalFiles.FindDescriptorByName(protoreflect.FullName(service + "." + m.Name))
			require.NoError(t, err)
			methods["/"+service+"/"+m.Name] = d.(protoreflect.MethodDescriptor)
		}
	}
	require.Len(t, methods, len(permissions))
	return methods
}

// rawClient has one connection, on which it sends any bytes as the body of a gRPC call.
type rawClient struct {
	addr      string
	transport http.Transport
}

func newRawClient(t *testing.T, n *Node) *rawClient {
	c := &rawClient{addr: n.Addr(), transport: http.Transport{Protocols: new(http.Protocols)}}
	c.transport.Protocols.SetUnencryptedHTTP2(true)
	t.Cleanup(c.transport.CloseIdleConnections)
	return c
}

// call returns once the node has sent a message or ended the call. It reads nothing more, and
// leaves the call open until ctx ends.
func (c *rawClient) call(ctx context.Context, method string, body io.Reader) error {
	q, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+c.addr+method, body)
	if err != nil {
		return err
	}
	q.Header = http.Header{"Content-Type": {"application/grpc"}, "Grpc-Encoding": {"gzip"}, "Te": {"trailers"}}
	r, err := c.transport.RoundTrip(q)
	if err == nil {
		_, _ = r.Body.Read(make([]byte, 1))
	}
	return err
}

func messageHeader(flag byte, size int) []byte {
	return binary.BigEndian.AppendUint32([]byte{flag}, uint32(size))
}

// framings returns a message with its header, both plain and compressed.
func framings(message []byte) [][]byte {
	var compressed bytes.Buffer
	w, _ := gzip.NewWriterLevel(&compressed, gzip.BestSpeed)
	_, _ = w.Write(message) // a buffer never fails
	_ = w.Close()
	return [][]byte{append(messageHeader(0, len(message)), message...), append(messageHeader(1, compressed.Len()), compressed.Bytes()...)}
}

func bytesField(number protowire.Number, body []byte) []byte {
	return protowire.AppendBytes(protowire.AppendTag(nil, number, protowire.BytesType), body)
}

// hostileMessages returns messages of type t that have a little more than size bytes. They inflate
// each field in turn, down to the given depth.
func hostileMessages(t protoreflect.MessageDescriptor, size, depth int) map[string][]byte {
	long := bytes.Repeat([]byte{1}, size)
	messages := map[string][]byte{"unknown field": bytesField(1000, long)}
	for i := range t.Fields().Len() {
		d := t.Fields().Get(i)
		name, number := string(d.Name()), d.Number()
		switch {
		case d.IsList():
			entries := bytes.Repeat(bytesField(number, nil), size/2+1)
			messages[name+" repeated"] = entries
			// The generated decoders ignore the upper bits of this tag.
			messages[name+" repeated after a wide tag"] = slices.Concat(protowire.AppendVarint(nil, (1<<32|uint64(number))<<3|2), []byte{0}, entries)
		case d.Kind() == protoreflect.StringKind || d.Kind() == protoreflect.BytesKind:
			messages[name+" long"] = bytesField(number, long)
		}
		if d.Message() != nil && depth > 0 {
			for inner, message := range hostileMessages(d.Message(), size, depth-1) {
				messages[name+"."+inner] = bytesField(number, message)
			}
		}
	}
	return messages
}

func allocatedBytes() uint64 {
	var s runtime.MemStats
	runtime.ReadMemStats(&s)
	return s.TotalAlloc
}

func awaitEmptyBudget(t *testing.T, n *Node, what string) {
	require.Eventually(t, func() bool {
		n.memory.NoteShortage() // as if other clients were waiting
		held, _ := n.memory.Usage()
		return held == 0
	}, 30*time.Second, time.Millisecond, "%s holds memory", what)
}

// TestEveryMethodBoundsLargeRequests is not parallel, because it counts the allocations of the
// process. No call may allocate much more than its request, or keep memory while it is idle.
func TestEveryMethodBoundsLargeRequests(t *testing.T) {
	const large, medium, background = 1 << 20, 8 << 10, 8 << 20
	n := newTestCluster(t, 1).nodes["n1"]
	c := newRawClient(t, n)
	methods := registeredMethods(t, n)
	depth := 1
	if testing.Short() {
		depth = 0
	}
	for _, path := range slices.Sorted(maps.Keys(methods)) {
		messages := hostileMessages(methods[path].Input(), large, depth)
		if methods[path].IsStreamingServer() {
			messages["medium"] = bytesField(1000, make([]byte, medium))
		}
		for name, message := range messages {
			if strings.HasPrefix(name, "batch.requests repeated") {
				continue // service.TestSessionBacklogsAreLimited covers a session that does not read
			}
			for _, body := range framings(message) {
				ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
				what := fmt.Sprintf("%s with %s in %d bytes", path, name, len(body))
				before := allocatedBytes()
				require.NoError(t, c.call(ctx, path, bytes.NewReader(body)), what)
				awaitEmptyBudget(t, n, what)
				require.Less(t, int(allocatedBytes()-before), 10*len(message)+background, what)
				cancel()
			}
		}
	}
}

// TestEveryMethodEndsStalledRequests begins two requests to each method, and never finishes them.
func TestEveryMethodEndsStalledRequests(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) {
		o.MaxOperationBytes = 96 << 20 // room for all of them
		o.hooks.availableMemory = o.neededMemory()
	}}
	c.init(t, 1)
	n := c.nodes["n1"]
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	reserved := 0
	for path, method := range registeredMethods(t, n) {
		client := newRawClient(t, n)
		for _, size := range []int{8 << 10, 1 << 20} {
			rest, w := io.Pipe()
			defer w.Close()
			go func() { _ = client.call(ctx, path, io.MultiReader(bytes.NewReader(messageHeader(0, size)), rest)) }()
			if !method.IsStreamingServer() || path == api.KV_Session_FullMethodName {
				reserved += size
			}
		}
	}
	c.eventually("the stalled calls hold memory", func() bool {
		held, _ := n.memory.Usage()
		return held == reserved
	})
	c.put("n1", "medium", strings.Repeat("v", 5000), nil)
	other := n.memory.Reservation()
	require.NoError(t, other.Grow(ctx, 64<<20, 0), "this needs all the memory for large requests")
	other.Release()
	awaitEmptyBudget(t, n, "a stalled call")
}

func TestHealthWatchesLeaveNothingBehind(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 1)
	client := healthpb.NewHealthClient(c.dial(c.addrs["n1"]))
	for i := range 10 {
		stream, err := client.Watch(t.Context(), &healthpb.HealthCheckRequest{Service: fmt.Sprint(i)})
		require.NoError(t, err)
		r, err := stream.Recv()
		require.NoError(t, err)
		require.Equal(t, healthpb.HealthCheckResponse_SERVICE_UNKNOWN, r.Status)
	}
	names := reflect.ValueOf(c.nodes["n1"].health).Elem().FieldByName("updates")
	require.Equal(t, 1, names.Len(), "gRPC keeps each name for good")
}
