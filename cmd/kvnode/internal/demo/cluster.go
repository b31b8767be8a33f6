package demo

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// MaxNodes is the largest number of nodes in a demo.
const MaxNodes = 9

// founders is the number of nodes that create the cluster. Further nodes wait for a plan.
const founders = 3

const (
	stopTimeout   = 30 * time.Second // for a graceful shutdown, whose drain alone may take 15 s
	faultsTimeout = 30 * time.Second // for sending a node its network faults
)

// ProcessOptions configures the node processes of a demo.
type ProcessOptions struct {
	// Executable is the path of the kvnode binary.
	Executable string
	// Dir holds the nodes' data and logs. If it is empty, the demo uses a temporary directory and
	// removes it on exit.
	Dir string
	// Count is the number of nodes, from 1 to MaxNodes. If it is 0, the demo starts the nodes that
	// Dir already holds, or 3 new ones.
	Count int
}

// localCluster implements cluster with one kvnode process per node. It is safe for concurrent
// use, because the shell and the console share it.
type localCluster struct {
	opts       ProcessOptions
	temporary  bool // Close removes opts.Dir
	supervisor *proc.Supervisor
	nodes      []*member

	changing sync.Mutex // held by each method that changes a node, which may take seconds
	// mu lets List and Conn read the members meanwhile. A change to a member holds both locks.
	mu sync.Mutex
}

type member struct {
	info   nodeInfo // all but State, which server tracks
	server *proc.Server
	conn   *grpc.ClientConn
}

// startCluster starts the nodes of a demo and waits until all are ready. If the directory holds an
// earlier demo, it restarts those nodes.
func startCluster(ctx context.Context, o ProcessOptions) (c *localCluster, err error) {
	c = &localCluster{opts: o, temporary: o.Dir == "", supervisor: proc.NewSupervisor()}
	defer func() {
		if err != nil {
			err = errors.Join(err, c.Close())
		}
	}()
	if c.temporary {
		if c.opts.Dir, err = os.MkdirTemp("", "cambium-demo-"); err != nil {
			return c, err
		}
	}
	saved, err := c.load()
	if err != nil {
		return c, err
	}
	if len(saved) > 0 {
		return c, c.restart(ctx, saved)
	}
	count := cmp.Or(o.Count, 3)
	if err := checkCount(count); err != nil {
		return c, err
	}
	// The founders start together, as in a deployment. Further nodes start one at a time, so that
	// their IDs match their names.
	for node := 1; node <= count; node++ {
		ports, err := freeport.Find("127.0.0.1", 3)
		if err != nil {
			return c, err
		}
		saved = append(saved, address{fmt.Sprintf("n%d", node), ports[0], ports[1], ports[2]})
		c.add(saved[node-1])
		if node < min(count, founders) {
			continue
		}
		if err := c.launchNew(ctx); err != nil {
			return c, err
		}
	}
	return c, c.save(saved)
}

// launchNew starts the nodes that have never run. The first failure ends the wait for the others,
// which would not become ready without that node.
func (c *localCluster) launchNew(ctx context.Context) error {
	g, ctx := errgroup.WithContext(ctx)
	for _, m := range c.nodes {
		if m.conn == nil {
			g.Go(func() error { return c.launch(ctx, m) })
		}
	}
	return g.Wait()
}

func checkCount(count int) error {
	if count < 1 || count > MaxNodes {
		return fmt.Errorf("cannot run %d nodes: --nodes must be between 1 and %d", count, MaxNodes)
	}
	return nil
}

// restart starts the nodes of an earlier demo. It starts them concurrently because a node may wait
// for its peers before it becomes ready.
func (c *localCluster) restart(ctx context.Context, saved []address) error {
	if c.opts.Count != 0 && c.opts.Count != len(saved) {
		return fmt.Errorf("%s holds a demo with %d nodes, not %d: omit --nodes or use another directory", c.opts.Dir, len(saved), c.opts.Count)
	}
	for _, a := range saved {
		c.add(a)
	}
	return proc.Parallel(c.nodes, func(m *member) error { return c.launch(ctx, m) })
}

