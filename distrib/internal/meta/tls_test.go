package meta

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// TestMembersRejectClientCertificates checks that a member accepts other nodes, but rejects a
// client certificate from the same CA.
func TestMembersRejectClientCertificates(t *testing.T) {
	o := certs.Options{CADir: t.TempDir()}
	ca, err := certs.CreateCA(o)
	require.NoError(t, err)
	node := func(name string) TLS {
		p, err := certs.CreateNode(o, name, []string{"127.0.0.1"})
		require.NoError(t, err)
		return TLS{CA: ca.Cert, Cert: p.Cert, Key: p.Key, Host: certs.NodeHost}
	}
	creator := open(t, Options{Dir: t.TempDir(), Name: "a", TLS: node("a")})
	first := topology(1)
	first.MetadataEndpoints = creator.Endpoints()
	require.Regexp(t, "^https://", first.MetadataEndpoints[0])
	_, err = creator.Update(t.Context(), first, 0)
	require.NoError(t, err)

	b := open(t, Options{Dir: t.TempDir(), Name: "b", TLS: node("b"), Seeds: first.MetadataEndpoints})
	got, _, err := b.Load(t.Context())
	require.NoError(t, err)
	require.Equal(t, first, got)

	p, err := certs.CreateClient(o, "app", certs.Access{})
	require.NoError(t, err)
	app := open(t, Options{Dir: t.TempDir(), Name: "app", TLS: TLS{CA: ca.Cert, Cert: p.Cert, Key: p.Key}, Seeds: first.MetadataEndpoints, Timeout: time.Second})
	_, _, err = app.Load(t.Context())
	require.ErrorIs(t, err, core.ErrMetaDown)
}
