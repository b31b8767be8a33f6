package runbook

import (
	"errors"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestRevocation follows the security guide, and restarts a node while etcd has no quorum.
func TestRevocation(t *testing.T) {
	c := startCluster(t, options{nodes: 4, tls: true})
	c.kvctl("cert", "create-client", "shop", "--ca-dir", c.certFile(""))
	asShop := func(n *node, args ...string) result {
		return execute(t, append([]string{
			filepath.Join(c.bin, "kvctl"), "--endpoint", n.addr, "--timeout", "1m",
			"--ca", c.certFile("ca.crt"), "--cert", c.certFile("client-shop.crt"), "--key", c.certFile("client-shop.key"),
		}, args...)...)
	}
	n1, n3 := c.node("n1"), c.node("n3")
	require.NoError(t, asShop(n1, "put", "k", "v").err())
	require.ErrorContains(t, asShop(n1, "namespace", "create", "orders").err(),
		"client shop (read-write) may not use /cambium.v1.Cluster/CreateNamespace: it needs the role admin")

	n3.stop()
	c.eventually("the certificate is revoked", func() error {
		r := c.tryKvctl("cert", "revoke", c.certFile("client-shop.crt"))
		return errors.Join(r.err(), contains(r.stdout, "not confirmed by"), contains(r.stdout, "n3"))
	})
	require.Contains(t, c.kvctl("cert", "revoked"), ": revoked on ")
	require.ErrorContains(t, asShop(n1, "get", "k").err(), "of client shop is revoked")
	require.Contains(t, n1.log()+c.node("n2").log()+c.node("n4").log(), `audit=/cambium.v1.Access/Revoke caller="client admin (admin)"`)

	n3.start()
	require.ErrorContains(t, asShop(n3, "get", "k").err(), "of client shop is revoked")

	// A node needs one peer to start. With one of the three members left, etcd has no quorum.
	members := slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return !n.runsEtcd() })
	require.Len(t, members, 3)
	for _, n := range members {
		n.kill()
	}
	members[0].start()
	require.ErrorContains(t, asShop(members[0], "get", "k").err(), "of client shop is revoked")
}
