package main

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/rogpeppe/go-internal/testscript"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/certs"
	"github.com/cambiumdb/cambium/distrib/node"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
)

// clusterTimeout limits each wait for a cluster. It is generous because the machine may be busy.
const clusterTimeout = 2 * time.Minute

// realCluster is a cluster of real nodes that run inside the test process.
type realCluster struct {
	configs []node.Config
	nodes   []*node.Node // indexed like configs; nil while a node is stopped
	creds   credentials.TransportCredentials
}

// scriptState holds the values that the commands of one script share.
type scriptState struct{ cluster *realCluster }

type scriptStateKey struct{}

func stateOf(ts *testscript.TestScript) *scriptState {
	return ts.Value(scriptStateKey{}).(*scriptState)
}

// cmdCluster implements the script command "cluster N [CERTS]". It starts the nodes n1 to nN and
// sets $E to their addresses. If CERTS is given, the nodes use TLS with the files in that
// directory.
func cmdCluster(ts *testscript.TestScript, _ bool, args []string) {
	n, err := strconv.Atoi(args[0])
	ts.Check(err)
	addrs, err := freeport.Find("127.0.0.1", n)
	ts.Check(err)
	c := &realCluster{nodes: make([]*node.Node, n), creds: insecure.NewCredentials()}
	dir := ts.MkAbs("cluster-" + strings.ReplaceAll(addrs[0], ":", "-"))
	for i, addr := range addrs {
		name := fmt.Sprintf("n%d", i+1)
		cfg := node.Config{Name: name, Dir: filepath.Join(dir, name), Listen: addr, Join: addrs[:i], Memory: 64 << 20}
		if i == 0 {
			cfg.BootstrapExpect, cfg.BootstrapWait = 1, -1
		}
		if len(args) > 1 {
			file := func(name string) string { return ts.MkAbs(filepath.Join(args[1], name)) }
			cfg.TLS = certs.Files{CA: file("ca.crt"), Cert: file("node-" + name + ".crt"), Key: file("node-" + name + ".key")}
			security, err := certs.Load(cfg.TLS)
			ts.Check(err)
			c.creds = security.Client()
		}
		c.configs = append(c.configs, cfg)
	}
	ts.Defer(func() { ts.Check(c.forEach(c.stop)) })

	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	for i := range c.nodes {
		ts.Check(c.start(ctx, i))
	}
	c.configs[0].Join = addrs // from the next start of n1
	ts.Check(c.awaitStableStatus(ctx))
	stateOf(ts).cluster = c
	ts.Setenv("E", strings.Join(addrs, ","))
}

// cmdDown implements the script command "down [NODE..]". It stops the named nodes and restarts all
// others. It returns once every running node has noticed, so that the result of the next command
// does not depend on the timing of the failure detector.
func cmdDown(ts *testscript.TestScript, _ bool, args []string) {
	c := stateOf(ts).cluster
	if c == nil {
		ts.Fatalf("down: the script has not started a cluster")
	}
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	ts.Check(c.forEach(func(i int) error {
		if slices.Contains(args, c.configs[i].Name) {
			return c.stop(i)
		}
		return c.start(ctx, i)
	}))
	ts.Check(c.awaitStableStatus(ctx))
}

// forEach calls f concurrently with the index of every node.
func (c *realCluster) forEach(f func(i int) error) error {
	errs := make([]error, len(c.nodes))
	var wg sync.WaitGroup
	for i := range c.nodes {
		wg.Go(func() { errs[i] = f(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}

// start starts node i unless it is running.
func (c *realCluster) start(ctx context.Context, i int) (err error) {
	if c.nodes[i] == nil {
		c.nodes[i], err = node.Start(ctx, c.configs[i])
	}
	return err
}

// stop stops node i if it is running.
func (c *realCluster) stop(i int) error {
	n := c.nodes[i]
	if n == nil {
		return nil
	}
	c.nodes[i] = nil
	ctx, cancel := context.WithTimeout(context.Background(), clusterTimeout)
	defer cancel()
	return n.Close(ctx)
}

// awaitStableStatus polls the running nodes until checkStatus succeeds for all of them.
func (c *realCluster) awaitStableStatus(ctx context.Context) error {
	for {
		err := c.forEach(func(i int) error { return c.checkStatus(ctx, i) })
		if err == nil || ctx.Err() != nil {
			return err
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// checkStatus returns an error unless node i has the full ring, is not rebuilding, and sees exactly
// the running nodes as up. It returns nil for a stopped node.
func (c *realCluster) checkStatus(ctx context.Context, i int) error {
	if c.nodes[i] == nil {
		return nil
	}
	self := c.configs[i]
	conn, err := grpc.NewClient(self.Listen, grpc.WithTransportCredentials(c.creds))
	if err != nil {
		return err
	}
	defer conn.Close()
	s, err := api.NewClusterClient(conn).Status(ctx, &api.StatusRequest{})
	if err != nil {
		return err
	}
	if ring := s.GetRing(); len(ring.GetMembers()) != len(c.nodes) || ring.GetStage() != "" {
		return fmt.Errorf("%s does not have the final ring: %v", self.Name, ring)
	}
	for _, m := range s.GetMembers() {
		j := slices.IndexFunc(c.configs, func(cfg node.Config) bool { return cfg.Name == m.GetMember().GetName() })
		// A node that is rebuilding reports itself as up, with a reason.
		healthy := m.GetState() == "up" && m.GetReason() == ""
		if running := c.nodes[j] != nil; (running && !healthy) || (!running && m.GetState() != "down") {
			return fmt.Errorf("%s reports an unexpected member state: %v", self.Name, m)
		}
	}
	return nil
}
