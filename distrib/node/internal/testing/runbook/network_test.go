package runbook

import (
	"net"
	"path/filepath"
	"slices"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// subnet is the start of the addresses in a network.
const subnet = "10.38.0."

// network is a bridge that connects the test to one network namespace per node. Only a test that
// has called isolate may create one.
type network struct {
	t     *testing.T
	hosts int // number of addresses assigned so far
}

func newNetwork(t *testing.T) *network {
	t.Helper()
	testenv.Tool(t, "nsenter")
	succeed(t, "ip", "link", "add", "bridge0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
	succeed(t, "ip", "address", "add", subnet+"254/24", "dev", "bridge0")
	return &network{t: t}
}

// place moves a stopped node to a new namespace with a new IP address, which it returns. The node's
// previous address stops responding.
func (w *network) place(n *node) (ip string) {
	t := w.t
	t.Helper()
	if n.wrapper != nil {
		w.unplug(n)
	}
	w.hosts++
	ip, link := subnet+strconv.Itoa(w.hosts), "host"+strconv.Itoa(w.hosts)
	// This process keeps the namespace alive while the node is stopped.
	holder := n.c.supervisor.Add(link, filepath.Join(n.c.dir, "namespaces.log"))
	require.NoError(t, holder.Start(t.Context(), proc.Command{
		Path: "unshare", Args: []string{"--net", "sh", "-c", "echo ready " + link + "; exec cat"},
	}))
	pid := strconv.Itoa(holder.PID())
	n.wrapper = []string{"nsenter", "--net", "--target", pid}
	succeed(t, "ip", "link", "add", link, "up", "master", "bridge0", "type", "veth", "peer", "name", "eth0", "netns", pid)
	n.ip("link", "set", "lo", "up")
	n.ip("address", "add", ip+"/24", "dev", "eth0")
	n.ip("link", "set", "eth0", "up")
	n.addr, n.http = net.JoinHostPort(ip, "7800"), net.JoinHostPort(ip, "7801")
	return ip
}

// unplug disconnects a node. Packets for it are then dropped, as for a machine without power.
func (w *network) unplug(n *node) {
	w.t.Helper()
	n.ip("link", "set", "eth0", "down")
}

// ip runs ip(8) in the node's namespace.
func (n *node) ip(args ...string) {
	n.c.t.Helper()
	succeed(n.c.t, slices.Concat(n.wrapper, []string{"ip"}, args)...)
}
