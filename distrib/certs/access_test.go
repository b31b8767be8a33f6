package certs

import (
	"crypto/x509"
	"math/big"
	"net/url"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestIdentify checks the URIs that another tool may put into a certificate.
func TestIdentify(t *testing.T) {
	for uri, want := range map[string]string{
		"cambium://node/n1":                                         "node n1",
		"cambium://client/app":                                      "client app (read-write)",
		"cambium://client/app?role=monitor":                         "client app (monitor)",
		"cambium://client/app?read-write=b&read-only=a&read-only=c": "client app (read-only in a, read-write in b, read-only in c)",
		"cambium://node/n1?role=read-only":                          "",
		"cambium://client/app?role=root":                            "",
		"cambium://client/app?role=":                                "",
		"cambium://client/app?&":                                    "",
		"cambium://client/app?role=read-only&role=admin":            "",
		"cambium://client/app?role=admin&read-only=a":               "",
		"cambium://client/app?role=admin&until=2030":                "",
		"cambium://client/app?admin=a":                              "",
		"cambium://client/app?read-write=":                          "",
		"cambium://client/app?read-only=a&read-write=a":             "",
		"cambium://client/app?role=admin#x":                         "",
	} {
		u, err := url.Parse(uri)
		require.NoError(t, err)
		id, err := identify(&x509.Certificate{URIs: []*url.URL{u}, SerialNumber: big.NewInt(1)})
		if want == "" {
			require.ErrorContains(t, err, "invalid URI", uri)
			continue
		}
		require.NoError(t, err)
		require.Equal(t, want, id.String())
	}
}

func TestParseSerial(t *testing.T) {
	for text, want := range map[string]string{"0A:1b": "a1b", "a1b": "a1b", "": "", "-1": "", "0xa": "", "app": ""} {
		got, err := ParseSerial(text)
		require.Equal(t, want, got, text)
		require.Equal(t, want == "", err != nil, text)
	}
}
