package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"
)

// identityServer returns the caller's kind and name. It puts them in an error message, because the
// health response has no suitable field.
type identityServer struct {
	grpc_health_v1.UnimplementedHealthServer
}

func (identityServer) Check(ctx context.Context, _ *grpc_health_v1.HealthCheckRequest) (*grpc_health_v1.HealthCheckResponse, error) {
	id := PeerOf(ctx)
	return nil, status.Errorf(codes.AlreadyExists, "%s %s", id.Kind, id.Name)
}

// serve starts a server on the loopback address and returns its port.
func serve(t *testing.T, creds credentials.TransportCredentials) (port string) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	s := grpc.NewServer(grpc.Creds(creds))
	grpc_health_v1.RegisterHealthServer(s, identityServer{})
	done := make(chan error)
	go func() { done <- s.Serve(l) }()
	t.Cleanup(func() {
		s.Stop()
		require.NoError(t, <-done)
	})
	_, port, _ = net.SplitHostPort(l.Addr().String())
	return port
}

// dial connects to the port of address on the loopback interface, but verifies the server against
// the host in address.
func dial(t *testing.T, address string, creds credentials.TransportCredentials) grpc_health_v1.HealthClient {
	t.Helper()
	conn, err := grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(creds),
		grpc.WithContextDialer(func(ctx context.Context, address string) (net.Conn, error) {
			_, port, _ := net.SplitHostPort(address)
			return new(net.Dialer).DialContext(ctx, "tcp", net.JoinHostPort("127.0.0.1", port))
		}))
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, conn.Close()) })
	return grpc_health_v1.NewHealthClient(conn)
}

// callCheck calls Check and returns the status code and message.
func callCheck(t *testing.T, c grpc_health_v1.HealthClient) (code codes.Code, message string) {
	_, err := c.Check(t.Context(), &grpc_health_v1.HealthCheckRequest{})
	return status.Code(err), status.Convert(err).Message()
}

// TestHandshakeOutcomes checks which callers are accepted, and the client's error and the server's
// log for the others. The server's TLS alert may be lost when it closes the connection, so the
// client's error is not checked in most cases in which the server rejects the caller.
func TestHandshakeOutcomes(t *testing.T) {
	now := newClock()
	a, other := newAuthority(t, now.Now), newAuthority(t, now.Now)
	var log logs
	files := a.node("n1")
	files.Logger = log.logger()
	port := serve(t, mustLoad(t, files, now.Now).Server())
	old := *a
	old.Validity = time.Hour
	expired := insecureClientConfig(t, old.node("n9"))

	for _, c := range []struct {
		name   string
		as     credentials.TransportCredentials
		host   string
		code   codes.Code
		want   string
		logged string
	}{
		{"a node", mustLoad(t, a.node("n2"), now.Now).Client(), "127.0.0.1", codes.AlreadyExists, "node n2", ""},
		{"a client", mustLoad(t, a.client("app"), now.Now).Client(), "localhost", codes.AlreadyExists, "client app", ""},
		{"wrong host", mustLoad(t, a.client("app"), now.Now).Client(), "127.0.0.2", codes.Unavailable,
			"connect using a host that the certificate lists (127.0.0.1, localhost)", "bad certificate"},
		{"unknown CA", mustLoad(t, other.client("app"), now.Now).Client(), "127.0.0.1", codes.Unavailable,
			"both sides use the same cluster's ca.crt", "bad certificate"},
		{"client from another CA that skips verification", credentials.NewTLS(insecureClientConfig(t, other.client("app"))),
			"127.0.0.1", codes.Unavailable, "", "unknown authority"},
		{"no certificate", credentials.NewTLS(&tls.Config{InsecureSkipVerify: true}), "127.0.0.1",
			codes.Unavailable, "", "client didn't provide a certificate"},
		{"expired", credentials.NewTLS(expired), "127.0.0.1", codes.Unavailable, "", "certificate has expired"},
		{"TLS 1.2", credentials.NewTLS(&tls.Config{InsecureSkipVerify: true, MaxVersion: tls.VersionTLS12}), "127.0.0.1", codes.Unavailable,
			"protocol version not supported", "client offered only unsupported versions"},
		{"no TLS", insecure.NewCredentials(), "127.0.0.1", codes.Unavailable, "", "first record does not look like a TLS handshake"},
		{"the CA itself", credentials.NewTLS(insecureClientConfig(t, Files{Cert: a.file("ca.crt"), Key: a.file("ca.key")})),
			"127.0.0.1", codes.Unavailable, "", "not a node or client certificate"},
	} {
		t.Run(c.name, func(t *testing.T) {
			now.advance(2 * time.Second) // rejections are logged at most once per second
			if c.name == "expired" {
				now.advance(2 * time.Hour)
			}
			at := len(log.String())
			code, message := callCheck(t, dial(t, net.JoinHostPort(c.host, port), c.as))
			require.Equal(t, c.code, code, message)
			require.Contains(t, message, c.want)
			logged := func() string { return log.String()[at:] }
			if c.logged == "" {
				require.Empty(t, logged())
				return
			}
			require.Eventually(t, func() bool { return strings.Contains(logged(), "rejected a TLS connection") }, 10*time.Second, time.Millisecond)
			require.Contains(t, logged(), c.logged)
		})
	}
}

func TestProbesAreNotLogged(t *testing.T) {
	var log logs
	files := newAuthority(t, time.Now).node("n1")
	files.Logger = log.logger()
	server := mustLoad(t, files, time.Now).Server()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	for _, linger := range []int{-1, 0} { // close, and reset
		probe, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		accepted, err := l.Accept()
		require.NoError(t, err)
		require.NoError(t, probe.(*net.TCPConn).SetLinger(linger))
		require.NoError(t, probe.Close())
		_, _, err = server.ServerHandshake(accepted)
		require.Error(t, err)
	}
	require.NotContains(t, log.String(), "rejected")
}

