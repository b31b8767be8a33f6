package runbook

import (
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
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

func (n *node) cachedTopology() *core.Topology {
	return meta.ReadCached(filepath.Join(n.dir, "topology"))
}

func (n *node) tryRevoke() result {
	return n.c.tryKvctl("cert", "revoke", n.c.certFile("node-"+n.name+".crt"))
}

// waitVoters waits until exactly the given nodes vote in etcd. They must be sorted by name.
func (c *cluster) waitVoters(nodes ...*node) {
	c.t.Helper()
	c.eventually("etcd has the expected voters", func() error {
		if voters := nodes[0].cachedTopology().EtcdVoters(); !slices.EqualFunc(voters, nodes, func(name string, n *node) bool { return name == n.name }) {
			return fmt.Errorf("the voters are %v", voters)
		}
		return nil
	})
}

func (c *cluster) waitKeyRetired(nodes ...*node) {
	c.t.Helper()
	for _, n := range nodes {
		c.eventually(n.name+" has only the new key", func() error { return contains(n.log(), "retired the previous gossip key") })
	}
}

// TestRevokedNodeIsReplaced revokes the node that has created etcd, and so leads it. The node keeps
// running, and is the first that kvctl tries.
func TestRevokedNodeIsReplaced(t *testing.T) {
	c := startCluster(t, options{procedure: "Dead node", nodes: 4, tls: true})
	data, load := c.writeDataset(100), c.startLoad()
	n1, others := c.nodes[0], c.nodes[1:]
	require.True(t, n1.runsEtcd())
	require.NoError(t, n1.tryRevoke().err())
	c.waitVoters(others...)
	c.waitKeyRetired(others...)
	require.Nil(t, n1.cachedTopology().GossipKey)
	n1.waitState("down")
	require.Contains(t, c.tryKvctl("doctor").stdout, "critical certificate_revoked on n1")

	c.kvctl("cluster", "leave", "n1", "--wait")
	n1.stop()
	c.waitHealthy()
	load.verify()
	data.verify(c)
}

// TestRevocationKeepsQuorum tries to revoke a node whose vote etcd needs. It also kills the other
// nodes right after a revocation, and lets the revoked node return without a restart.
func TestRevocationKeepsQuorum(t *testing.T) {
	c := startCluster(t, options{tls: true})
	data := c.writeDataset(100)
	n1, n2, n3 := c.nodes[0], c.nodes[1], c.nodes[2]
	requireRefusal := func(n *node) {
		c.eventually("the revocation is refused", func() error {
			r := n.tryRevoke()
			require.Error(t, r.err())
			return contains(r.stderr, "etcd would lose its quorum")
		})
	}
	n3.kill()
	requireRefusal(n1)
	n3.start()
	c.waitHealthy()

	require.NoError(t, n1.tryRevoke().err())
	n2.kill()
	n3.kill()
	c.start(n2, n3)
	requireRefusal(n2)
	c.waitVoters(n2, n3)
	n1.waitState("down")
	requireRefusal(n3)

	n1.issueCertificate("127.0.0.1")
	c.waitVoters(n1, n2, n3)
	c.waitKeyRetired(n1)
	c.waitHealthy()
	c.kvctl("doctor", "--wait", "2m")
	data.verify(c)
}

// TestRotateGossipKey rotates the key while one node is down, one is paused and one restarts.
func TestRotateGossipKey(t *testing.T) {
	c := startCluster(t, options{nodes: 5, tls: true})
	down, restarted, paused := c.node("n3"), c.node("n4"), c.node("n5")
	down.kill()
	require.NoError(t, paused.server.Pause())
	for range 2 {
		c.eventually("the key is rotated", func() error {
			return contains(c.tryKvctl("cluster", "rotate-gossip-key").stdout, "not confirmed by n3, n5")
		})
	}
	restarted.kill()
	restarted.start()
	c.waitKeyRetired(c.nodes[:2]...)
	require.NoError(t, paused.server.Resume())
	down.start()
	c.waitKeyRetired(paused)

	// Only gossip carries the epochs that a node reports for its peers.
	c.kvctl("namespace", "create", "after")
	for _, n := range c.nodes {
		c.eventually(n.name+" receives gossip from all nodes", func() error {
			s := n.status()
			for _, m := range s.Members {
				if m.Epoch != s.Ring.Epoch || m.State != "up" {
					return fmt.Errorf("the members are %v", s.Members)
				}
			}
			return nil
		})
	}
}
