package certs

import (
	"crypto/x509"
	"errors"
	"fmt"
	"net/url"
	"regexp"
	"strings"
)

// Role is the kind of a certificate's owner.
type Role int

// The roles. Node is a cluster member, and Client is an application or a tool. Anonymous is a peer
// without a verified certificate, such as one that connected without TLS.
const (
	Anonymous Role = iota
	Node
	Client
)

// String returns "node", "client" or "anonymous". The first two are also used in certificate URIs.
func (r Role) String() string {
	switch r {
	case Node:
		return "node"
	case Client:
		return "client"
	}
	return "anonymous"
}

// NodeHost is a DNS name that CreateNode adds to every node certificate and that no client
// certificate has. It lets software that checks host names but not roles, such as etcd, accept only
// nodes.
const NodeHost = "node.cambium.internal"

const scheme = "cambium"

func uri(role Role, name string) *url.URL {
	return &url.URL{Scheme: scheme, Host: role.String(), Path: "/" + name}
}

// identify returns the role and name in the certificate's cambium URI.
func identify(cert *x509.Certificate) (role Role, name string, err error) {
	var ours []*url.URL
	for _, u := range cert.URIs {
		if u.Scheme == scheme {
			ours = append(ours, u)
		}
	}
	if len(ours) == 0 {
		return Anonymous, "", fmt.Errorf("certificate %q is not a node or client certificate: it has no URI %s://node/NAME or %s://client/NAME", cert.Subject.CommonName, scheme, scheme)
	}
	if len(ours) > 1 {
		return Anonymous, "", fmt.Errorf("certificate %q has more than one identity: %s and %s", cert.Subject.CommonName, ours[0], ours[1])
	}
	u := ours[0]
	name = strings.TrimPrefix(u.Path, "/")
	for _, r := range []Role{Node, Client} {
		if u.Host == r.String() {
			role = r
		}
	}
	if role == Anonymous || CheckName(name) != nil || *u != *uri(role, name) {
		return Anonymous, "", fmt.Errorf("certificate %q has the invalid URI %s, want %s://node/NAME or %s://client/NAME", cert.Subject.CommonName, u, scheme, scheme)
	}
	return role, name, nil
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
