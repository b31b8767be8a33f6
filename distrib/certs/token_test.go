package certs

import (
	"crypto/x509"
	"encoding/base64"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestToken(t *testing.T) {
	o, foreign := Options{CADir: t.TempDir()}, Options{CADir: t.TempDir()}
	for _, o := range []Options{o, foreign} {
		_, err := CreateCA(o)
		require.NoError(t, err)
	}
	pair, err := CreateClient(o, "root", Access{Role: Admin})
	require.NoError(t, err)
	s, err := Load(Files{CA: filepath.Join(o.CADir, "ca.crt"), Cert: pair.Cert, Key: pair.Key})
	require.NoError(t, err)
	access := Access{Namespaces: map[string]Role{"orders": ReadOnly}}
	create := func(o Options) (string, Info) {
		token, info, err := CreateToken(o, "app", access)
		require.NoError(t, err)
		return token, info
	}

	token, info := create(o)
	id, err := s.TokenCaller(token)
	require.NoError(t, err)
	require.Equal(t, &Identity{Kind: Client, Name: "app", Access: access, Serial: info.Serial, isToken: true}, id)
	require.Same(t, id, PeerOf(WithPeer(t.Context(), id)))

	info.File = filepath.Join(t.TempDir(), "token")
	require.NoError(t, os.WriteFile(info.File, []byte(token+"\n"), 0o600))
	infos, err := Inspect(info.File, time.Now())
	require.NoError(t, err)
	require.Equal(t, []Info{info}, infos)

	der, err := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, tokenPrefix))
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	_, err = identify(cert)
	require.Error(t, err, "a token must not serve as a certificate")

	encode := func(der []byte) string { return tokenPrefix + base64.RawURLEncoding.EncodeToString(der) }
	otherCA, _ := create(foreign)
	expired, _ := create(Options{CADir: o.CADir, Validity: time.Minute, Now: func() time.Time { return time.Now().Add(-30 * time.Minute) }})
	s.Revoke(Revocation{Serial: info.Serial})
	for _, c := range []struct{ token, want string }{
		{"", "malformed"},
		{token[:100], "malformed"},
		{encode(s.material().cert.Certificate[0]), "malformed"},
		{encode([]byte(strings.Replace(string(der), "orders", "prices", 1))), "not signed"},
		{otherCA, "not signed"},
		{expired, "expired"},
		{token, "is revoked; create a new one with kvctl cert create-token"},
	} {
		id, err := s.TokenCaller(c.token)
		require.ErrorContains(t, err, c.want)
		require.Nil(t, id)
	}
}
