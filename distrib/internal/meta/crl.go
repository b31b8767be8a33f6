package meta

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"fmt"
	"math/big"
	"os"
	"time"
)

// WriteCRL makes the file at path a certificate revocation list of the given hexadecimal serial
// numbers. It writes nothing if the file is up to date, so that a node can restart on a full disk.
//
// A node does not have the key of the CA, and etcd reads only the serial numbers. The signature and
// the dates are therefore constants that prove nothing.
func WriteCRL(path string, serials []string) error {
	date := time.Unix(0, 0)
	list := &x509.RevocationList{Number: big.NewInt(1), ThisUpdate: date, NextUpdate: date}
	for _, s := range serials {
		n, ok := new(big.Int).SetString(s, 16)
		if !ok {
			return fmt.Errorf("write %s: invalid serial number %q", path, s)
		}
		list.RevokedCertificateEntries = append(list.RevokedCertificateEntries, x509.RevocationListEntry{SerialNumber: n, RevocationTime: date})
	}
	issuer := &x509.Certificate{KeyUsage: x509.KeyUsageCRLSign, SubjectKeyId: []byte{0}}
	der, err := x509.CreateRevocationList(rand.Reader, list, issuer, ed25519.NewKeyFromSeed(make([]byte, ed25519.SeedSize)))
	if err != nil {
		return fmt.Errorf("write %s: %w", path, err)
	}
	if old, err := os.ReadFile(path); err == nil && bytes.Equal(old, der) {
		return nil
	}
	return WriteFileAtomic(path, der)
}
