package certs

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"math/big"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"time"
)

// The default values of Options.Validity for a CA and for a node or client certificate.
const (
	DefaultCAValidity   = 10 * 365 * 24 * time.Hour
	DefaultLeafValidity = 365 * 24 * time.Hour
)

// backdate is how far NotBefore is set in the past, to tolerate clocks that are behind.
const backdate = time.Hour

// Options configures CreateCA, CreateNode and CreateClient.
type Options struct {
	// CADir is the directory of ca.crt and ca.key. CreateCA writes them there, and the other
	// functions read them.
	CADir string
	// OutDir is the directory for a new node or client certificate and its key. It is created if
	// necessary. The default is CADir.
	OutDir string
	// Validity is the lifetime of the certificate, at least one minute. The default is
	// DefaultCAValidity or DefaultLeafValidity. It is shortened if the certificate would outlive
	// its CA.
	Validity time.Duration
	// Now returns the current time. The default is time.Now.
	Now func() time.Time
}

func (o Options) withDefaults(valid time.Duration) Options {
	if o.Validity == 0 {
		o.Validity = valid
	}
	if o.OutDir == "" {
		o.OutDir = o.CADir
	}
	if o.Now == nil {
		o.Now = time.Now
	}
	return o
}

// Pair holds the paths of a newly created certificate and its private key.
type Pair struct {
	Cert string `json:"cert"`
	Key  string `json:"key"`
}

// CreateCA creates a self-signed CA and writes it to ca.crt and ca.key in o.CADir, creating the
// directory if necessary. It never overwrites a file. If either file exists, the error matches
// fs.ErrExist.
//
// Do not copy ca.key to the nodes. It can sign a certificate for any node or client.
func CreateCA(o Options) (Pair, error) {
	o = o.withDefaults(DefaultCAValidity)
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return Pair{}, err
	}
	public, err := x509.MarshalPKIXPublicKey(&key.PublicKey)
	if err != nil {
		return Pair{}, err
	}
	hash := sha256.Sum256(public)
	template := &x509.Certificate{
		// The hash distinguishes CAs in messages.
		Subject:               pkix.Name{CommonName: fmt.Sprintf("cambium CA %x", hash[:4])},
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		IsCA:                  true,
		BasicConstraintsValid: true,
		MaxPathLenZero:        true,
	}
	var pair Pair
	cert, err := sign(o, template, template, key, key)
	if err == nil {
		pair, err = writePair(o.CADir, "ca", cert, key)
	}
	if err != nil {
		return Pair{}, fmt.Errorf("create CA in %s: %w", o.CADir, err)
	}
	return pair, nil
}

// CreateNode creates a node certificate signed by the CA in o.CADir, and writes it to node-NAME.crt
// and node-NAME.key in o.OutDir. name must satisfy CheckName. hosts must list at least one of the
// IP addresses or DNS names by which the node is reached, without ports. A DNS name may start with
// "*.".
//
// CreateNode never overwrites a file. If either file exists, the error matches fs.ErrExist. If the
// CA is missing, it matches fs.ErrNotExist.
func CreateNode(o Options, name string, hosts []string) (Pair, error) {
	template := &x509.Certificate{
		DNSNames:    []string{NodeHost},
		ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
	}
	if err := addHosts(template, hosts); err != nil {
		return Pair{}, fmt.Errorf("create certificate for node %s: %w", name, err)
	}
	return createLeaf(o, Node, name, "", template)
}

// CreateClient creates a client certificate with the given permissions, and writes it to
// client-NAME.crt and client-NAME.key in o.OutDir. It is otherwise like CreateNode.
func CreateClient(o Options, name string, access Access) (Pair, error) {
	access, err := access.withDefault()
	if err != nil {
		return Pair{}, fmt.Errorf("create certificate for client %s: %w", name, err)
	}
	return createLeaf(o, Client, name, access.query(), clientTemplate())
}

func clientTemplate() *x509.Certificate {
	return &x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}
}

// leafTemplate adds an identity to template, and returns it.
func leafTemplate(kind Kind, name, query string, template *x509.Certificate) *x509.Certificate {
	template.Subject = pkix.Name{CommonName: name, OrganizationalUnit: []string{string(kind)}}
	template.URIs = []*url.URL{uri(kind, name, query)}
	template.KeyUsage = x509.KeyUsageDigitalSignature
	return template
}

func createLeaf(o Options, kind Kind, name, query string, template *x509.Certificate) (pair Pair, err error) {
	o = o.withDefaults(DefaultLeafValidity)
	var cert *x509.Certificate
	var key *ecdsa.PrivateKey
	if err = CheckName(name); err == nil {
		cert, key, err = signWithCA(o, leafTemplate(kind, name, query, template))
	}
	if err == nil {
		pair, err = writePair(o.OutDir, string(kind)+"-"+name, cert, key)
	}
	if err != nil {
		return Pair{}, fmt.Errorf("create certificate for %s %s: %w", kind, name, err)
	}
	return pair, nil
}

