package certs

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"
	"time"
)

const (
	// tokenKind replaces the kind in the URI of a token. identify rejects it, so a token cannot
	// serve as a certificate. A certificate is not secret, and likewise cannot serve as a token.
	tokenKind Kind = "token"
	// tokenPrefix makes a leaked token easy to recognize.
	tokenPrefix = "cambium_"
)

// CreateToken returns a bearer token with the given permissions, for the Redis protocol, the HTTP
// API and the console. The token is signed by the CA in o.CADir, and has about 600 characters that
// need no escaping in a URL. CreateToken writes no file, and the token cannot be recovered later.
//
// A token is revoked like a client certificate, by its name or by the serial number in info.
func CreateToken(o Options, name string, access Access) (token string, info Info, err error) {
	if access, err = access.withDefault(); err == nil {
		err = CheckName(name)
	}
	var cert *x509.Certificate
	if err == nil {
		template := leafTemplate(tokenKind, name, access.query(), clientTemplate())
		cert, _, err = signWithCA(o.withDefaults(DefaultLeafValidity), template)
	}
	if err != nil {
		return "", Info{}, fmt.Errorf("create token for client %s: %w", name, err)
	}
	return tokenPrefix + base64.RawURLEncoding.EncodeToString(cert.Raw), tokenInfo(cert, access), nil
}

func tokenInfo(cert *x509.Certificate, access Access) Info {
	info := infoOf(cert)
	info.Kind, info.Access = string(tokenKind), access
	return info
}

var errMalformedToken = errors.New("the token is malformed; create one with kvctl cert create-token")

// parseToken returns the certificate and the permissions in a token. It does not verify them.
func parseToken(token string) (*x509.Certificate, Access, error) {
	text, ok := strings.CutPrefix(token, tokenPrefix)
	der, err := base64.RawURLEncoding.DecodeString(text)
	if !ok || err != nil {
		return nil, Access{}, errMalformedToken
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil || len(cert.URIs) != 1 || *cert.URIs[0] != *uri(tokenKind, cert.Subject.CommonName, cert.URIs[0].RawQuery) {
		return nil, Access{}, errMalformedToken
	}
	access, err := parseAccess(cert.URIs[0].RawQuery)
	if err != nil {
		return nil, Access{}, errMalformedToken
	}
	return cert, access, nil
}

// inspectToken implements Inspect for a file that contains a token.
func inspectToken(file, token string, now time.Time) ([]Info, error) {
	cert, access, err := parseToken(token)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", file, err)
	}
	info := tokenInfo(cert, access)
	info.File = file
	if err := checkValidity(cert, now); err != nil {
		info.Problem = err.Error()
	}
	return []Info{info}, nil
}

// TokenCaller returns the client that a token from CreateToken identifies. It returns an error if
// the token is malformed, expired, revoked or not signed by a trusted CA.
func (s *Security) TokenCaller(token string) (*Identity, error) {
	cert, access, err := parseToken(token)
	if err != nil {
		return nil, err
	}
	if err := checkValidity(cert, s.now()); err != nil {
		return nil, fmt.Errorf("the token %w", err)
	}
	if _, err := verify([]*x509.Certificate{cert}, s.material().roots, s.now(), x509.ExtKeyUsageClientAuth); err != nil {
		return nil, errors.New("the token is not signed by this cluster's CA")
	}
	id := &Identity{Kind: Client, Name: cert.Subject.CommonName, Access: access, Serial: cert.SerialNumber.Text(16), isToken: true}
	if err := s.CheckRevoked(id); err != nil {
		return nil, err
	}
	return id, nil
}

type callerKey struct{}

// WithPeer returns a context for which PeerOf returns id. It lets a server for another protocol
// call gRPC handlers on behalf of its own clients.
func WithPeer(ctx context.Context, id *Identity) context.Context {
	return context.WithValue(ctx, callerKey{}, id)
}
