package certs

import (
	"crypto/tls"
	"errors"
	"fmt"
	"math/big"
	"net"
	"strings"
	"sync"
)

// Revocation selects certificates that are no longer accepted.
type Revocation struct {
	// Serial selects one certificate, in the format of Identity.Serial.
	Serial string
	// Client selects all certificates of the client with this name, including future ones.
	Client string
}

// Matches reports whether r selects the certificate of id, which may be nil.
func (r Revocation) Matches(id *Identity) bool {
	return id != nil && (r.Serial == id.Serial || (id.Kind == Client && r.Client == id.Name))
}

// maxSerialBits is the size of the largest serial number that RFC 5280 allows.
const maxSerialBits = 160

// ParseSerial converts a hexadecimal serial number to the format of Identity.Serial. It accepts
// uppercase digits, colons and leading zeros, as OpenSSL prints them.
func ParseSerial(text string) (string, error) {
	n, ok := new(big.Int).SetString(strings.ReplaceAll(text, ":", ""), 16)
	if !ok || n.Sign() < 0 || n.BitLen() > maxSerialBits {
		return "", fmt.Errorf("invalid serial number %.80q: want up to 40 hexadecimal digits, as printed by kvctl cert inspect", text)
	}
	return n.Text(16), nil
}

// Revoke makes s refuse the certificates that r selects. It closes the open gRPC connections, in
// both directions, whose peers presented such a certificate. It also closes such connections that
// Track has returned. A revocation cannot be undone.
func (s *Security) Revoke(r Revocation) {
	for _, c := range s.revoked.add(r) {
		// Closing the TLS connection would send an alert, which blocks if the peer does not read.
		_ = c.raw.Close() // the user of c notices, and closes it
	}
}

// CheckRevoked returns an error if the certificate of id has been passed to Revoke.
func (s *Security) CheckRevoked(id *Identity) error {
	v := &s.revoked
	v.mu.RLock()
	defer v.mu.RUnlock()
	credential, creates := "certificate", string(id.Kind)
	if id.isToken {
		credential, creates = "token", "token"
	}
	switch {
	case v.list[Revocation{Serial: id.Serial}]:
		return fmt.Errorf("%s %s of %s %s is revoked; create a new one with kvctl cert create-%s", credential, id.Serial, id.Kind, id.Name, creates)
	case id.Kind == Client && v.list[Revocation{Client: id.Name}]:
		return fmt.Errorf("all %ss of client %s are revoked; create one with another name with kvctl cert create-%s", credential, id.Name, creates)
	}
	return nil
}

// Track returns conn in a form that Revoke closes if it selects the peer's certificate. The
// handshake must be complete, and must have verified that certificate. If the certificate is
// already revoked or is not a node certificate, Track closes conn and returns an error.
func (s *Security) Track(conn *tls.Conn) (net.Conn, error) {
	peer, err := identifyNode(conn.ConnectionState().PeerCertificates[0])
	if err != nil {
		return nil, errors.Join(err, conn.Close())
	}
	return s.trackUnlessRevoked(conn, conn.NetConn(), peer)
}

// trackUnlessRevoked tracks conn before it checks peer, so that it cannot miss a concurrent Revoke.
func (s *Security) trackUnlessRevoked(conn, raw net.Conn, peer *Identity) (net.Conn, error) {
	conn = s.revoked.track(conn, raw, peer)
	if err := s.CheckRevoked(peer); err != nil {
		_ = conn.Close() // nothing has been sent
		return nil, err
	}
	return conn, nil
}

// revocations holds the revoked certificates, and the open connections that a further revocation
// may have to close. The zero value is ready to use.
type revocations struct {
	mu    sync.RWMutex // guards the fields below
	list  map[Revocation]bool
	conns map[*trackedConn]bool
}

// add records r and returns the connections that it affects.
func (v *revocations) add(r Revocation) (affected []*trackedConn) {
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.list == nil {
		v.list = map[Revocation]bool{}
	}
	v.list[Revocation{Serial: r.Serial}], v.list[Revocation{Client: r.Client}] = true, true
	for c := range v.conns {
		if r.Matches(c.peer) {
			affected = append(affected, c)
		}
	}
	return affected
}

// track returns conn, a TLS connection over raw, in a form that a later revocation of peer closes.
func (v *revocations) track(conn, raw net.Conn, peer *Identity) net.Conn {
	c := &trackedConn{Conn: conn, raw: raw, peer: peer, owner: v}
	v.mu.Lock()
	defer v.mu.Unlock()
	if v.conns == nil {
		v.conns = map[*trackedConn]bool{}
	}
	v.conns[c] = true
	return c
}

// trackedConn is an entry of revocations.conns.
type trackedConn struct {
	net.Conn
	raw   net.Conn
	peer  *Identity
	owner *revocations
}

// Close implements net.Conn.
func (c *trackedConn) Close() error {
	c.owner.mu.Lock()
	delete(c.owner.conns, c)
	c.owner.mu.Unlock()
	return c.Conn.Close()
}
