package certs

import (
	"cmp"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestExpiry(t *testing.T) {
	const day = 24 * time.Hour
	for _, c := range []struct {
		node, ca, age time.Duration
		want          string // the kind that is due
	}{
		{day, 3650 * day, 20 * time.Hour, ""},
		{day, 3650 * day, 22 * time.Hour, "node"},
		{365 * day, 3650 * day, 320 * day, ""},
		{365 * day, 3650 * day, 330 * day, "node"},
		{3000 * day, 3650 * day, 2900 * day, ""},
		{365 * day, 100 * day, 89 * day, ""},
		{365 * day, 100 * day, 91 * day, "ca"},
		{101 * day, 100 * day, 99 * day, "ca"},
	} {
		clock := newClock()
		a := newAuthority(t, clock.Now)
		a.Validity = c.node
		files := a.node("n1")
		// Unlike CreateNode, other issuers let a certificate outlive its CA.
		ca, err := tls.LoadX509KeyPair(files.CA, a.file("ca.key"))
		require.NoError(t, err)
		ca.Leaf.NotAfter = clock.Now().Add(c.ca)
		der, err := x509.CreateCertificate(rand.NewChaCha8([32]byte{}), ca.Leaf, ca.Leaf, ca.Leaf.PublicKey, ca.PrivateKey)
		require.NoError(t, err)
		write(t, files.CA, pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))

		s := mustLoad(t, files, clock.Now)
		want := clock.Now().Add(min(c.node, c.ca))
		clock.advance(c.age)
		at, due := s.Expiry()
		require.WithinDuration(t, want, at, time.Second)
		require.Equal(t, c.want, cmp.Or(due, &Info{}).Kind, "%+v", c)
	}
}
