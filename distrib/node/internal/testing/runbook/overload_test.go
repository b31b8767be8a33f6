package runbook

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	grpcstatus "google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

const (
	// The nodes of an overload test must stay below their --memory plus 448 MiB.
	overloadMemory, maxPeakMiB = "64MiB", 64 + 448
	// callers is the number of concurrent calls, each on its own connection.
	callers = 100
	// largeKeys is the number of keys that hold a value of the maximum size.
	largeKeys = 8
)

// overload drives many large calls at a cluster.
type overload struct {
	*cluster
	value []byte
}

func startOverload(t *testing.T, level *api.Level) *overload {
	testenv.Linux(t, "/proc")
	o := &overload{startCluster(t, options{flags: []string{"--memory", overloadMemory}}), make([]byte, distrib.MaxValueBytes)}
	_, _ = rand.NewChaCha8([32]byte{1}).Read(o.value) // never fails
	kv := api.NewKVClient(o.dial(o.nodes[0]))
	for i := range largeKeys {
		q := &api.PutRequest{Key: largeKey(i), Value: o.value, Level: level} // a repetition overwrites earlier attempts
		o.eventually("a large value is stored", func() error {
			_, err := kv.Put(t.Context(), q)
			return err
		})
	}
	return o
}

func largeKey(i int) []byte { return fmt.Appendf(nil, "large%d", i%largeKeys) }

func (o *overload) dial(n *node) *grpc.ClientConn {
	conn, err := grpc.NewClient(n.addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStaticStreamWindowSize(64<<10), grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(api.MaxResponseBytes)))
	require.NoError(o.t, err)
	o.t.Cleanup(func() { _ = conn.Close() })
	return conn
}

// run makes concurrent calls to the given nodes, and then checks the memory of all nodes. A call
// may fail, because a node may refuse it.
func (o *overload) run(name string, nodes []*node, call func(ctx context.Context, conn *grpc.ClientConn, i int) error) {
	ctx, cancel := context.WithTimeout(o.t.Context(), 6*time.Second)
	defer cancel()
	results := make([]codes.Code, callers)
	var all sync.WaitGroup
	for i := range callers {
		conn := o.dial(nodes[i%len(nodes)])
		all.Go(func() {
			defer conn.Close()
			results[i] = grpcstatus.Code(call(ctx, conn, i))
		})
	}
	all.Wait()
	counts := map[codes.Code]int{}
	for _, code := range results {
		counts[code]++
	}
	require.Zero(o.t, counts[codes.InvalidArgument]+counts[codes.Internal]+counts[codes.Unimplemented], "%s: %v", name, counts)
	o.check(fmt.Sprintf("%s %v", name, counts))
}

// check requires that the nodes still serve large values and have stayed within their memory.
func (o *overload) check(after string) {
	var peaks []int
	for _, n := range o.nodes {
		kv := api.NewKVClient(o.dial(n))
		o.eventually(n.name+" serves again", func() error {
			_, err := kv.Get(o.t.Context(), &api.GetRequest{Key: largeKey(0)})
			return err
		})
		text, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", n.server.PID()))
		require.NoError(o.t, err)
		kib, err := strconv.Atoi(string(regexp.MustCompile(`VmHWM:\s*(\d+)`).FindSubmatch(text)[1]))
		require.NoError(o.t, err)
		peaks = append(peaks, kib>>10)
		_ = os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", n.server.PID()), []byte("5"), 0) // resets the peak, if permitted
	}
	o.t.Logf("%s: peak RSS in MiB: %v", after, peaks)
	for _, peak := range peaks {
		require.Less(o.t, peak, maxPeakMiB, after)
	}
}

// sendOnly returns a call that sends requests to a method and never reads a response.
func sendOnly(method string, requests func(i int) []any) func(context.Context, *grpc.ClientConn, int) error {
	return func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		s, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
		for _, q := range requests(i) {
			if err == nil {
				err = s.SendMsg(q)
			}
		}
		if err == nil && method != api.KV_Session_FullMethodName {
			err = s.CloseSend()
		}
		<-ctx.Done()
		return err
	}
}

// TestOverloadByReads checks the memory of nodes whose clients request many large values.
func TestOverloadByReads(t *testing.T) {
	o := startOverload(t, nil)
	first := o.nodes[:1]
	get := func(i int) *api.GetRequest { return &api.GetRequest{Key: largeKey(i)} }
	o.run("gets", o.nodes, func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		_, err := api.NewKVClient(conn).Get(ctx, get(i))
		return err
	})
	o.run("batch gets", first, func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		_, err := api.NewKVClient(conn).BatchGet(ctx, &api.BatchGetRequest{
			Gets: []*api.GetRequest{get(i), get(i + 1), get(i + 2), get(i + 3), get(i + 4), get(i + 5), get(i + 6)},
		})
		return err
	})
	o.run("scans", o.nodes, func(ctx context.Context, conn *grpc.ClientConn, _ int) error {
		s, err := api.NewKVClient(conn).Scan(ctx, &api.ScanRequest{})
		for err == nil {
			_, err = s.Recv()
		}
		if err == io.EOF {
			return nil
		}
		return err
	})
	o.run("unread gets", first, sendOnly(api.KV_Get_FullMethodName, func(i int) []any { return []any{get(i)} }))
	o.run("unread scans", first, sendOnly(api.KV_Scan_FullMethodName, func(int) []any { return []any{&api.ScanRequest{}} }))
	o.run("unread sessions", first, sendOnly(api.KV_Session_FullMethodName, func(int) (list []any) {
		for i := range 100 {
			list = append(list, &api.SessionRequest{Id: uint64(i), Op: &api.SessionRequest_Get{Get: get(i)}})
		}
		return list
	}))
}

