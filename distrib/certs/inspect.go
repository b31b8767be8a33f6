package certs

import (
	"crypto/x509"
	"slices"
	"strings"
	"time"
)

// Info is a human-readable summary of a certificate. From and Until bound its validity period, in
// UTC. Hosts lists its DNS names and IP addresses, sorted and without NodeHost. Serial is in
// hexadecimal.
type Info struct {
	File   string    `json:"file"`
	Kind   string    `json:"kind"` // "ca", "node", "client", "token" or "other"
	Name   string    `json:"name"`
	Access           // of a client or a token
	Hosts  []string  `json:"hosts,omitempty"`
	Issuer string    `json:"issuer"`
	Serial string    `json:"serial"`
	From   time.Time `json:"from"`
	Until  time.Time `json:"until"`
	// Why peers would reject it; empty if Inspect found no reason.
	Problem string `json:"problem,omitempty"`
}

// Inspect returns a summary of each certificate in a PEM file. It sets Info.Problem if a
// certificate is not valid at the time now, or is not a CA, node or client certificate. It does not
// verify signatures. It returns an error if the file has no certificate or contains a private key.
// The file may contain a token instead.
func Inspect(file string, now time.Time) ([]Info, error) {
	b, err := readFile("certificate", file)
	if err != nil {
		return nil, err
	}
	if text := strings.TrimSpace(string(b)); strings.HasPrefix(text, tokenPrefix) {
		return inspectToken(file, text, now)
	}
	certs, err := parseCerts("certificate", file, b)
	if err != nil {
		return nil, err
	}
	return describe(file, certs, now), nil
}

// describe implements Inspect for the parsed certificates of a file.
func describe(file string, certs []*x509.Certificate, now time.Time) (infos []Info) {
	for _, c := range certs {
		i := infoOf(c)
		i.File = file
		i.Hosts = hostsOf(c)
		id, err := identify(c)
		switch {
		case c.IsCA:
			i.Kind = "ca"
		case err != nil:
			i.Kind, i.Problem = "other", err.Error()
		default:
			i.Kind, i.Name, i.Access = string(id.Kind), id.Name, id.Access
			if err := checkExtensions(c, id.Kind); err != nil {
				i.Problem = err.Error()
			}
		}
		if err := checkValidity(c, now); err != nil {
			i.Problem = err.Error()
		}
		infos = append(infos, i)
	}
	return infos
}

// hostsOf returns the DNS names and IP addresses of c, sorted and without NodeHost.
func hostsOf(c *x509.Certificate) (hosts []string) {
	for _, host := range c.DNSNames {
		if host != NodeHost {
			hosts = append(hosts, host)
		}
	}
	for _, ip := range c.IPAddresses {
		hosts = append(hosts, ip.String())
	}
	slices.Sort(hosts)
	return hosts
}

// infoOf returns the fields of Info that every certificate has.
func infoOf(c *x509.Certificate) Info {
	return Info{Name: c.Subject.CommonName, Issuer: c.Issuer.CommonName, Serial: c.SerialNumber.Text(16), From: c.NotBefore.UTC(), Until: c.NotAfter.UTC()}
}
