package certs

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestCreate(t *testing.T) {
	dir := filepath.Join(t.TempDir(), "certs")
	o := Options{CADir: dir}
	_, err := CreateNode(o, "n1", []string{"localhost"})
	require.ErrorIs(t, err, fs.ErrNotExist)
	require.ErrorContains(t, err, "kvctl cert create-ca --ca-dir "+dir)
	ca, err := CreateCA(o)
	require.NoError(t, err)
	require.Equal(t, Pair{Cert: filepath.Join(dir, "ca.crt"), Key: filepath.Join(dir, "ca.key")}, ca)
	n1, err := CreateNode(o, "n1", []string{"db1.example.com", "*.db.example.com", "10.0.0.1", "::1", "[fe80::1]"})
	require.NoError(t, err)
	app, err := CreateClient(o, "app", Access{})
	require.NoError(t, err)
	for _, p := range []Pair{ca, n1, app} {
		info, err := os.Stat(p.Key)
		require.NoError(t, err)
		require.Equal(t, fs.FileMode(0o600), info.Mode())
	}

	infos, err := Inspect(n1.Cert, time.Now())
	require.NoError(t, err)
	require.Len(t, infos, 1)
	i := infos[0]
	require.Equal(t, "node n1", i.Kind+" "+i.Name)
	require.Equal(t, []string{"*.db.example.com", "10.0.0.1", "::1", "db1.example.com", "fe80::1"}, i.Hosts)
	require.WithinDuration(t, time.Now().Add(DefaultLeafValidity), i.Until, time.Minute)
	require.Empty(t, i.Problem)
	infos, err = Inspect(n1.Cert, time.Now().Add(2*DefaultLeafValidity))
	require.NoError(t, err)
	require.Contains(t, infos[0].Problem, "expired on ")
	infos, err = Inspect(ca.Cert, time.Now())
	require.NoError(t, err)
	require.Equal(t, "ca", infos[0].Kind)
	require.Equal(t, i.Issuer, infos[0].Name)
	_, err = Inspect(n1.Key, time.Now())
	require.ErrorContains(t, err, "contains a private key")
}

// Existing files must not be modified, and a failure must not leave a key without its certificate.
func TestCreateNeverReplaces(t *testing.T) {
	a := newAuthority(t, nil)
	before := content(t, a.file("ca.key"))
	_, err := CreateCA(a.Options)
	require.ErrorIs(t, err, fs.ErrExist)
	require.ErrorContains(t, err, "never overwritten")
	require.Equal(t, before, content(t, a.file("ca.key")))

	write(t, a.file("client-app.crt"), []byte("mine"))
	_, err = CreateClient(a.Options, "app", Access{})
	require.ErrorIs(t, err, fs.ErrExist)
	require.Equal(t, "mine", string(content(t, a.file("client-app.crt"))))
	require.NoFileExists(t, a.file("client-app.key"))
}

func TestCreateErrors(t *testing.T) {
	now := newClock()
	a := newAuthority(t, now.Now)
	long := strings.Repeat("n", maxNameLen+1)
	for name, want := range map[string]string{
		"": "is empty", long: "64 bytes, the limit is 63", "a/b": "invalid name", "../x": "invalid name",
		"-a": "invalid name", "ä": "invalid name", "n1\n": "invalid name",
	} {
		_, err := CreateClient(a.Options, name, Access{})
		require.ErrorContains(t, err, want, "%q", name)
	}
	for _, host := range []string{"", "db1:7000", "http://db1", "10.0.0", "1.2.3.400", "a b", "a..b", "*", strings.Repeat("a.", 130) + "a"} {
		_, err := CreateNode(a.Options, "n1", []string{host})
		require.ErrorContains(t, err, "want an IP address or a name, without a port", "%q", host)
	}
	_, err := CreateNode(a.Options, "n1", nil)
	require.ErrorContains(t, err, "no hosts given")
	brief := a.Options
	brief.Validity = time.Second
	_, err = CreateClient(brief, "app", Access{})
	require.ErrorContains(t, err, "validity is 1s, want at least one minute")

	long20 := a.Options
	long20.Validity = 2 * DefaultCAValidity
	p, err := CreateClient(long20, "app", Access{})
	require.NoError(t, err)
	ca, err := Inspect(a.file("ca.crt"), now.Now())
	require.NoError(t, err)
	leaf, err := Inspect(p.Cert, now.Now())
	require.NoError(t, err)
	require.Equal(t, ca[0].Until, leaf[0].Until, "a certificate must not outlive its CA")

	now.advance(DefaultCAValidity + time.Hour)
	_, err = CreateClient(a.Options, "late", Access{})
	require.ErrorContains(t, err, "ca.crt expired on ")
	entries, err := os.ReadDir(a.CADir)
	require.NoError(t, err)
	require.Len(t, entries, 4, "failed calls must not leave files")
}

func TestMissingExtensionsAreNamed(t *testing.T) {
	a := newAuthority(t, nil)
	pair, err := createLeaf(a.Options, Node, "n1", "", clientTemplate())
	require.NoError(t, err)
	const want = "lacks the extended key usage serverAuth and the DNS name node.cambium.internal"
	_, err = Load(a.files(pair))
	require.ErrorContains(t, err, want)
	infos, err := Inspect(pair.Cert, time.Now())
	require.NoError(t, err)
	require.Contains(t, infos[0].Problem, want)
}
