package meta

import (
	"bufio"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// authority issues the certificates of a test.
type authority struct {
	t       *testing.T
	options certs.Options
	root    string
}

func newAuthority(t *testing.T) authority {
	o := certs.Options{CADir: t.TempDir()}
	root, err := certs.CreateCA(o)
	require.NoError(t, err)
	return authority{t, o, root.Cert}
}

func (a authority) load(p certs.Pair, err error) *certs.Security {
	require.NoError(a.t, err)
	s, err := certs.Load(certs.Files{CA: a.root, Cert: p.Cert, Key: p.Key})
	require.NoError(a.t, err)
	return s
}

func (a authority) node(name, host string) *certs.Security {
	return a.load(certs.CreateNode(a.options, name, []string{host}))
}

// TestMembersRejectClientCertificates checks that a member accepts other nodes, but rejects a
// client certificate from the same CA.
func TestMembersRejectClientCertificates(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	creator := open(t, Options{Dir: t.TempDir(), Name: "a", Security: ca.node("a", "127.0.0.1")})
	first := topology(1)
	first.MetadataEndpoints = creator.Endpoints()
	require.Regexp(t, "^https://", first.MetadataEndpoints[0])
	_, err := creator.Update(t.Context(), first, 0)
	require.NoError(t, err)

	b := open(t, Options{Dir: t.TempDir(), Name: "b", Security: ca.node("b", "127.0.0.1"), Seeds: first.MetadataEndpoints})
	got, _, err := b.Load(t.Context())
	require.NoError(t, err)
	require.Equal(t, first, got)

	client := ca.load(certs.CreateClient(ca.options, "app", certs.Access{}))
	app := open(t, Options{Dir: t.TempDir(), Name: "app", Security: client, Seeds: first.MetadataEndpoints, Timeout: time.Second})
	_, _, err = app.Load(t.Context())
	require.ErrorIs(t, err, core.ErrMetaDown)
}

func TestPortsFollowCAFile(t *testing.T) {
	t.Parallel()
	old, renewed := newAuthority(t), newAuthority(t)
	a := open(t, Options{Dir: t.TempDir(), Name: "a", Security: old.node("a", "127.0.0.1")})
	oldPEM, err := os.ReadFile(old.root)
	require.NoError(t, err)
	renewedPEM, err := os.ReadFile(renewed.root)
	require.NoError(t, err)
	config := renewed.node("b", "127.0.0.1").ClientTLS()
	config.RootCAs = a.options.Security.ClientTLS().RootCAs
	accepted := func() bool {
		c, err := tls.Dial("tcp", a.member.ports.peer.Addr().String(), config)
		if err != nil {
			return false
		}
		defer c.Close()
		return getVersion(c) == nil
	}
	require.False(t, accepted())
	require.NoError(t, vfs.WriteFileAtomic(old.root, append(oldPEM, renewedPEM...)))
	require.Eventually(t, accepted, time.Minute, 100*time.Millisecond)
	config.GetClientCertificate = nil
	require.False(t, accepted(), "a certificate is required")
}

// TestRevocationClosesConnections revokes a certificate that has connections to both ports.
func TestRevocationClosesConnections(t *testing.T) {
	t.Parallel()
	ca := newAuthority(t)
	own, stolen := ca.node("a", "127.0.0.1"), ca.node("b", "127.0.0.1")
	a := open(t, Options{Dir: t.TempDir(), Name: "a", Security: own})
	b := open(t, Options{Dir: t.TempDir(), Name: "b", Security: stolen, Seeds: a.Endpoints()})
	_, _, err := b.Load(t.Context())
	require.NoError(t, err)

	dialPeerPort := func() net.Conn {
		c, err := tls.Dial("tcp", a.member.ports.peer.Addr().String(), stolen.ClientTLS())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		return c
	}
	before := dialPeerPort()
	require.NoError(t, getVersion(before))

	own.Revoke(certs.Revocation{Serial: stolen.Identity().Serial})
	require.Error(t, getVersion(before))
	require.Error(t, getVersion(dialPeerPort()))
	_, _, err = b.Load(t.Context())
	require.ErrorIs(t, err, core.ErrMetaDown)
	_, _, err = a.Load(t.Context())
	require.NoError(t, err)
}

// TestRevokedLeaderIsCutOff revokes a leader that keeps running and stays in the member list.
func TestRevokedLeaderIsCutOff(t *testing.T) {
	testenv.Slow(t)
	t.Parallel()
	ca := newAuthority(t)
	start := func(name string, seeds []string) *Store {
		return open(t, Options{Dir: t.TempDir(), Name: name, Security: ca.node(name, "127.0.0.1"), Seeds: seeds})
	}
	a := start("a", nil)
	b, c := start("b", a.Endpoints()), start("c", a.Endpoints())
	reconcileUntil(t, []*Store{a, b, c}, "a b c", func(peers []peer) bool { return len(peers)-len(learnersOf(peers)) == 3 })
	for _, s := range []*Store{b, c} {
		s.setEndpoints(s.member.Endpoints())
		require.Eventually(t, func() bool { // a linearizable read makes the member apply the promotions
			_, _, err := s.Load(t.Context())
			return err == nil
		}, time.Minute, 100*time.Millisecond)
	}
	for _, s := range []*Store{b, c} {
		s.options.Security.Revoke(certs.Revocation{Serial: a.options.Security.Identity().Serial})
	}
	revision := a.member.etcd.KV().Rev()
	requireProgressWithoutA := func() {
		require.Eventually(t, func() bool {
			_, last, err := c.Load(t.Context())
			if err == nil {
				_, err = b.Update(t.Context(), topology(1), last)
			}
			return err == nil
		}, time.Minute, 100*time.Millisecond)
		require.NotEqual(t, a.member.etcd.MemberID(), b.member.etcd.Leader())
		require.Equal(t, revision, a.member.etcd.KV().Rev())
	}
	requireProgressWithoutA()

	require.NoError(t, c.Close())
	_, _, err := b.Load(t.Context())
	require.ErrorIs(t, err, core.ErrMetaDown, "the revoked member must not complete a quorum")
	c = open(t, c.options)
	requireProgressWithoutA()
}

// getVersion makes an HTTP request on a connection to a peer port, and leaves the connection open.
func getVersion(c net.Conn) error {
	if _, err := io.WriteString(c, "GET /version HTTP/1.1\r\nHost: a\r\n\r\n"); err != nil {
		return err
	}
	reply, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		return err
	}
	_, err = io.Copy(io.Discard, reply.Body)
	return err
}

// TestIdleConnectionsAreLimited exceeds the limit of a port by one connection that sends nothing.
// That must evict only the oldest such connection.
func TestIdleConnectionsAreLimited(t *testing.T) {
	l, err := listenGuarded("127.0.0.1:0", nil)
	require.NoError(t, err)
	defer l.Close()
	connect := func() (client, server net.Conn) {
		client, err := net.Dial("tcp", l.Addr().String())
		require.NoError(t, err)
		server, err = l.Accept()
		require.NoError(t, err)
		t.Cleanup(func() { _, _ = client.Close(), server.Close() })
		return client, server
	}
	transfer := func(from, to net.Conn) error {
		_, _ = from.Write([]byte{0}) // the read shows a failure
		_, err := to.Read(make([]byte, 1))
		return err
	}
	active, activeServer := connect()
	require.NoError(t, transfer(active, activeServer))
	oldest, oldestServer := connect()
	second, secondServer := connect()
	for range maxUnauthenticated - 1 {
		connect()
	}
	require.ErrorIs(t, transfer(oldest, oldestServer), net.ErrClosed)
	require.NoError(t, transfer(second, secondServer))
	require.NoError(t, transfer(active, activeServer))
}
