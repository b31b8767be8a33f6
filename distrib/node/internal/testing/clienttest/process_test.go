package clienttest

import (
	"context"
	"fmt"
	"log"
	"log/slog"
	"os"
	"os/exec"
	"reflect"
	"runtime"
	"runtime/metrics"
	"testing"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/mem"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node"
)

const distribDir = "../../../.."

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// startNode starts a cluster of one node, and returns its address.
func startNode(t *testing.T) string {
	n, err := node.Start(t.Context(), node.Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 1, BootstrapWait: -1})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, n.Close(context.Background())) })
	return n.Addr()
}

// TestExamples runs the examples in the client's documentation, which checks their output.
func TestExamples(t *testing.T) {
	cmd := exec.CommandContext(t.Context(), "go", "test", "-count=1", "-vet=off", "-v", "-run=^Example", distribDir+"/client")
	cmd.Env = append(os.Environ(), "CAMBIUM_TEST_ENDPOINTS="+startNode(t))
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s", out)
	require.Contains(t, string(out), "--- PASS: ExampleClient_Lock")
}

// definingPackage returns the import path of the package that defines the dynamic type of v.
func definingPackage(v any) string {
	t := reflect.TypeOf(v)
	if t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t.PkgPath()
}

// processState returns process-wide settings that a library must not change.
func processState() map[string]string {
	gc := []metrics.Sample{{Name: "/gc/gogc:percent"}, {Name: "/gc/gomemlimit:bytes"}}
	metrics.Read(gc)
	return map[string]string{
		"gRPC codec":       fmt.Sprintf("%T", encoding.GetCodecV2("proto")),
		"gRPC buffer pool": fmt.Sprintf("%p", mem.DefaultBufferPool()),
		"slog logger":      fmt.Sprintf("%p", slog.Default()),
		"log output":       fmt.Sprintf("%p %d", log.Writer(), log.Flags()),
		"GOMAXPROCS":       fmt.Sprint(runtime.GOMAXPROCS(0)),
		"GOGC, GOMEMLIMIT": fmt.Sprint(gc[0].Value.Uint64(), gc[1].Value.Uint64()),
	}
}

// TestProcessStateIsUntouched checks that importing and using packages client and node leaves the
// host program's gRPC codec and other process-wide settings alone.
func TestProcessStateIsUntouched(t *testing.T) {
	require.Equal(t, "google.golang.org/grpc/encoding/proto", definingPackage(encoding.GetCodecV2("proto")))
	require.Contains(t, definingPackage(mem.DefaultBufferPool()), "google.golang.org/grpc/")
	require.Equal(t, "log/slog", definingPackage(slog.Default().Handler()))

	want := processState()
	c, err := client.Open(t.Context(), client.Options{Endpoints: []string{startNode(t)}})
	require.NoError(t, err)
	defer c.Close()
	_, err = c.Put(t.Context(), []byte("k"), []byte("v"), client.PutOptions{})
	require.NoError(t, err)
	require.Equal(t, want, processState())
}

// TestGeneratedClient checks that a node, which forces its own codec, serves a plain generated
// client with either of the standard content types.
func TestGeneratedClient(t *testing.T) {
	addr := startNode(t)
	for contentType, options := range map[string][]grpc.CallOption{
		"application/grpc":       nil,
		"application/grpc+proto": {grpc.CallContentSubtype("proto")},
	} {
		t.Run(contentType, func(t *testing.T) {
			conn, err := grpc.NewClient(addr, grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithDefaultCallOptions(options...))
			require.NoError(t, err)
			defer conn.Close()

			ring, err := api.NewClusterClient(conn).Ring(t.Context(), &api.RingRequest{})
			require.NoError(t, err)
			require.Len(t, ring.GetMembers(), 1)

			kv, key := api.NewKVClient(conn), []byte(contentType)
			_, err = kv.Put(t.Context(), &api.PutRequest{Key: key, Value: []byte("v")})
			require.NoError(t, err)

			session, err := kv.Session(t.Context())
			require.NoError(t, err)
			require.NoError(t, session.Send(&api.SessionRequest{Id: 1, Op: &api.SessionRequest_Get{Get: &api.GetRequest{Key: key}}}))
			response, err := session.Recv()
			require.NoError(t, err)
			require.Equal(t, "v", string(response.GetGet().GetSiblings()[0].GetValue()))
		})
	}
}
