package transport

import (
	"net"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// TestCallerMustMatchCertificate checks that a caller must present a node certificate for the name
// that it claims.
func TestCallerMustMatchCertificate(t *testing.T) {
	o := certs.Options{CADir: t.TempDir()}
	ca, err := certs.CreateCA(o)
	require.NoError(t, err)
	load := func(p certs.Pair, err error) *certs.Security {
		require.NoError(t, err)
		s, err := certs.Load(certs.Files{CA: ca.Cert, Cert: p.Cert, Key: p.Key})
		require.NoError(t, err)
		return s
	}
	hosts := []string{"127.0.0.1"}
	server := NewServer(serverOptions(&echo{}))
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer(grpc.ForceServerCodecV2(codec{}), grpc.Creds(load(certs.CreateNode(o, "n2", hosts)).Server()))
	server.Register(s)
	done := make(chan error)
	go func() { done <- s.Serve(listener) }()
	t.Cleanup(func() {
		s.Stop()
		server.Close()
		require.NoError(t, <-done)
	})

	for _, c := range []struct {
		as   *certs.Security
		want string
	}{
		{load(certs.CreateNode(o, "n1", hosts)), ""},
		{load(certs.CreateNode(o, "n3", hosts)), `caller claims to be node "n1" but presented the certificate of node "n3"`},
		{load(certs.CreateClient(o, "n1", certs.Access{Role: certs.Admin})), `but presented the certificate of client "n1"`},
	} {
		client := NewClient(ClientOptions{Node: newFakeNode(1, listener.Addr().String()), Local: &echo{}, Credentials: c.as.Client()})
		_, err := client.Read(t.Context(), 2, &core.ReadRequest{Key: []byte("k")})
		client.Close()
		if c.want == "" {
			require.NoError(t, err)
			continue
		}
		require.ErrorIs(t, err, core.ErrRefused)
		require.ErrorContains(t, err, c.want)
	}
}
