package node

import (
	"io"
	"log/slog"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/engine"
)

// closeHookStore calls beforeClose at the start of Close.
type closeHookStore struct {
	store
	beforeClose func()
}

func (s closeHookStore) Close() error {
	s.beforeClose()
	return s.store.Close()
}

func TestProbesAnswerWhileStoreOpensAndCloses(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.HTTP, o.Metrics = o.Listen, o.Listen }}
	c.init(t, 1)
	o := c.config("n1")
	o.HTTP = c.nodes["n1"].HTTPAddr()
	o.Metrics = c.nodes["n1"].MetricsAddr()
	c.stop("n1")

	prober := &http.Client{Transport: &http.Transport{DisableKeepAlives: true}}
	get := func(url string, want int) string {
		reply, err := prober.Get("http://" + url)
		require.NoError(t, err)
		defer reply.Body.Close()
		require.Equal(t, want, reply.StatusCode, url)
		body, err := io.ReadAll(reply.Body)
		require.NoError(t, err)
		return string(body)
	}
	probe := func(step string) {
		for _, addr := range []string{o.HTTP, o.Metrics} {
			get(addr+"/livez", 200)
			get(addr+"/metrics", 200)
			require.Contains(t, get(addr+"/readyz", 503), step)
		}
		get(o.HTTP+"/v1/kv/k", 503)
	}
	o.hooks.openStore = func(dir string) (store, error) {
		probe("starting: opening the store")
		conn, err := grpc.NewClient(o.Listen, grpc.WithTransportCredentials(o.credentials()))
		require.NoError(t, err)
		defer conn.Close()
		reply, err := healthpb.NewHealthClient(conn).Check(t.Context(), &healthpb.HealthCheckRequest{})
		require.NoError(t, err)
		require.Equal(t, healthpb.HealthCheckResponse_NOT_SERVING, reply.Status)
		err = callEmpty(t.Context(), conn, api.Membership_Hello_FullMethodName)
		require.Equal(t, codes.Unavailable, status.Code(err), "the node must not answer as an empty one")
		s, err := c.disks.open(dir)
		return closeHookStore{s, func() { probe("shutting down: closing the store") }}, err
	}
	n, err := Start(t.Context(), o)
	require.NoError(t, err)
	require.NoError(t, n.Close(t.Context()))
}

func TestSecondStartReportsLockBeforePorts(t *testing.T) {
	t.Parallel()
	c := &testCluster{adjust: func(o *Config) { o.hooks.openStore = nil }}
	c.init(t, 1)
	_, err := c.tryStart(c.config("n1"))
	require.ErrorIs(t, err, engine.ErrLocked)
	require.ErrorContains(t, err, "locked by pid")
}

func TestLongActivityIsLoggedUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log lockedBuffer
		a := activity{log: slog.New(slog.NewTextHandler(&log, nil))}
		a.begin("salvaging")
		time.Sleep(2*activityLogInterval + time.Second)
		a.set("")
		time.Sleep(time.Hour)
		require.Equal(t, 3, strings.Count(log.String(), "salvaging"))
	})
}
