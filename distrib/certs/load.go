package certs

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"
)

// maxFileBytes limits the size of a PEM file, which is normally a few kilobytes.
const maxFileBytes = 1 << 20

// read loads the files and validates them at the current time.
func read(files Files, now func() time.Time) (*material, error) {
	var content [3][]byte
	for i, f := range []struct{ kind, name string }{{"CA", files.CA}, {"certificate", files.Cert}, {"private key", files.Key}} {
		var err error
		if content[i], err = readFile(f.kind, f.name); err != nil {
			return nil, err
		}
	}
	return parseMaterial(files, content[0], content[1], content[2], now)
}

// parseMaterial parses and validates the contents of the files. It uses files only for error
// messages.
func parseMaterial(files Files, ca, leaf, key []byte, now func() time.Time) (*material, error) {
	cas, err := parseCerts("CA", files.CA, ca)
	if err != nil {
		return nil, err
	}
	roots, err := rootPool(files.CA, cas, now())
	if err != nil {
		return nil, err
	}
	chain, err := parseCerts("certificate", files.Cert, leaf)
	if err != nil {
		return nil, err
	}
	if !bytes.Contains(key, []byte("PRIVATE KEY-----")) {
		return nil, fmt.Errorf("private key %s has no PEM block of type PRIVATE KEY; use the .key file written by kvctl cert create-node or create-client",
			files.Key)
	}
	var chainPEM []byte
	for _, c := range chain {
		chainPEM = append(chainPEM, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: c.Raw})...)
	}
	cert, err := tls.X509KeyPair(chainPEM, key)
	if err != nil {
		return nil, fmt.Errorf("private key %s does not match certificate %s: %w; "+
			"both must come from the same run of kvctl cert create-node or create-client", files.Key, files.Cert, err)
	}
	m := &material{roots: roots, cert: cert, infos: append(describe(files.Cert, chain, now()), describe(files.CA, cas, now())...)}
	if m.id, err = identify(chain[0]); err != nil {
		return nil, fmt.Errorf("certificate %s: %w; create one with kvctl cert create-node or create-client", files.Cert, err)
	}
	if m.expires, err = checkOwnCert(files, m, chain, now()); err != nil {
		return nil, err
	}
	m.server = serverConfig(m, now)
	return m, nil
}

// checkOwnCert returns the time until which peers with the same CAs accept the certificate, or an
// error if they would reject it now.
func checkOwnCert(files Files, m *material, chain []*x509.Certificate, now time.Time) (expires time.Time, err error) {
	leaf, subject := chain[0], fmt.Sprintf("certificate %s of %s %s", files.Cert, m.id.Kind, m.id.Name)
	if err := checkValidity(leaf, now); err != nil {
		return time.Time{}, fmt.Errorf("%s %w; create a new one with kvctl cert create-%s %s", subject, err, m.id.Kind, m.id.Name)
	}
	if err := checkExtensions(leaf, m.id.Kind); err != nil {
		return time.Time{}, fmt.Errorf("%s %w", subject, err)
	}
	chains, err := verify(chain, m.roots, now, x509.ExtKeyUsageClientAuth)
	if err == nil && m.id.Kind == Node { // a separate call, because Verify accepts any one of a list of usages
		chains, err = verify(chain, m.roots, now, x509.ExtKeyUsageServerAuth)
	}
	if err != nil {
		return time.Time{}, fmt.Errorf("%s, issued by %q, cannot be verified with CA %s: %w", subject, leaf.Issuer.CommonName, files.CA, err)
	}
	return expiryOf(chains), nil
}

// checkExtensions returns an error that lists everything that a certificate from another issuer
// lacks for its kind. As in checkValidity, the message has no subject.
func checkExtensions(c *x509.Certificate, kind Kind) error {
	allows := func(use x509.ExtKeyUsage) bool {
		return len(c.ExtKeyUsage) == 0 || slices.Contains(c.ExtKeyUsage, use) || slices.Contains(c.ExtKeyUsage, x509.ExtKeyUsageAny)
	}
	var missing []string
	if !allows(x509.ExtKeyUsageClientAuth) {
		missing = append(missing, "the extended key usage clientAuth")
	}
	if kind == Node && !allows(x509.ExtKeyUsageServerAuth) {
		missing = append(missing, "the extended key usage serverAuth")
	}
	if kind == Node && c.VerifyHostname(NodeHost) != nil {
		missing = append(missing, "the DNS name "+NodeHost+", by which nodes recognize each other")
	}
	if len(missing) > 0 {
		return fmt.Errorf("lacks %s; reissue it as in docs/operating/security.md#use-another-ca", strings.Join(missing, " and "))
	}
	return nil
}

// verify verifies a chain that starts with the leaf certificate, and returns its paths to the
// roots.
func verify(chain []*x509.Certificate, roots *x509.CertPool, now time.Time, use x509.ExtKeyUsage) ([][]*x509.Certificate, error) {
	intermediates := x509.NewCertPool()
	for _, c := range chain[1:] {
		intermediates.AddCert(c)
	}
	return chain[0].Verify(x509.VerifyOptions{
		Roots:         roots,
		Intermediates: intermediates,
		CurrentTime:   now,
		KeyUsages:     []x509.ExtKeyUsage{use},
	})
}

