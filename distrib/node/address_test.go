package node

import (
	"fmt"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node/internal/peers/meta"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

func freePorts(t *testing.T, host string, n int) (ports []int) {
	addrs, err := freeport.Find(host, n)
	require.NoError(t, err)
	for _, addr := range addrs {
		ports = append(ports, int(netip.MustParseAddrPort(addr).Port()))
	}
	return ports
}

// TestEtcdAdvertiseHost checks that etcd listens on the node's listen host and advertises another
// host, at which the node cannot reach itself.
func TestEtcdAdvertiseHost(t *testing.T) {
	testenv.Linux(t, "several loopback addresses")
	t.Parallel()
	c, outside := newTestCluster(t, 0), freshHost()
	ports := freePorts(t, c.host, 2)
	c.adjust = func(o *Config) { o.Advertise, o.MetaClientPort, o.MetaPeerPort = outside+":1", ports[0], ports[1] }
	n := c.start("n1")
	require.Regexp(t, fmt.Sprintf(`^\[http://n1\.\w+@%s:%d\]$`, outside, ports[0]), fmt.Sprint(n.view().Topology.MetadataEndpoints))
	for _, port := range ports {
		conn, err := net.Dial("tcp", net.JoinHostPort(c.host, fmt.Sprint(port)))
		require.NoError(t, err)
		require.NoError(t, conn.Close())
		_, err = net.Dial("tcp", net.JoinHostPort(outside, fmt.Sprint(port)))
		require.Error(t, err)
	}
}

// TestEtcdMemberRejoinsOnSamePorts checks that a node that lost its etcd directory gets a new
// member, even though the old member had the same URLs.
func TestEtcdMemberRejoinsOnSamePorts(t *testing.T) {
	if testing.Short() {
		t.Skip("slow: etcd adds a member only after the others have been connected for 5 s")
	}
	t.Parallel()
	c := newTestCluster(t, 2)
	ports := freePorts(t, c.host, 2)
	c.adjust = func(o *Config) { o.MetaClientPort, o.MetaPeerPort = ports[0], ports[1] }
	dir := filepath.Join(c.dir, "n3", "meta")
	isMember := func() bool {
		at := c.nodes["n1"].view().Topology.MetadataEndpoints
		return meta.HasMember(dir) && len(at) == 3 && slices.Contains(at, c.nodes["n3"].meta.Member().ClientURL)
	}
	c.start("n3")
	c.eventually("n3 is an etcd member", isMember)
	c.stop("n3")
	require.NoError(t, os.RemoveAll(dir))
	c.start("n3")
	c.eventually("n3 is an etcd member again", isMember)
	own, err := meta.DialEtcd(meta.EtcdOptions{Endpoints: []string{fmt.Sprintf("%s:%d", c.host, ports[0])}})
	require.NoError(t, err)
	defer own.Close()
	c.eventually("n3's member is a voter", func() bool {
		_, _, err := own.Load(t.Context())
		return err == nil
	})
}

// TestWildcardListen starts two nodes that listen on all addresses and have no advertise setting.
func TestWildcardListen(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 0)
	c.useTLS() // other machines can reach these nodes
	secure := c.adjust
	for name, listen := range map[string]string{"n1": ":0", "n2": "0.0.0.0:0"} {
		c.adjust = func(o *Config) {
			secure(o)
			o.Listen = listen
		}
		host, _, err := net.SplitHostPort(c.start(name).Addr())
		require.NoError(t, err)
		require.False(t, isWildcard(host))
	}
	c.eventually("the nodes gossip", func() bool { return len(c.nodes["n1"].server.Gossip.Members()) == 1 })
}

// useTLS gives the nodes that start from now on certificates for the host localhost only.
func (c *testCluster) useTLS() {
	ca := certs.Options{CADir: c.t.TempDir()}
	root, err := certs.CreateCA(ca)
	require.NoError(c.t, err)
	files := map[string]certs.Files{}
	for _, name := range []string{"n1", "n2", "n3"} {
		p, err := certs.CreateNode(ca, name, []string{"localhost"})
		require.NoError(c.t, err)
		files[name] = certs.Files{CA: root.Cert, Cert: p.Cert, Key: p.Key}
	}
	c.adjust = func(o *Config) { o.TLS = files[o.Name] }
}

func TestGossipAdvertisesReachableIP(t *testing.T) {
	parse := func(list string) (ips []netip.Addr) {
		for text := range strings.FieldsSeq(list) {
			ips = append(ips, netip.MustParseAddr(text))
		}
		return ips
	}
	own := parse("127.0.0.1 127.0.1.1 ::1 fe80::1 10.0.0.1 fd00::1")
	for _, c := range []struct{ name, resolved, want string }{
		{"n1", "127.0.0.1 127.0.1.1 ::1 fe80::1", ""},
		{"n1", "10.0.0.9", ""},
		{"n1", "127.0.0.1 ::ffff:10.0.0.1", "10.0.0.1"},
		{"n1", "::1 fd00::1", "fd00::1"},
		{"localhost", "127.0.0.1", "127.0.0.1"},
	} {
		ip, ok := reachableIP(c.name, parse(c.resolved), own)
		require.Equal(t, c.want != "", ok, c)
		require.Equal(t, c.want, string(ip.AppendTo(nil)), c)
	}
}
