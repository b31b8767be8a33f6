package chaos

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/internal/base/dial"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// nodeTimeout limits how long a node may take to start, to shut down or to accept faults.
const nodeTimeout = 60 * time.Second

// nodeMemory is the memory budget of each node. It is small because up to five nodes share one
// machine. Also, a virtual machine can stall all writes while it returns the memory of a killed
// process to its host, and the stall grows with that memory.
const nodeMemory = "128MiB"

// goodClockOffset bounds the random offset of a clock that has no fault.
const goodClockOffset = 50 * time.Millisecond

// cluster is a set of kvnode processes.
type cluster struct {
	executable, dir string
	etcd            []string        // endpoints of an external etcd; if empty, the nodes embed one
	sync            string          // kvnode's --sync, unless empty
	seed            uint64          // seeds the clock offsets
	flags           []string        // further kvnode flags
	admin           *certs.Security // the administrator's certificate; nil without TLS
	supervisor      *proc.Supervisor
	nodes           []*node
	gone            []*node // nodes that have left the cluster
}

type node struct {
	name, dir, addr string
	respAddr        string // serves the Redis protocol
	httpAddr        string
	tlsFlags        []string
	starts          uint64
	clockOffset     time.Duration // the offset of the node's good clock
	clockFault      time.Duration // added to clockOffset when the node starts
	leaving         bool          // the node is being removed, so its peers may have forgotten it
	server          *proc.Server
	conn            *grpc.ClientConn
}

// startCluster starts the nodes one at a time and waits until all are in the ring.
func startCluster(ctx context.Context, o *Options) (c *cluster, err error) {
	c = &cluster{executable: o.Executable, dir: o.Dir, etcd: o.Etcd, sync: o.Sync, seed: o.Seed, flags: o.flags, supervisor: proc.NewSupervisor()}
	if o.tls {
		if c.admin, err = createAdmin(c.dir); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	for range o.Nodes {
		if err := c.add(ctx); err != nil {
			return nil, errors.Join(err, c.close())
		}
	}
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	if err := poll(ctx, c.joinAll); err != nil {
		return nil, errors.Join(err, c.close())
	}
	return c, nil
}

// joinAll lists the nodes that own no ranges yet, and commits a plan that adds them. Only as many
// nodes as there are replicas join without a plan.
func (c *cluster) joinAll(ctx context.Context) (missing []string) {
	var joins []*api.Change
	for _, n := range c.nodes {
		ring, err := n.ring(ctx)
		if err != nil || ring.Stage != "" {
			return []string{fmt.Sprintf("%s is in stage %q: %v", n.name, ring.GetStage(), err)}
		}
		if !slices.ContainsFunc(ring.Members, func(m *api.Member) bool { return m.Name == n.name }) {
			joins, missing = append(joins, &api.Change{Kind: "join", Node: n.name}), append(missing, n.name+" is not in the ring")
		}
	}
	if len(joins) > 0 {
		if _, _, err := c.nodes[0].commit(ctx, joins...); err != nil {
			missing = append(missing, err.Error())
		}
	}
	return missing
}

// createAdmin creates a CA and an administrator's certificate in dir.
func createAdmin(dir string) (*certs.Security, error) {
	ca, err := certs.CreateCA(certs.Options{CADir: dir})
	if err != nil {
		return nil, err
	}
	pair, err := certs.CreateClient(certs.Options{CADir: dir}, "admin", certs.Access{Role: certs.Admin})
	if err != nil {
		return nil, err
	}
	return certs.Load(certs.Files{CA: ca.Cert, Cert: pair.Cert, Key: pair.Key})
}

// add starts a new node. The node is appended to c.nodes even if it fails to start.
func (c *cluster) add(ctx context.Context) error {
	name := fmt.Sprintf("n%d", len(c.nodes)+len(c.gone)+1)
	n := &node{name: name, dir: filepath.Join(c.dir, name), server: c.supervisor.Add(name, filepath.Join(c.dir, name+".log"))}
	c.nodes = append(c.nodes, n)
	addrs, err := freeport.Find("127.0.0.1", 3)
	if err != nil {
		return err
	}
	n.addr, n.respAddr, n.httpAddr = addrs[0], addrs[1], addrs[2]
	creds := insecure.NewCredentials()
	if c.admin != nil {
		pair, err := certs.CreateNode(certs.Options{CADir: c.dir}, name, []string{"127.0.0.1"})
		if err != nil {
			return err
		}
		creds, n.tlsFlags = c.admin.Client(), []string{"--tls-ca", c.admin.Files().CA, "--tls-cert", pair.Cert, "--tls-key", pair.Key}
	}
	if err := c.start(ctx, n); err != nil {
		return err
	}
	return n.dial(creds)
}

// dial creates the connection to the node.
func (n *node) dial(creds credentials.TransportCredentials) (err error) {
	quick := backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 1, MaxDelay: 50 * time.Millisecond}
	n.conn, err = dial.GRPC(n.addr, creds,
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: quick, MinConnectTimeout: time.Second}))
	return err
}

// indexOf returns the index of the named node in c.nodes, or -1.
func (c *cluster) indexOf(name string) int {
	return slices.IndexFunc(c.nodes, func(n *node) bool { return n.name == name })
}

// remove shuts down a node that has left the cluster and moves it to c.gone.
func (c *cluster) remove(ctx context.Context, i int) error {
	n := c.nodes[i]
	c.nodes = slices.Delete(c.nodes, i, i+1)
	c.gone = append(c.gone, n)
	if !n.server.State().Alive() {
		return nil
	}
	return n.stop(ctx)
}

