package meta

import (
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"reflect"

	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// guardDials makes a server connect with package dial. Unless security is nil, it also subjects the
// connections to revocation. Guarding the ports is not enough, because Raft can both send and
// receive on connections that it has dialed. The server must not have started yet.
//
// A new member has already fetched the member list by then, through the proxy that the environment
// names. etcd has no hook for that request, so kvnode sets NO_PROXY.
func guardDials(server *etcdserver.EtcdServer, raft *rafthttp.Transport, security *certs.Security) error {
	connect := func(ctx context.Context, _, addr string) (net.Conn, error) {
		dialing, cancel := context.WithTimeout(ctx, raft.DialTimeout)
		defer cancel()
		raw, err := dial.TCP(dialing, addr)
		if err != nil || security == nil {
			return raw, err
		}
		config := security.ClientTLS()
		config.ServerName = certs.NodeHost
		return authenticate(ctx, tls.Client(raw, config), security)
	}
	for field, owner := range map[string]any{"streamRt": raft, "pipelineRt": raft, "peerRt": server} {
		t, err := privateField[*http.Transport](owner, field)
		if err != nil {
			return err
		}
		// etcd already uses t, so setting its fields would be a data race. RegisterProtocol is
		// safe.
		t.RegisterProtocol(EmbeddedOptions{Security: security}.scheme(), &http.Transport{
			MaxIdleConnsPerHost: t.MaxIdleConnsPerHost, IdleConnTimeout: rafthttp.ConnReadTimeout / 2, // before the peer closes it
			DialContext: connect, DialTLSContext: connect,
		})
	}
	raft.RemoveAllPeers() // ends the streams that etcdserver.NewServer has begun to dial
	for _, m := range server.Cluster().Members() {
		if m.ID != server.MemberID() {
			raft.AddPeer(m.ID, m.PeerURLs)
		}
	}
	return nil
}

// authenticate performs the handshake, and returns c in a form that a revocation closes. It closes
// c and fails unless the peer has a node certificate that is not revoked.
func authenticate(ctx context.Context, c *tls.Conn, security *certs.Security) (net.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, admission.HandshakeTimeout)
	defer cancel()
	if err := c.HandshakeContext(ctx); err != nil {
		_ = c.Close() // no data has been sent
		return nil, err
	}
	return security.Track(c)
}

var errUnsupportedEtcd = errors.New("this version of etcd is not supported: build with the version in Cambium's go.mod")

// privateField returns a nested field of the struct that owner points to. The types of etcd's
// transports are public, but it has no accessor for them and no hook for dialing peers.
func privateField[T any](owner any, path ...string) (value T, err error) {
	v := reflect.ValueOf(owner).Elem()
	for _, name := range path {
		if v.Kind() != reflect.Struct || !v.FieldByName(name).IsValid() {
			return value, errUnsupportedEtcd
		}
		v = v.FieldByName(name)
	}
	value, ok := reflect.NewAt(v.Type(), v.Addr().UnsafePointer()).Elem().Interface().(T)
	if !ok {
		return value, errUnsupportedEtcd
	}
	return value, nil
}
