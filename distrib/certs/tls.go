package certs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"strings"
	"sync"
	"time"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/peer"
)

// ServerTLS returns a TLS configuration for a server that does not use gRPC, such as an HTTP
// server. It accepts any node or client certificate signed by a trusted CA, and uses reloaded files
// for new connections. s must hold a node certificate, because peers do not accept a client
// certificate from a server.
func (s *Security) ServerTLS() *tls.Config {
	return &tls.Config{
		MinVersion:         tls.VersionTLS13,
		ClientAuth:         tls.RequireAndVerifyClientCert,
		GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) { return s.material().server, nil },
	}
}

func serverConfig(m *material, now func() time.Time) *tls.Config {
	return &tls.Config{
		MinVersion:             tls.VersionTLS13,
		Certificates:           []tls.Certificate{m.cert},
		ClientAuth:             tls.RequireAndVerifyClientCert,
		ClientCAs:              m.roots,
		NextProtos:             []string{"h2", "http/1.1"},
		SessionTicketsDisabled: true, // resumption would skip certificate verification
		Time:                   now,
		VerifyConnection: func(cs tls.ConnectionState) error {
			_, _, err := identify(cs.PeerCertificates[0])
			return err
		},
	}
}

// ClientTLS returns a TLS configuration for a client that does not use gRPC credentials, such as an
// HTTP or etcd client. It verifies the server's certificate and host name, but not its role.
//
// The configuration picks up a renewed client certificate. Its trusted CAs are fixed at the time of
// the call, so call ClientTLS again after rotating the CA.
func (s *Security) ClientTLS() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		RootCAs:    s.material().roots,
		Time:       s.now,
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &s.material().cert, nil
		},
	}
}

// Client returns gRPC credentials for connecting to nodes. The server must present a node
// certificate that is signed by a trusted CA and valid for the dialed host. Each new connection
// uses the current certificate and CAs.
func (s *Security) Client() credentials.TransportCredentials {
	return &clientCredentials{TransportCredentials: credentials.NewTLS(s.ClientTLS()), security: s}
}

type clientCredentials struct {
	credentials.TransportCredentials // provides the methods other than ClientHandshake and Clone
	security                         *Security
}

// ClientHandshake implements credentials.TransportCredentials.
func (c *clientCredentials) ClientHandshake(ctx context.Context, authority string, raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	config := c.security.ClientTLS()
	config.VerifyConnection = func(cs tls.ConnectionState) error { return checkNodeRole(cs.PeerCertificates[0]) }
	conn, info, err := credentials.NewTLS(config).ClientHandshake(ctx, authority, raw)
	var unverified *tls.CertificateVerificationError
	if errors.As(err, &unverified) {
		leaf := unverified.UnverifiedCertificates[0]
		err = fmt.Errorf("server certificate %q, issued by %q: %w%s", leaf.Subject.CommonName, leaf.Issuer.CommonName, unverified.Err, c.security.verifyHint(unverified.Err, leaf))
	}
	return conn, info, err
}

// Clone implements credentials.TransportCredentials.
func (c *clientCredentials) Clone() credentials.TransportCredentials {
	return &clientCredentials{TransportCredentials: c.TransportCredentials.Clone(), security: c.security}
}

// checkNodeRole returns an error unless leaf is a node certificate.
func checkNodeRole(leaf *x509.Certificate) error {
	role, name, err := identify(leaf)
	if err == nil && role != Node {
		err = fmt.Errorf("the server's certificate belongs to %s %s, not to a node", role, name)
	}
	return err
}

// verifyHint returns advice to append to an error from verifying a server's certificate, or an
// empty string.
func (s *Security) verifyHint(err error, leaf *x509.Certificate) string {
	var unknown x509.UnknownAuthorityError
	var host x509.HostnameError
	var invalid x509.CertificateInvalidError
	switch {
	case errors.As(err, &unknown):
		return fmt.Sprintf("; it is not signed by a CA in %s, so check that both sides use the same cluster's ca.crt", s.files.CA)
	case errors.As(err, &host):
		return "; connect using a host that the certificate lists, or reissue it with kvctl cert create-node --host"
	case errors.As(err, &invalid) && invalid.Reason == x509.Expired:
		return fmt.Sprintf("; it is valid from %s to %s, so renew it or check this machine's clock", leaf.NotBefore.UTC().Format(time.RFC3339), leaf.NotAfter.UTC().Format(time.RFC3339))
	}
	return ""
}

// Server returns credentials for a gRPC server. They accept any node or client certificate signed
// by a trusted CA, and log rejected connections at most once per second. s must hold a node
// certificate.
func (s *Security) Server() credentials.TransportCredentials {
	return &serverCredentials{TransportCredentials: credentials.NewTLS(s.ServerTLS()), security: s}
}

type serverCredentials struct {
	credentials.TransportCredentials
	security *Security
}

// AuthInfo is the credentials.AuthInfo of a connection accepted with Security.Server. Role and Name
// come from the caller's verified certificate.
type AuthInfo struct {
	credentials.TLSInfo
	Role Role
	Name string
}

// ServerHandshake implements credentials.TransportCredentials.
func (c *serverCredentials) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := c.TransportCredentials.ServerHandshake(raw)
	if err != nil {
		c.security.logRejection(raw.RemoteAddr(), c.security.now(), err)
		return nil, nil, err
	}
	auth := AuthInfo{TLSInfo: info.(credentials.TLSInfo)}
	auth.Role, auth.Name, err = identify(auth.State.PeerCertificates[0])
	return conn, auth, err
}

// Clone implements credentials.TransportCredentials.
func (c *serverCredentials) Clone() credentials.TransportCredentials {
	return &serverCredentials{TransportCredentials: c.TransportCredentials.Clone(), security: c.security}
}

// PeerOf returns the role and name of the caller, given the context of a gRPC handler. If the
// server does not use the credentials from Security.Server, PeerOf returns Anonymous and an empty
// name.
func PeerOf(ctx context.Context) (Role, string) {
	if p, ok := peer.FromContext(ctx); ok {
		if info, ok := p.AuthInfo.(AuthInfo); ok {
			return info.Role, info.Name
		}
	}
	return Anonymous, ""
}

// rejectionLog logs failed handshakes at most once per second, so that an unauthenticated peer
// cannot flood the log.
type rejectionLog struct {
	log *slog.Logger

	mu         sync.Mutex // guards the fields below
	lastLogged time.Time
	suppressed int // rejections since lastLogged that were not logged
}

func (r *rejectionLog) logRejection(from net.Addr, now time.Time, err error) {
	if errors.Is(err, io.EOF) { // the peer closed without a handshake, as a port probe does
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if now.Sub(r.lastLogged) < time.Second {
		r.suppressed++
		return
	}
	r.log.Warn("rejected a TLS connection", "from", from.String(), "reason", strings.TrimPrefix(err.Error(), "tls: "), "suppressed", r.suppressed)
	r.lastLogged, r.suppressed = now, 0
}
