package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

// Kind is the kind of a certificate's owner.
type Kind string

// The kinds. Node is a cluster member, and Client is an application or a tool.
const (
	Node   Kind = "node"
	Client Kind = "client"
)

// Identity describes the owner of a verified certificate. A nil *Identity is the caller of a node
// that runs without TLS, which may do everything.
type Identity struct {
	Kind Kind
	Name string
	// Access is set for a client. A node may do everything.
	Access Access
	// Serial is the certificate's serial number, in lowercase hexadecimal without leading zeros.
	Serial string

	isToken bool
}

// String returns a description such as "client app (read-only)", "node n1" or "anonymous".
func (id *Identity) String() string {
	switch {
	case id == nil:
		return "anonymous"
	case id.Kind == Node:
		return "node " + id.Name
	}
	return fmt.Sprintf("client %s (%s)", id.Name, id.Access)
}

// CanReplicate reports whether the owner may use the protocols between nodes.
func (id *Identity) CanReplicate() bool { return id == nil || id.Kind == Node }

// CanAdminister reports whether the owner may change the cluster and take backups and profiles.
func (id *Identity) CanAdminister() bool { return id.CanReplicate() || id.Access.Role == Admin }

// CanMonitor reports whether the owner may read metrics and diagnostics.
func (id *Identity) CanMonitor() bool { return id.CanAdminister() || id.Access.Role == Monitor }

// CanWrite reports whether the owner may write the keys of a namespace. The empty name stands for
// the keys outside any namespace.
func (id *Identity) CanWrite(namespace string) bool {
	return id.CanAdminister() || id.Access.Role == ReadWrite || id.Access.Namespaces[namespace] == ReadWrite
}

// CanRead reports whether the owner may read the keys of a namespace, as in CanWrite.
func (id *Identity) CanRead(namespace string) bool {
	return id.CanWrite(namespace) || id.Access.Role == ReadOnly || id.Access.Namespaces[namespace] == ReadOnly
}

// NodeHost is a DNS name that every node certificate must have. Nodes verify it instead of each
// other's addresses, so that they can move.
const NodeHost = "node.cambium.internal"

const scheme = "cambium"

func uri(kind Kind, name, query string) *url.URL {
	return &url.URL{Scheme: scheme, Host: string(kind), Path: "/" + name, RawQuery: query}
}

// identify returns the identity that a certificate states. It does not verify the certificate.
func identify(cert *x509.Certificate) (*Identity, error) {
	var ours []*url.URL
	for _, u := range cert.URIs {
		if u.Scheme == scheme {
			ours = append(ours, u)
		}
	}
	if len(ours) == 0 {
		return nil, fmt.Errorf("certificate %q is not a node or client certificate: it has no URI %s://node/NAME or %s://client/NAME",
			cert.Subject.CommonName, scheme, scheme)
	}
	if len(ours) > 1 {
		return nil, fmt.Errorf("certificate %q has more than one identity: %s and %s", cert.Subject.CommonName, ours[0], ours[1])
	}
	u := ours[0]
	id := &Identity{Kind: Kind(u.Host), Name: strings.TrimPrefix(u.Path, "/"), Serial: cert.SerialNumber.Text(16)}
	if CheckName(id.Name) != nil || (*u != *uri(Node, id.Name, "") && *u != *uri(Client, id.Name, u.RawQuery)) {
		return nil, fmt.Errorf("certificate %q has the invalid URI %s, want %s://node/NAME or %s://client/NAME", cert.Subject.CommonName, u, scheme, scheme)
	}
	if id.Kind == Client {
		var err error
		if id.Access, err = parseAccess(u.RawQuery); err != nil {
			return nil, fmt.Errorf("certificate %q has the invalid URI %s: %w", cert.Subject.CommonName, u, err)
		}
	}
	return id, nil
}

const maxNameLen = 63

var namePattern = regexp.MustCompile(`^[A-Za-z0-9]([A-Za-z0-9._-]*[A-Za-z0-9])?$`)

// CheckName returns an error unless name is a valid node or client name. A valid name has 1 to 63
// ASCII letters, digits, dots, underscores and hyphens, and starts and ends with a letter or digit.
// It needs no escaping in URIs, file names or logs.
func CheckName(name string) error {
	switch {
	case name == "":
		return errors.New("name is empty")
	case len(name) > maxNameLen:
		return fmt.Errorf("name is %d bytes, the limit is %d", len(name), maxNameLen)
	case !namePattern.MatchString(name):
		return fmt.Errorf("invalid name %q: use letters, digits, '.', '_' and '-', and start and end with a letter or digit", name)
	}
	return nil
}