// rootPool returns a pool of the CAs that are valid at the time now. It skips the others, so an
// expired CA may stay in the file, but at least one must be valid.
func rootPool(file string, certs []*x509.Certificate, now time.Time) (*x509.CertPool, error) {
	pool, usable := x509.NewCertPool(), 0
	var timeErr error
	for _, c := range certs {
		if !c.IsCA {
			return nil, fmt.Errorf("CA %s: %q is not a CA certificate; use the ca.crt written by kvctl cert create-ca", file, c.Subject.CommonName)
		}
		if err := checkValidity(c, now); err != nil {
			timeErr = err
			continue
		}
		pool.AddCert(c)
		usable++
	}
	if usable == 0 {
		return nil, fmt.Errorf("CA %s %w; create a new CA with kvctl cert create-ca and reissue all certificates", file, timeErr)
	}
	return pool, nil
}

// checkValidity returns an error if the certificate has expired or is not yet valid. The message
// has no subject, so callers put the certificate's name before it.
func checkValidity(c *x509.Certificate, now time.Time) error {
	const layout = time.DateOnly + " 15:04 MST"
	switch {
	case now.After(c.NotAfter):
		return fmt.Errorf("expired on %s, %s ago", c.NotAfter.UTC().Format(layout), formatDuration(now.Sub(c.NotAfter)))
	case now.Before(c.NotBefore):
		return fmt.Errorf("is not valid until %s, %s from now; check this machine's clock",
			c.NotBefore.UTC().Format(layout), formatDuration(c.NotBefore.Sub(now)))
	}
	return nil
}

// formatDuration formats d in whole days if it is at least two days, and otherwise to the second.
func formatDuration(d time.Duration) string {
	if d >= 48*time.Hour {
		return fmt.Sprintf("%d days", d/(24*time.Hour))
	}
	return d.Round(time.Second).String()
}

func readFile(kind, name string) ([]byte, error) {
	if name == "" {
		return nil, fmt.Errorf("no %s file is configured; TLS needs a CA, a certificate and a private key", kind)
	}
	info, err := os.Stat(name)
	switch {
	case err != nil && looksLikeData(name): // the errors below print name, which could log a private key
		return nil, fmt.Errorf("%s: the value looks like data, not the name of a file; save the PEM data in a file and pass its path", kind)
	case errors.Is(err, fs.ErrNotExist):
		return nil, fmt.Errorf("%s %s: %w; create the files with kvctl cert create-ca, create-node and create-client", kind, name, fs.ErrNotExist)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", kind, err)
	case !info.Mode().IsRegular():
		return nil, fmt.Errorf("%s %s is not a regular file", kind, name)
	case info.Size() > maxFileBytes:
		return nil, fmt.Errorf("%s %s is %d bytes, the limit is %d; check that it is the right file", kind, name, info.Size(), maxFileBytes)
	}
	b, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrPermission) {
		return nil, fmt.Errorf("%s: %w; make the file readable by this user, or run as its owner", kind, err)
	}
	return b, err
}

// minSecretLength is the length of the shortest secret, a 32-byte key in base64 without padding.
const minSecretLength = 43

// maxPathLength is the length of the longest path that an error prints if the file is missing.
const maxPathLength = 255

// looksLikeData reports whether name is probably a key or a token that was given in place of a
// path. It does not depend on one encoding. Base64 and hexadecimal have no dot, whereas a long
// path nearly always is absolute or has an extension.
func looksLikeData(name string) bool {
	switch {
	case len(name) > maxPathLength, strings.Contains(name, "-----BEGIN"):
		return true
	case len(name) < minSecretLength:
		return false
	}
	return strings.ContainsAny(name, "\r\n") || (!filepath.IsAbs(name) && !strings.Contains(name, "."))
}

// parseCerts returns the certificates in the PEM data rest. It fails if there are none, or if there
// is a private key. kind and name describe the file in errors.
func parseCerts(kind, name string, rest []byte) (certs []*x509.Certificate, err error) {
	for n := 1; ; n++ {
		var block *pem.Block
		if block, rest = pem.Decode(rest); block == nil {
			break
		}
		if strings.HasSuffix(block.Type, "PRIVATE KEY") {
			return nil, fmt.Errorf("%s %s contains a private key; keep the key in a separate file that only its owner can read", kind, name)
		}
		if block.Type != "CERTIFICATE" {
			continue
		}
		c, err := x509.ParseCertificate(block.Bytes)
		if err != nil {
			return nil, fmt.Errorf("%s %s: PEM block %d: %w", kind, name, n, err)
		}
		certs = append(certs, c)
	}
	if len(certs) == 0 {
		return nil, fmt.Errorf("%s %s has no PEM block of type CERTIFICATE", kind, name)
	}
	return certs, nil
}
