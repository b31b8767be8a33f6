package meta

import (
	"context"
	"crypto/tls"
	"errors"
	"log/slog"
	"net"
	"net/http"
	"sync"

	"go.etcd.io/etcd/client/pkg/v3/transport"
	"go.etcd.io/etcd/server/v3/embed"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3rpc"
	"google.golang.org/grpc"
	"google.golang.org/grpc/keepalive"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
)

// maxUnauthenticated limits, for each port, the connections that have not completed the TLS
// handshake and sent a first byte.
const maxUnauthenticated = 128

// ports serves the client port and the peer port of a member. etcd could serve them itself, but it
// can neither limit their connections nor close those of a revoked certificate.
type ports struct {
	client, peer net.Listener
	grpc         *grpc.Server
	http         *http.Server
	stopping     chan struct{} // closed by stopClients
	serving      sync.WaitGroup
}

// listenOnPorts listens on the given addresses. security may be nil.
func listenOnPorts(client, peer string, security *certs.Security) (p *ports, err error) {
	p = &ports{stopping: make(chan struct{})}
	if p.client, err = listenGuarded(client, security); err != nil {
		return nil, err
	}
	// Raft relies on these timeouts to notice that a stream is dead.
	p.peer, err = listenGuarded(peer, security, transport.WithTimeout(rafthttp.ConnReadTimeout, rafthttp.ConnWriteTimeout))
	if err != nil {
		return nil, errors.Join(err, p.client.Close())
	}
	return p, nil
}

// serve starts to serve other members at once, and clients as soon as the member is ready.
func (p *ports) serve(server *etcdserver.EtcdServer, id clusterID) {
	p.http = &http.Server{
		Handler:           etcdhttp.NewPeerHandler(server.Logger(), server),
		ReadHeaderTimeout: admission.HandshakeTimeout,
		ErrorLog:          slog.NewLogLogger(slog.DiscardHandler, slog.LevelDebug),
	}
	p.grpc = v3rpc.Server(server, nil, nil, append(id.serverOptions(),
		grpc.UnaryInterceptor(recoverPanic),
		grpc.ConnectionTimeout(admission.HandshakeTimeout),
		grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: embed.DefaultGRPCKeepAliveMinTime}),
		grpc.WaitForHandlers(true), // handlers must return before the member closes its database
	)...)
	// Both Serve methods return when their server is stopped.
	p.serving.Go(func() { _ = p.http.Serve(p.peer) })
	p.serving.Go(func() {
		select {
		case <-server.ReadyNotify():
			_ = p.grpc.Serve(p.client)
		case <-p.stopping:
		}
	})
	// A removed member stops by itself and closes its database. A call would then panic while it
	// holds a lock, and the next one would never return.
	p.serving.Go(func() {
		select {
		case <-server.StoppingNotify():
			p.grpc.Stop()
		case <-p.stopping:
		}
	})
}

// stopClients ends the calls of clients. A member that stops still needs its peer port, to hand
// over its leadership.
func (p *ports) stopClients() {
	close(p.stopping)
	p.grpc.Stop()
}

// stopPeers closes both ports and the connections of other members. It may be called more than
// once.
func (p *ports) stopPeers() {
	_ = p.http.Close() // can only report that the listener is closed already
	p.closeListeners()
}

// closeListeners frees the ports. It may be called more than once.
func (p *ports) closeListeners() { _, _ = p.client.Close(), p.peer.Close() }

// listenGuarded returns a listener that limits unauthenticated connections. If security is not nil,
// a connection transfers no data unless it presents a node certificate that is not revoked.
func listenGuarded(address string, security *certs.Security, options ...transport.ListenerOption) (net.Listener, error) {
	plain, err := transport.NewListenerWithOpts(address, "http", options...)
	if err != nil {
		return nil, err
	}
	return guardedListener{admission.Limit(plain, admission.Limits{Unauthenticated: maxUnauthenticated}), security}, nil
}

type guardedListener struct {
	net.Listener
	security *certs.Security
}

// Accept implements net.Listener. It leaves the handshake to the connection's own goroutine.
func (l guardedListener) Accept() (net.Conn, error) {
	raw, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &guardedConn{Conn: raw, secure: sync.OnceValues(func() (net.Conn, error) { return l.handshake(raw) })}, nil
}

// handshake returns the TLS connection over raw, or raw itself if TLS is off.
func (l guardedListener) handshake(raw net.Conn) (net.Conn, error) {
	if l.security == nil {
		return raw, nil
	}
	config, err := l.security.ServerTLS().GetConfigForClient(nil) // a copy, with the current CAs
	if err != nil {
		return nil, err
	}
	config.ClientAuth, config.NextProtos = tls.RequireAndVerifyClientCert, []string{"h2"}
	return authenticate(context.Background(), tls.Server(raw, config), l.security)
}

// guardedConn is a connection that counts as unauthenticated until its first byte of data arrives.
type guardedConn struct {
	net.Conn
	secure func() (net.Conn, error) // performs the handshake on the first call
	exempt sync.Once
}

// Read implements net.Conn.
func (c *guardedConn) Read(b []byte) (int, error) {
	secure, err := c.secure()
	if err != nil {
		return 0, err
	}
	n, err := secure.Read(b)
	if n > 0 {
		c.exempt.Do(func() { admission.Exempt(c.RemoteAddr()) })
	}
	return n, err
}

// Write implements net.Conn.
func (c *guardedConn) Write(b []byte) (int, error) {
	secure, err := c.secure()
	if err != nil {
		return 0, err
	}
	return secure.Write(b)
}

// Close implements net.Conn.
func (c *guardedConn) Close() error {
	closeErr := c.Conn.Close() // ends a handshake that is in progress
	if secure, err := c.secure(); err == nil {
		_ = secure.Close() // only ends the tracking, since the socket is closed
	}
	return closeErr
}
