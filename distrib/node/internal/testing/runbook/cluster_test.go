package runbook

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/chaos"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// waitTimeout limits every wait. It is long because it only has to end a test that has failed.
const waitTimeout = 4 * time.Minute

// options configures a cluster. The zero value means three nodes without TLS.
type options struct {
	procedure string   // heading of the runbook's section that the test follows
	nodes     int      // number of nodes, named n1, n2 and so on
	zones     []string // zone of each node
	flags     []string // further kvnode flags for every node
	tls       bool
}

// cluster is a set of kvnode processes, and the operator's kvctl. Its methods fail the test on any
// error, so only the test's goroutine may call them. The processes end with the test.
type cluster struct {
	options
	t          *testing.T
	dir        string // holds the nodes' directories, their logs and the certificates
	bin        string // directory of the binaries
	supervisor *proc.Supervisor
	nodes      []*node
	spawned    []*proc.Server // servers other than kvnode
	join       []string       // the --join list of every node
}

// startCluster starts all nodes at once and waits until the cluster is healthy.
func startCluster(t *testing.T, o options) *cluster {
	t.Helper()
	c := newCluster(t, o)
	c.start(c.nodes...)
	c.waitHealthy()
	return c
}

// newCluster configures a cluster but starts no node. It skips the test outside make acceptance.
func newCluster(t *testing.T, o options) *cluster {
	t.Helper()
	testenv.Acceptance(t)
	o.nodes = cmp.Or(o.nodes, len(o.zones), 3)
	dir, err := os.MkdirTemp(t.ArtifactDir(), "cluster-")
	require.NoError(t, err)
	c := &cluster{options: o, t: t, dir: dir, bin: binaries(t), supervisor: proc.NewSupervisor()}
	t.Cleanup(c.close)
	if o.tls {
		c.kvctl("cert", "create-ca", "--ca-dir", c.certFile(""))
		c.kvctl("cert", "create-client", "admin", "--ca-dir", c.certFile(""), "--role", "admin")
	}
	for i := range o.nodes {
		n := c.add(fmt.Sprintf("n%d", i+1))
		if len(o.zones) > 0 {
			n.flags = append(n.flags, "--zone", o.zones[i])
		}
		c.join = append(c.join, n.addr)
	}
	return c
}

// crashes returns an error for each process that has exited unexpectedly.
func (c *cluster) crashes() (err error) {
	for _, n := range c.nodes {
		if n.expectRunning {
			err = errors.Join(err, n.server.Err())
		}
	}
	for _, server := range c.spawned {
		err = errors.Join(err, server.Err())
	}
	return err
}

// close reports the processes that have crashed, and kills the others.
func (c *cluster) close() {
	if err := c.crashes(); err != nil {
		c.t.Error(err)
	}
	c.supervisor.Close()
	if c.t.Failed() {
		for _, n := range c.nodes {
			c.t.Logf("end of the log of %s:\n%s", n.name, n.server.LogTail())
		}
	}
}

// add configures another node on the loopback address, but does not start it.
func (c *cluster) add(name string, flags ...string) *node {
	c.t.Helper()
	addrs, err := freeport.Find("127.0.0.1", 2)
	require.NoError(c.t, err)
	n := &node{
		c: c, name: name, dir: filepath.Join(c.dir, name), addr: addrs[0], http: addrs[1], bin: c.bin,
		flags: slices.Concat(c.flags, flags),
	}
	n.server = c.supervisor.Add(name, n.logFile())
	if c.tls {
		n.issueCertificate("127.0.0.1")
	}
	c.nodes = append(c.nodes, n)
	return n
}

// node returns the node with the given name.
func (c *cluster) node(name string) *node {
	c.t.Helper()
	i := slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == name })
	require.GreaterOrEqual(c.t, i, 0, "no node is named %s", name)
	return c.nodes[i]
}

// start starts the nodes at the same time and waits until all are ready.
func (c *cluster) start(nodes ...*node) {
	c.t.Helper()
	c.forEach(len(nodes), func(ctx context.Context, i int) error { return nodes[i].startUntil(ctx) })
}

// running returns the nodes that have a process that is not paused.
func (c *cluster) running() []*node {
	return slices.DeleteFunc(slices.Clone(c.nodes), func(n *node) bool { return n.server.State() != proc.Running })
}

// certFile returns the path of a file in the directory of certificates.
func (c *cluster) certFile(name string) string { return filepath.Join(c.dir, "certs", name) }

// admin returns the administrator's certificate.
func (c *cluster) admin() certs.Files {
	return certs.Files{CA: c.certFile("ca.crt"), Cert: c.certFile("client-admin.crt"), Key: c.certFile("client-admin.key")}
}

// external describes the running nodes to package chaos.
func (c *cluster) external() (e chaos.External) {
	c.t.Helper()
	for _, n := range c.running() {
		e.Nodes = append(e.Nodes, chaos.ExternalNode{Name: n.name, Addr: n.addr, Dir: n.dir})
	}
	if c.tls {
		security, err := certs.Load(c.admin())
		require.NoError(c.t, err)
		e.Credentials = security.Client()
	}
	return e
}

// client opens a client for a namespace. It is closed when the test ends.
func (c *cluster) client(namespace string) *client.Client {
	c.t.Helper()
	o := c.external().ClientOptions()
	o.Namespace, o.Timeout = namespace, time.Minute
	kv, err := client.Open(c.t.Context(), o)
	require.NoError(c.t, err)
	c.t.Cleanup(func() { kv.Close() })
	return kv
}

// waitHealthy waits until the running nodes see each other as up, have no rebuild, hint or repair
// pending, and have filled all places in etcd.
func (c *cluster) waitHealthy() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), waitTimeout)
	defer cancel()
	require.NoError(c.t, c.external().WaitHealthy(ctx), "wait for a healthy cluster")
}

// eventually calls try until it returns nil. It fails the test after waitTimeout, or as soon as a
// node has crashed.
func (c *cluster) eventually(what string, try func() error) {
	c.t.Helper()
	for deadline := time.Now().Add(waitTimeout); ; time.Sleep(250 * time.Millisecond) {
		err := try()
		if err == nil {
			return
		}
		require.True(c.t, time.Now().Before(deadline), "wait until %s: %v", what, err)
		require.NoError(c.t, c.crashes())
	}
}

// endpoints returns the addresses of nodes as the value of --endpoint.
func endpoints(nodes []*node) string {
	var addrs []string
	for _, n := range nodes {
		addrs = append(addrs, n.addr)
	}
	return strings.Join(addrs, ",")
}
