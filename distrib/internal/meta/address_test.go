package meta

import (
	"encoding/json"
	"net"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
)

func TestMemberListenAddress(t *testing.T) {
	for _, c := range []struct {
		desc, memberJSON string
		now              Address
		tls              TLS
		listen           string
		asAsked          bool
	}{
		{"a member without ListenHost listens on its advertised host", `{"ClientURL":"http://10.0.0.1:5"}`, Address{ListenHost: "10.0.0.1"}, TLS{}, "http://10.0.0.1:5", true},
		{"it keeps that host when the node moves", `{"ClientURL":"http://10.0.0.1:5"}`, Address{ListenHost: "10.0.0.2"}, TLS{}, "http://10.0.0.1:5", false},
		{"it keeps its port", `{"ClientURL":"http://127.0.0.1:5"}`, Address{ClientPort: 6}, TLS{}, "http://127.0.0.1:5", false},
		{"a member with ListenHost follows the node", `{"ClientURL":"https://db1:5","ListenHost":"10.0.0.1"}`, Address{"::", "db1", 5, 0}, TLS{CA: "ca"}, "https://[::]:5", true},
		{"a plaintext member does not follow a node that now has TLS", `{"ClientURL":"http://db1:5","ListenHost":"127.0.0.1"}`, Address{"::", "db1", 5, 0}, TLS{CA: "ca"}, "http://127.0.0.1:5", false},
	} {
		var s memberConfig
		require.NoError(t, json.Unmarshal([]byte(c.memberJSON), &s))
		o := EmbeddedOptions{Address: c.now.withDefaults(), TLS: c.tls}
		b, err := s.bind(s.ClientURL, o)
		require.NoError(t, err)
		require.Equal(t, []any{s.ClientURL, c.listen, c.asAsked}, []any{b.advertised.String(), b.listen.String(), b.matchesOptions(o, c.now.ClientPort)}, c.desc)
	}
}

func TestPortInUseCreatesNoMember(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer l.Close()
	dir := t.TempDir()
	_, err = Open(t.Context(), Options{Dir: dir, Name: "a", Address: Address{PeerPort: l.Addr().(*net.TCPAddr).Port}})
	require.ErrorContains(t, err, l.Addr().String())
	require.False(t, HasMember(dir), "a retry with another port must be possible")
}

// TestMemberWithHostName uses a certificate that has a host name and no IP address.
func TestMemberWithHostName(t *testing.T) {
	o := certs.Options{CADir: t.TempDir()}
	ca, err := certs.CreateCA(o)
	require.NoError(t, err)
	p, err := certs.CreateNode(o, "a", []string{"localhost"})
	require.NoError(t, err)
	files := TLS{CA: ca.Cert, Cert: p.Cert, Key: p.Key, Host: certs.NodeHost}
	a := open(t, Options{Dir: t.TempDir(), Name: "a", TLS: files, Address: Address{Host: "localhost"}})
	require.Regexp(t, `^https://localhost:\d+$`, a.Endpoints()[0])
	for _, s := range []*Store{a, open(t, Options{Dir: t.TempDir(), Name: "b", TLS: files, Seeds: a.Endpoints()})} {
		_, _, err = s.Load(t.Context())
		require.NoError(t, err)
	}
}