func (c *localCluster) add(a address) {
	server := c.supervisor.Add(a.Name, filepath.Join(c.opts.Dir, a.Name+".log"))
	c.nodes = append(c.nodes, &member{info: nodeInfo{Name: a.Name, GRPC: a.GRPC, HTTP: a.HTTP, RESP: a.RESP}, server: server})
}

// address is an entry of demo.json. A restarted node must listen where its peers expect it.
type address struct{ Name, GRPC, HTTP, RESP string }

func (c *localCluster) file() string { return filepath.Join(c.opts.Dir, "demo.json") }

// load reads demo.json. If there is none, it creates the directory and returns no addresses.
func (c *localCluster) load() (list []address, err error) {
	b, err := os.ReadFile(c.file())
	if errors.Is(err, os.ErrNotExist) {
		return nil, os.MkdirAll(c.opts.Dir, 0o777)
	}
	if err == nil {
		err = json.Unmarshal(b, &list)
	}
	if err == nil && len(list) == 0 {
		err = errors.New("the file lists no nodes")
	}
	if err == nil && list[0].RESP == "" {
		err = errors.New("the file is from an earlier version of the demo: use another directory")
	}
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", c.file(), err)
	}
	return list, nil
}

func (c *localCluster) save(list []address) error {
	b, err := json.Marshal(list)
	if err != nil {
		return err
	}
	return os.WriteFile(c.file(), append(b, '\n'), 0o666)
}

// launch starts a node, connects to it and applies its network faults. Calls for different nodes
// may run concurrently.
func (c *localCluster) launch(ctx context.Context, m *member) (err error) {
	n := m.info
	args := []string{"start", "--name", n.Name, "--dir", filepath.Join(c.opts.Dir, n.Name), "--listen", n.GRPC, "--http", n.HTTP, "--resp", n.RESP,
		"--memory", "256MiB", "--allow-faults", "--with-parent", "--bootstrap-expect", fmt.Sprint(min(len(c.nodes), founders)), "--bootstrap-wait", "0s"}
	var join []string
	for _, other := range c.nodes {
		if other != m {
			join = append(join, other.info.GRPC)
		}
	}
	if len(join) > 0 {
		args = append(args, "--join", strings.Join(join, ","))
	}
	if err := m.server.Start(ctx, proc.Command{Path: c.opts.Executable, Args: args}); err != nil {
		return err
	}
	if m.conn != nil {
		_ = m.conn.Close() // replace the old connection, which may be in a long reconnect backoff
	}
	conn, err := api.Dial(n.GRPC, insecure.NewCredentials())
	c.update(func() { m.conn = conn })
	if err != nil {
		m.server.Kill()
		return fmt.Errorf("connect to %s: %w", n.Name, err)
	}
	return c.setFaults(ctx, m)
}

// update runs f, which changes the members.
func (c *localCluster) update(f func()) {
	c.mu.Lock()
	defer c.mu.Unlock()
	f()
}

// List implements cluster.
func (c *localCluster) List() (list []nodeInfo) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, m := range c.nodes {
		n := m.info
		n.State = m.server.State()
		list = append(list, n)
	}
	return list
}

// Conn implements cluster.
func (c *localCluster) Conn(node int) (grpc.ClientConnInterface, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	m := c.nodes[node-1]
	if m.conn == nil {
		return nil, fmt.Errorf("%s has not started", m.info.Name)
	}
	return m.conn, nil
}

// inState returns a node's server, or an error if the node is in none of the allowed states.
func (c *localCluster) inState(node int, allowed ...proc.State) (*proc.Server, error) {
	server := c.nodes[node-1].server
	if state := server.State(); !slices.Contains(allowed, state) {
		return nil, fmt.Errorf("%s is %s", server.Name, state)
	}
	return server, nil
}

// Kill implements cluster.
func (c *localCluster) Kill(node int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	server, err := c.inState(node, proc.Running, proc.Paused)
	if err == nil {
		server.Kill()
	}
	return err
}

// Pause implements cluster.
func (c *localCluster) Pause(node int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	server, err := c.inState(node, proc.Running)
	if err != nil {
		return err
	}
	return server.Pause()
}