// TestOverloadByWrites checks the memory of nodes whose clients send many large values.
func TestOverloadByWrites(t *testing.T) {
	o := startOverload(t, nil)
	put := func(i int) *api.PutRequest { return &api.PutRequest{Key: fmt.Appendf(nil, "new%d", i), Value: o.value} }
	puts := func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		_, err := api.NewKVClient(conn).Put(ctx, put(i))
		return err
	}
	o.run("puts", o.nodes, puts)
	o.run("batch puts", o.nodes[:1], func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		var puts []*api.PutRequest
		for j := range 100 {
			puts = append(puts, &api.PutRequest{Key: fmt.Appendf(nil, "batch%d/%d", i, j), Value: o.value[:100<<10]})
		}
		_, err := api.NewKVClient(conn).BatchPut(ctx, &api.BatchPutRequest{Puts: puts})
		return err
	})
	o.run("session puts", o.nodes[:1], sendOnly(api.KV_Session_FullMethodName, func(i int) []any {
		return []any{&api.SessionRequest{Op: &api.SessionRequest_Put{Put: put(i)}}}
	}))
	require.NoError(t, o.nodes[2].server.Pause())
	resume := time.AfterFunc(5*time.Second, func() { _ = o.nodes[2].server.Resume() })
	defer resume.Stop()
	o.run("puts with a frozen replica", o.nodes[:2], puts)

	for _, addr := range []string{o.nodes[0].addr, o.nodes[0].http} {
		for range 700 {
			conn, err := net.Dial("tcp", addr)
			require.NoError(t, err)
			defer conn.Close()
		}
	}
	require.Less(t, o.nodes[0].metric("process_open_fds"), 1000.0)
	o.check("idle connections")
}

// TestOverloadOfRegisters checks the memory of nodes with many large linearizable operations.
func TestOverloadOfRegisters(t *testing.T) {
	level := &api.Level{Consistency: api.Consistency_LINEARIZABLE}
	o := startOverload(t, level)
	o.run("gets", o.nodes, func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		_, err := api.NewKVClient(conn).Get(ctx, &api.GetRequest{Key: largeKey(i), Level: level})
		return err
	})
	o.run("unread failed swaps", o.nodes[:1], sendOnly(api.KV_CompareAndSwap_FullMethodName, func(i int) []any {
		return []any{&api.CompareAndSwapRequest{Key: largeKey(i), Expect: &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}}}
	}))
	o.run("puts", o.nodes, func(ctx context.Context, conn *grpc.ClientConn, i int) error {
		_, err := api.NewKVClient(conn).Put(ctx, &api.PutRequest{Key: largeKey(i), Value: o.value, Level: level})
		return err
	})
}

// flood makes the given number of calls on each of conns connections to the first node, and keeps
// them open. It requires that the node serves another client meanwhile. Each call sends body, never
// ends its request and never reads a response.
func (o *overload) flood(name string, conns, calls int, method string, body []byte) {
	ctx, cancel := context.WithCancel(o.t.Context())
	var all sync.WaitGroup
	defer all.Wait()
	defer cancel()
	silence, end := io.Pipe()
	defer end.Close()
	transport := &http.Transport{Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 64 << 10}}
	transport.Protocols.SetUnencryptedHTTP2(true)
	for range conns {
		conn, err := transport.NewClientConn(ctx, "http", o.nodes[0].addr)
		require.NoError(o.t, err)
		defer conn.Close()
		for range calls {
			all.Go(func() {
				stalled := io.MultiReader(bytes.NewReader(body), silence)
				q, _ := http.NewRequestWithContext(ctx, "POST", "http://"+o.nodes[0].addr+method, stalled) // the URL is valid
				q.Header.Set("Content-Type", "application/grpc")
				_, _ = conn.RoundTrip(q) // the node may refuse or disconnect the call
			})
		}
	}
	time.Sleep(4 * time.Second) // the duration of the load
	o.check(name)
}

// message returns the start of a gRPC message of the given size.
func message(size int, start []byte) []byte {
	return append(binary.BigEndian.AppendUint32([]byte{0}, uint32(size)), start...)
}

// TestOverloadByStreams checks nodes whose clients open many streams and connections, and stall.
func TestOverloadByStreams(t *testing.T) {
	o := startOverload(t, nil)
	o.flood("stalled large uploads", 4, 1000, api.KV_Put_FullMethodName, message(len(o.value), o.value[:500<<10]))
	o.flood("stalled medium uploads", 4, 1000, api.KV_Put_FullMethodName, message(400<<10, o.value[:399<<10]))
	o.flood("stalled sessions", 100, 2, api.KV_Session_FullMethodName, message(len(o.value), o.value[:500<<10]))
	o.flood("data after the request", 2, 1000, "/grpc.health.v1.Health/Watch", message(0, o.value[:500<<10]))
	invalid, err := (&api.SessionRequest{
		Op: &api.SessionRequest_Batch{Batch: &api.SessionBatch{Requests: slices.Repeat([]*api.SessionRequest{{}}, 2000)}},
	}).MarshalVT()
	require.NoError(t, err)
	o.flood("unread rejections", 50, 10, api.KV_Session_FullMethodName, bytes.Repeat(message(len(invalid), invalid), 120))
	o.flood("stalled small requests", 900, 20, api.KV_Get_FullMethodName, message(100, nil))
}