// start starts a node at its address and waits until it is ready.
func (c *cluster) start(ctx context.Context, n *node) error {
	args := []string{
		"start", "--name", n.name, "--dir", n.dir, "--listen", n.addr, "--http", n.httpAddr, "--resp", n.respAddr, "--allow-faults", "--memory", nodeMemory,
	}
	args = slices.Concat(args, c.flags, n.tlsFlags)
	var join []string
	for _, other := range c.nodes {
		if other != n {
			join = append(join, other.addr)
		}
	}
	if len(join) > 0 {
		args = append(args, "--join", strings.Join(join, ","))
	} else {
		args = append(args, "--bootstrap-expect", "1", "--bootstrap-wait", "0s")
	}
	if len(c.etcd) > 0 {
		args = append(args, "--etcd", strings.Join(c.etcd, ","))
	}
	if c.sync != "" {
		args = append(args, "--sync", c.sync)
	}
	n.starts++
	random := rand.New(rand.NewPCG(c.seed, uint64(c.indexOf(n.name))<<32|n.starts))
	n.clockOffset = time.Duration(random.Int64N(int64(2*goodClockOffset))) - goodClockOffset
	args = append(args, fmt.Sprintf("--clock-offset=%dms", (n.clockOffset+n.clockFault).Milliseconds()))
	return n.server.Start(ctx, proc.Command{Path: c.executable, Args: args, Timeout: nodeTimeout})
}

// addresses returns the gRPC addresses of all nodes.
func (c *cluster) addresses() (list []string) {
	for _, n := range c.nodes {
		list = append(list, n.addr)
	}
	return list
}

// apply injects a fault.
func (c *cluster) apply(ctx context.Context, f Fault) error {
	n := c.nodes[f.Node]
	var others []string
	for _, o := range c.nodes {
		if o != n {
			others = append(others, o.name)
		}
	}
	switch f.Kind {
	case Kill, Wipe, DamagedTail:
		n.server.Kill()
	case Pause:
		return n.server.Pause()
	case Partition:
		return n.setFaults(ctx, &api.FaultsRequest{DropTo: others, DropFrom: others})
	case DropInbound:
		return n.setFaults(ctx, &api.FaultsRequest{DropFrom: others})
	case DropOutbound:
		return n.setFaults(ctx, &api.FaultsRequest{DropTo: others})
	case DropLink:
		return n.setFaults(ctx, &api.FaultsRequest{DropTo: []string{c.nodes[f.Peer].name}})
	case Restart:
		return n.stop(ctx)
	case ClockJump:
		return n.setClock(ctx, f.Offset)
	case ClockRestart:
		if err := n.stop(ctx); err != nil {
			return err
		}
		n.clockFault = f.Offset
		return c.start(ctx, n)
	case Restore: // back up the directory; heal discards all later writes by restoring the backup
		n.server.Kill()
		return errors.Join(os.RemoveAll(n.dir+".old"), os.CopyFS(n.dir+".old", os.DirFS(n.dir)), c.start(ctx, n))
	}
	return nil
}

// heal ends a fault. If it restarts the node, it waits until the node is ready.
func (c *cluster) heal(ctx context.Context, f Fault) error {
	n := c.nodes[f.Node]
	switch f.Kind {
	case Pause:
		return n.server.Resume()
	case Partition, DropInbound, DropOutbound, DropLink:
		return n.setFaults(ctx, &api.FaultsRequest{})
	case ClockJump, ClockRestart:
		return n.setClock(ctx, 0)
	case DamagedTail:
		return c.startWithDamagedTail(ctx, n)
	case Wipe:
		if err := os.RemoveAll(n.dir); err != nil {
			return err
		}
	case Restore:
		n.server.Kill()
		if err := errors.Join(os.RemoveAll(n.dir), os.Rename(n.dir+".old", n.dir)); err != nil {
			return err
		}
	}
	return c.start(ctx, n)
}

// killAndRestartAll kills all nodes at once, and starts them again. They start in parallel, because
// an embedded etcd member needs a majority.
func (c *cluster) killAndRestartAll(ctx context.Context) error {
	if err := c.crashes(); err != nil {
		return err
	}
	c.supervisor.KillAll()
	return proc.Parallel(c.nodes, func(n *node) error { return c.start(ctx, n) })
}

// crashes returns an error for each node that has exited unexpectedly.
func (c *cluster) crashes() (err error) {
	for _, n := range c.nodes {
		err = errors.Join(err, n.server.Err())
	}
	return err
}

// stop shuts the node down gracefully.
func (n *node) stop(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	return n.server.Stop(ctx)
}

// setClock makes the clock of the running node wrong by the given amount.
func (n *node) setClock(ctx context.Context, fault time.Duration) error {
	n.clockFault = fault
	return n.setFaults(ctx, &api.FaultsRequest{ClockOffsetMs: new((n.clockOffset + fault).Milliseconds())})
}

func (n *node) setFaults(ctx context.Context, r *api.FaultsRequest) error {
	ctx, cancel := context.WithTimeout(ctx, nodeTimeout)
	defer cancel()
	if _, err := api.NewFaultsClient(n.conn).Set(ctx, r, grpc.WaitForReady(true)); err != nil {
		return fmt.Errorf("set faults on %s: %w", n.name, err)
	}
	return nil
}

// status asks a node for its view of the cluster.
func (n *node) status(ctx context.Context) (*api.StatusResponse, error) {
	// Status queries the metadata store, which may be down
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	return api.NewClusterClient(n.conn).Status(ctx, &api.StatusRequest{})
}

// close kills all nodes and closes the connections to them.
func (c *cluster) close() error {
	c.supervisor.Close()
	return c.disconnect()
}

// disconnect closes the connections to the nodes.
func (c *cluster) disconnect() (err error) {
	for _, n := range slices.Concat(c.nodes, c.gone) {
		if n.conn != nil {
			err = errors.Join(err, n.conn.Close())
		}
	}
	return err
}