// Resume implements cluster.
func (c *localCluster) Resume(ctx context.Context, node int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	server, err := c.inState(node, proc.Paused)
	if err != nil {
		return err
	}
	return errors.Join(server.Resume(), c.setFaults(ctx, c.nodes[node-1]))
}

// Stop implements cluster.
func (c *localCluster) Stop(ctx context.Context, node int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	server, err := c.inState(node, proc.Running)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(ctx, stopTimeout)
	defer cancel()
	return server.Stop(ctx)
}

// Start implements cluster.
func (c *localCluster) Start(ctx context.Context, node int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	return c.launch(ctx, c.nodes[node-1])
}

// StartAll implements cluster.
func (c *localCluster) StartAll(ctx context.Context) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	down := slices.DeleteFunc(slices.Clone(c.nodes), func(m *member) bool { return m.server.State().Alive() })
	return proc.Parallel(down, func(m *member) error { return c.launch(ctx, m) })
}

// Partition implements cluster.
func (c *localCluster) Partition(ctx context.Context, sides [][]int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	for i, m := range c.nodes {
		side := max(0, slices.IndexFunc(sides, func(side []int) bool { return slices.Contains(side, i+1) }))
		c.update(func() { m.info.Side, m.info.DropTo = side, nil })
	}
	return c.setFaults(ctx, c.nodes...)
}

// Cut implements cluster.
func (c *localCluster) Cut(ctx context.Context, from, to []int) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	for _, node := range from {
		n := &c.nodes[node-1].info
		names := slices.Clone(n.DropTo) // a caller of List may still hold the old slice
		for _, other := range to {
			names = append(names, c.nodes[other-1].info.Name)
		}
		slices.Sort(names)
		c.update(func() { n.DropTo = slices.Compact(names) })
	}
	return c.setFaults(ctx, c.nodes...)
}

// Slow implements cluster.
func (c *localCluster) Slow(ctx context.Context, node int, delay time.Duration) error {
	c.changing.Lock()
	defer c.changing.Unlock()
	c.update(func() { c.nodes[node-1].info.Delay = delay })
	return c.setFaults(ctx, c.nodes[node-1])
}

// setFaults sends the given nodes their network faults. It skips nodes that are not running, which
// receive their faults from Start or Resume.
func (c *localCluster) setFaults(ctx context.Context, nodes ...*member) error {
	ctx, cancel := context.WithTimeout(ctx, faultsTimeout)
	defer cancel()
	return proc.Parallel(nodes, func(m *member) error {
		if m.server.State() != proc.Running {
			return nil
		}
		if _, err := api.NewFaultsClient(m.conn).Set(ctx, faultsFor(c.List(), m.info), grpc.WaitForReady(true)); err != nil {
			return fmt.Errorf("set network faults on %s: %w", m.info.Name, err)
		}
		return nil
	})
}

// faultsFor returns the network faults that the node self must simulate.
func faultsFor(list []nodeInfo, self nodeInfo) *api.FaultsRequest {
	r := &api.FaultsRequest{DelayMs: uint32(self.Delay.Milliseconds())}
	for _, n := range list {
		if n.Side != self.Side || slices.Contains(self.DropTo, n.Name) {
			r.DropTo = append(r.DropTo, n.Name)
		}
		if n.Side != self.Side || slices.Contains(n.DropTo, self.Name) {
			r.DropFrom = append(r.DropFrom, n.Name)
		}
	}
	return r
}

// Close shuts all nodes down gracefully. If the directory is temporary, it kills them instead and
// removes the directory.
func (c *localCluster) Close() (err error) {
	c.changing.Lock()
	defer c.changing.Unlock()
	if !c.temporary {
		ctx, cancel := context.WithTimeout(context.Background(), stopTimeout)
		defer cancel()
		err = c.supervisor.StopAll(ctx)
	}
	c.supervisor.Close()
	for _, m := range c.nodes {
		if m.conn != nil {
			err = errors.Join(err, m.conn.Close())
		}
	}
	if c.temporary && c.opts.Dir != "" {
		err = errors.Join(err, os.RemoveAll(c.opts.Dir))
	}
	return err
}