// insecureClientConfig presents the certificate in files and does not verify the server.
func insecureClientConfig(t *testing.T, files Files) *tls.Config {
	t.Helper()
	cert, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	require.NoError(t, err)
	return &tls.Config{InsecureSkipVerify: true, GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &cert, nil }}
}

// A client must reject a server whose certificate is signed by the right CA but is not a node
// certificate. An operator's own CA may issue such certificates.
func TestOnlyNodesServe(t *testing.T) {
	a := newAuthority(t, nil)
	o := a.Options
	cert, key, err := signWithCA(o.withDefaults(DefaultLeafValidity),
		&x509.Certificate{DNSNames: []string{"localhost"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth}})
	require.NoError(t, err)
	other, err := writePair(o.CADir, "web", cert, key)
	require.NoError(t, err)
	own, err := createLeaf(o, Client, "impostor", "",
		&x509.Certificate{DNSNames: []string{"localhost"}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}})
	require.NoError(t, err)
	for _, c := range []struct {
		files Files
		want  string
	}{
		{a.client("app"), "certificate is not valid for any names"},
		{a.files(own), "certificate specifies an incompatible key usage"},
		{a.files(other), "is not a node or client certificate"},
	} {
		port := serve(t, credentials.NewTLS(serverConfigFor(t, c.files)))
		code, message := callCheck(t, dial(t, "localhost:"+port, mustLoad(t, a.node("n1"), time.Now).Client()))
		require.Equal(t, codes.Unavailable, code)
		require.Contains(t, message, c.want)
	}
}

func serverConfigFor(t *testing.T, files Files) *tls.Config {
	t.Helper()
	cert, err := tls.LoadX509KeyPair(files.Cert, files.Key)
	require.NoError(t, err)
	return &tls.Config{Certificates: []tls.Certificate{cert}}
}

func TestHTTP(t *testing.T) {
	a := newAuthority(t, nil)
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	server := &http.Server{
		TLSConfig: mustLoad(t, a.node("n1"), time.Now).ServerTLS(),
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fmt.Fprintf(w, "%s over %s", r.TLS.PeerCertificates[0].Subject.CommonName, r.Proto)
		}),
		ErrorLog: slog.NewLogLogger(slog.DiscardHandler, slog.LevelError),
	}
	done := make(chan error)
	go func() { done <- server.ServeTLS(l, "", "") }()
	defer func() {
		require.NoError(t, server.Close())
		require.ErrorIs(t, <-done, http.ErrServerClosed)
	}()
	get := func(config *tls.Config) (string, error) {
		tr := &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
		defer tr.CloseIdleConnections()
		reply, err := (&http.Client{Transport: tr}).Get("https://" + l.Addr().String())
		if err != nil {
			return "", err
		}
		defer reply.Body.Close()
		b, err := io.ReadAll(reply.Body)
		return string(b), err
	}
	body, err := get(mustLoad(t, a.client("prometheus"), time.Now).ClientTLS())
	require.NoError(t, err)
	require.Equal(t, "prometheus over HTTP/1.1", body)
	_, err = get(mustLoad(t, newAuthority(t, nil).client("app"), time.Now).ClientTLS())
	require.ErrorContains(t, err, "certificate signed by unknown authority")
}

// TestRenewalUnderLoad repeatedly replaces the certificates of both sides and switches to a new CA,
// with invalid files in between. No call may fail, on either existing or new connections.
func TestRenewalUnderLoad(t *testing.T) {
	a, next := newAuthority(t, nil), newAuthority(t, nil)
	now := newClock()
	files, app := a.node("n1"), a.client("app")
	bundle := filepath.Join(t.TempDir(), "ca.crt")
	write(t, bundle, append(content(t, a.file("ca.crt")), content(t, next.file("ca.crt"))...))
	files.CA, app.CA = bundle, bundle
	server, client := mustLoad(t, files, now.Now), mustLoad(t, app, now.Now)
	port := serve(t, server.Server())
	existing := dial(t, "127.0.0.1:"+port, client.Client())

	stop := make(chan struct{})
	var calls sync.WaitGroup
	for range 4 {
		calls.Go(func() {
			for {
				select {
				case <-stop:
					return
				default:
				}
				conn, err := grpc.NewClient("passthrough:///127.0.0.1:"+port, grpc.WithTransportCredentials(client.Client()))
				if err != nil {
					t.Error(err)
					return
				}
				for _, c := range []grpc_health_v1.HealthClient{existing, grpc_health_v1.NewHealthClient(conn)} {
					if code, message := callCheck(t, c); code != codes.AlreadyExists || message != "client app" {
						t.Errorf("%s: %s", code, message)
					}
				}
				_ = conn.Close()
			}
		})
	}
	seen := map[time.Time]bool{server.material().expires: true}
	for i := range 12 {
		from := a
		if i >= 6 {
			from = next
		}
		// A distinct expiry identifies each certificate.
		from.Validity = DefaultLeafValidity - time.Duration(i+1)*time.Hour
		for _, pair := range [][2]Files{{files, from.node("n1")}, {app, from.client("app")}} {
			write(t, pair[0].Cert, []byte("half"))
			now.advance(reloadInterval)
			server.Identity()
			write(t, pair[0].Key, content(t, pair[1].Key))
			now.advance(reloadInterval)
			server.Identity()
			require.NoError(t, os.Rename(pair[1].Cert, pair[0].Cert))
			now.advance(reloadInterval)
			seen[server.material().expires] = true
		}
	}
	close(stop)
	calls.Wait()
	require.Len(t, seen, 13, "the server must have loaded every certificate")
}
