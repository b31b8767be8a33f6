// Package certs provides mutual TLS 1.3 for connections between Cambium nodes and from clients to
// nodes. It also creates and inspects the certificates.
//
// A client program loads its certificate and passes the credentials to package client:
//
//	security, err := certs.Load(certs.Files{
//		CA: "ca.crt", Cert: "client-app.crt", Key: "client-app.key",
//	})
//	creds := security.Client() // for client.Options.Credentials
//
// A gRPC server uses Security.Server, and its handlers identify the caller with PeerOf.
//
// # Certificates
//
// Each cluster has its own certificate authority (CA). A certificate states its owner's kind, name
// and permissions in a URI subject alternative name:
//
//	cambium://node/NAME                             a node
//	cambium://client/NAME?role=ROLE                 a client with a Role
//	cambium://client/NAME?read-only=A&read-write=B  a client that is limited to namespaces
//	cambium://client/NAME                           the same as role=read-write
//
// A certificate must have exactly one such URI. A node certificate also lists the node's host names
// and IP addresses, and the name NodeHost. A client certificate cannot act as a server. CreateCA,
// CreateNode and CreateClient generate ECDSA P-256 keys.
//
// # Tokens
//
// Clients of the Redis protocol and of HTTP may present a bearer token instead of a certificate.
// See CreateToken and Security.TokenCaller.
//
// # Renewal
//
// To renew a certificate, replace its files. Before a handshake, and at most once per second, a
// Security checks whether the files have changed and reloads them. Established connections are not
// affected. If the new files are unusable, for example because the certificate has been replaced
// but its key not yet, the Security logs a warning and keeps the previous ones.
//
// The CA file may contain several CAs. To rotate the CA without downtime, add the new CA
// everywhere, replace all certificates and tokens, and then remove the old CA. Restart the nodes
// one at a time after each change to the CA file, because their embedded etcd reads it only at
// startup.
//
// # Revocation
//
// A cluster keeps its own list of revoked certificates, to which kvctl cert revoke adds. Each node
// passes the list to Security.Revoke.
//
// # Concurrency
//
// All functions and methods are safe for concurrent use.
package certs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"sync"
	"sync/atomic"
	"time"
)

// Files names the PEM files to load. CA, Cert and Key are all required.
type Files struct {
	CA   string // certificates of one or more trusted CAs
	Cert string // the node or client certificate, followed by any intermediates
	Key  string // the private key for Cert

	// Logger, if non-nil, receives messages about reloads, unusable files and rejected connections.
	Logger *slog.Logger
}

// reloadInterval is the minimum time between checks for changed files.
const reloadInterval = time.Second

// Security holds a certificate, its private key and the trusted CAs, and reloads them when their
// files change. Use Load to create one. It has no background goroutine and does not need to be
// closed.
type Security struct {
	files Files
	log   *slog.Logger
	now   func() time.Time

	current   atomic.Pointer[material]
	lastCheck atomic.Int64 // time of the last check for changes, in Unix nanoseconds

	mu    sync.Mutex // guards stats
	stats fileStats  // from the last attempt to load the files, even if it failed

	rejectionLog
	revoked revocations
}

// material is the parsed and validated contents of the files. It is immutable.
type material struct {
	roots   *x509.CertPool
	cert    tls.Certificate
	id      *Identity
	expires time.Time   // see Security.Expiry
	infos   []Info      // of all certificates in the files
	server  *tls.Config // configuration for new incoming connections
}

// Load reads and validates the files. It fails unless the key matches the certificate, and the
// certificate is a node or client certificate that is currently valid and signed by one of the CAs.
// The error names the file and the problem. If a file is missing, it matches fs.ErrNotExist.
//
// Load logs a warning if the key file is accessible to other users. If root owns the file, its
// group may read it.
func Load(files Files) (*Security, error) { return load(files, time.Now) }

func load(files Files, now func() time.Time) (*Security, error) {
	s := &Security{files: files, log: files.Logger, now: now}
	if s.log == nil {
		s.log = slog.New(slog.DiscardHandler)
	}
	s.rejectionLog.log = s.log
	s.stats = statFiles(files)
	m, err := read(files, now)
	if err != nil {
		return nil, err
	}
	if info, err := os.Stat(files.Key); err == nil && isExposed(info) {
		s.log.Warn("the private key is accessible to other users; restrict it with chmod 600",
			"file", files.Key, "mode", fmt.Sprintf("%04o", info.Mode().Perm()))
	}
	s.current.Store(m)
	s.lastCheck.Store(now().UnixNano())
	return s, nil
}

// Identity returns the identity in the current certificate. The caller must not modify it.
func (s *Security) Identity() *Identity { return s.material().id }

// Files returns the Files that were passed to Load, for components that read the files themselves.
func (s *Security) Files() Files { return s.files }

// material returns the most recent usable contents of the files. It first checks for changes if
// reloadInterval has passed.
func (s *Security) material() *material {
	now, lastCheck := s.now().UnixNano(), s.lastCheck.Load()
	if now-lastCheck >= int64(reloadInterval) && s.lastCheck.CompareAndSwap(lastCheck, now) {
		s.reloadIfChanged()
	}
	return s.current.Load()
}

// reloadIfChanged reloads the files if any of them has changed.
func (s *Security) reloadIfChanged() {
	s.mu.Lock()
	defer s.mu.Unlock()
	stats := statFiles(s.files) // stat before reading, so that the next check sees a concurrent change
	if stats.equal(s.stats) {
		return
	}
	s.stats = stats
	m, err := read(s.files, s.now)
	if err != nil {
		s.log.Warn("cannot load the changed TLS files; keeping the previous certificates", "error", err, "expires", s.current.Load().expires)
		return
	}
	s.current.Store(m)
	s.log.Info("reloaded the TLS certificates", "file", s.files.Cert, "identity", m.id.String(), "expires", m.expires)
}

// fileStats holds the metadata of the CA, certificate and key files, to detect changes. An entry is
// nil if os.Stat failed.
type fileStats [3]os.FileInfo

func statFiles(files Files) (s fileStats) {
	for i, name := range []string{files.CA, files.Cert, files.Key} {
		if info, err := os.Stat(name); err == nil {
			s[i] = info
		}
	}
	return s
}

func (s fileStats) equal(other fileStats) bool {
	for i, a := range s {
		b := other[i]
		if (a == nil) != (b == nil) {
			return false
		}
		if a != nil && !(os.SameFile(a, b) && a.ModTime().Equal(b.ModTime()) && a.Size() == b.Size()) {
			return false
		}
	}
	return true
}
