package peers

import (
	"bytes"
	"encoding/json"
	"io"
	"net"
	"net/url"
	"os/exec"
	"testing"
	"time"

	"github.com/nats-io/nats-server/v2/server"
	"github.com/stretchr/testify/require"
	"go.etcd.io/etcd/server/v3/embed"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/perf/internal/loadgen"
)

// freeAddress returns a loopback address whose port is unused.
func freeAddress(t *testing.T) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	return l.Addr().String()
}

// runLoad drives the load generator as kvbench does. It writes all keys, runs a mixed load and the
// extra steps, and verifies every key.
func runLoad(t *testing.T, engine string, extra []loadgen.Step, endpoints ...string) {
	var in, out bytes.Buffer
	requests := json.NewEncoder(&in)
	require.NoError(t, requests.Encode(loadgen.Job{
		Protocol: loadgen.Protocol, Engine: engine, Endpoints: endpoints, Clients: 4, Keys: 40,
		Prefix: "test:", ValueSize: 100, Compressible: 1, Timeout: 10 * time.Second,
	}))
	for _, s := range append([]loadgen.Step{{Op: "fill"}, {Op: "load", Mix: loadgen.Mix{Name: "mix", Puts: 50}, Duration: 200 * time.Millisecond}},
		append(extra, loadgen.Step{Op: "verify"})...) {
		require.NoError(t, requests.Encode(s))
	}
	require.NoError(t, loadgen.Serve(t.Context(), Targets(), &in, &out))
	var last struct{ Load *loadgen.Result }
	for replies := json.NewDecoder(&out); ; {
		err := replies.Decode(&last)
		if err == io.EOF {
			break
		}
		require.NoError(t, err)
		if l := last.Load; l != nil {
			require.Zero(t, l.Failed+l.Unknown+l.Stale+l.Missing+l.Wrong, "%+v", l)
		}
	}
	require.EqualValues(t, 40, last.Load.Gets.Count)
}

func TestEtcdUnderLoad(t *testing.T) {
	cfg := embed.NewConfig()
	cfg.Dir, cfg.LogLevel = t.TempDir(), "error"
	clients, members := []url.URL{{Scheme: "http", Host: freeAddress(t)}}, []url.URL{{Scheme: "http", Host: freeAddress(t)}}
	cfg.ListenClientUrls, cfg.AdvertiseClientUrls, cfg.ListenPeerUrls, cfg.AdvertisePeerUrls = clients, clients, members, members
	cfg.InitialCluster = cfg.InitialClusterFromName(cfg.Name)
	e, err := embed.StartEtcd(cfg)
	require.NoError(t, err)
	defer e.Close()
	runLoad(t, loadgen.Etcd, []loadgen.Step{{Op: "load", Mix: loadgen.Mix{Name: "cas", CAS: true}, Duration: 200 * time.Millisecond}}, clients[0].Host)
}

func TestNATSUnderLoad(t *testing.T) {
	s, err := server.NewServer(&server.Options{Host: "127.0.0.1", Port: server.RANDOM_PORT, JetStream: true, StoreDir: t.TempDir(), NoSigs: true})
	require.NoError(t, err)
	s.Start()
	defer s.Shutdown()
	require.True(t, s.ReadyForConnections(time.Minute))
	runLoad(t, loadgen.NATS, nil, s.Addr().String())
}

func TestRedisUnderLoad(t *testing.T) {
	redis := testenv.Tool(t, "redis-server")
	primary, replica := freeAddress(t), freeAddress(t)
	host, at, _ := net.SplitHostPort(primary)
	_, port, _ := net.SplitHostPort(replica)
	for _, args := range [][]string{{"--port", at}, {"--port", port, "--replicaof", host + " " + at}} {
		cmd := exec.Command(redis,
			append(args, "--bind", host, "--dir", t.TempDir(), "--save", "", "--appendonly", "yes", "--repl-diskless-sync-delay", "0")...)
		require.NoError(t, cmd.Start())
		t.Cleanup(func() {
			_ = cmd.Process.Kill()
			_ = cmd.Wait() // the error only reports the kill
		})
	}
	runLoad(t, loadgen.Redis, nil, primary, replica)
}