// signWithCA generates a key and a certificate signed by the CA in o.CADir.
func signWithCA(o Options, template *x509.Certificate) (*x509.Certificate, *ecdsa.PrivateKey, error) {
	certFile, keyFile := filepath.Join(o.CADir, "ca.crt"), filepath.Join(o.CADir, "ca.key")
	for _, f := range []string{certFile, keyFile} {
		if _, err := os.Stat(f); errors.Is(err, fs.ErrNotExist) {
			return nil, nil, fmt.Errorf("%w; create a CA with kvctl cert create-ca --ca-dir %s", err, o.CADir)
		}
	}
	pair, err := tls.LoadX509KeyPair(certFile, keyFile)
	if err != nil {
		return nil, nil, fmt.Errorf("load CA %s with key %s: %w", certFile, keyFile, err)
	}
	ca := pair.Leaf
	if err := checkValidity(ca, o.Now()); err != nil {
		return nil, nil, fmt.Errorf("CA %s %w; create a new CA with kvctl cert create-ca", certFile, err)
	}
	if !ca.IsCA {
		return nil, nil, fmt.Errorf("CA %s: %q is not a CA certificate", certFile, ca.Subject.CommonName)
	}
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, nil, err
	}
	cert, err := sign(o, template, ca, key, pair.PrivateKey)
	return cert, key, err
}

// sign gives the template a serial number and a validity period, and signs it.
func sign(o Options, template, parent *x509.Certificate, key *ecdsa.PrivateKey, signer any) (*x509.Certificate, error) {
	if o.Validity < time.Minute {
		return nil, fmt.Errorf("validity is %s, want at least one minute", o.Validity)
	}
	serial, err := rand.Int(rand.Reader, new(big.Int).Lsh(big.NewInt(1), 127))
	if err != nil {
		return nil, err
	}
	now := o.Now()
	template.SerialNumber = serial
	template.NotBefore, template.NotAfter = now.Add(-backdate), now.Add(o.Validity)
	if parent != template && template.NotAfter.After(parent.NotAfter) {
		template.NotAfter = parent.NotAfter
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, &key.PublicKey, signer)
	if err != nil {
		return nil, err
	}
	return x509.ParseCertificate(der)
}

// writePair writes a key and its certificate. On error, it leaves neither.
func writePair(dir, base string, cert *x509.Certificate, key *ecdsa.PrivateKey) (Pair, error) {
	secret, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return Pair{}, err
	}
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return Pair{}, err
	}
	pair := Pair{Cert: filepath.Join(dir, base+".crt"), Key: filepath.Join(dir, base+".key")}
	if err := writeNew(pair.Key, "PRIVATE KEY", secret, 0o600); err != nil {
		return Pair{}, err
	}
	if err := writeNew(pair.Cert, "CERTIFICATE", cert.Raw, 0o644); err != nil {
		return Pair{}, errors.Join(err, os.Remove(pair.Key)) // the key is useless without its certificate
	}
	trySyncDir(dir)
	trySyncDir(dir + "/..")
	return pair, nil
}

// trySyncDir makes the names in dir durable, where the platform allows that. It does not use vfs,
// because clients import this package, and vfs does not build on Windows.
func trySyncDir(dir string) {
	if d, err := os.Open(dir); err == nil {
		_ = d.Sync()
		_ = d.Close()
	}
}

// writeNew writes one PEM block to a new file and syncs it. It fails if the file exists.
func writeNew(name, kind string, content []byte, mode fs.FileMode) error {
	f, err := os.OpenFile(name, os.O_WRONLY|os.O_CREATE|os.O_EXCL, mode)
	if errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%w; move it away or use another directory, because existing files are never overwritten", err)
	}
	if err != nil {
		return err
	}
	err = pem.Encode(f, &pem.Block{Type: kind, Bytes: content})
	if err == nil {
		err = f.Sync()
	}
	if err = errors.Join(err, f.Close()); err != nil {
		return errors.Join(err, os.Remove(name))
	}
	return nil
}

var hostPattern = regexp.MustCompile(`^(\*\.)?([A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?\.)*[A-Za-z0-9]([A-Za-z0-9-]*[A-Za-z0-9])?$`)

func addHosts(to *x509.Certificate, hosts []string) error {
	if len(hosts) == 0 {
		return errors.New("no hosts given: list the IP addresses and DNS names by which the node is reached, for example --host db1,10.0.0.1")
	}
	for _, host := range hosts {
		ip := net.ParseIP(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]"))
		switch {
		case ip != nil:
			to.IPAddresses = append(to.IPAddresses, ip)
		case len(host) > 253 || !hostPattern.MatchString(host) || onlyDigits(host[strings.LastIndex(host, ".")+1:]):
			return fmt.Errorf("host %q: want an IP address or a name, without a port", host)
		default:
			to.DNSNames = append(to.DNSNames, host)
		}
	}
	return nil
}

// onlyDigits reports whether label is numeric. A DNS name cannot end with such a label, so the host
// is probably a mistyped IP address.
func onlyDigits(label string) bool { return strings.Trim(label, "0123456789") == "" }
