package power

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/replica"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/chaos"
	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/tool/freeport"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// cluster is a system with a kvnode on each host.
type cluster struct {
	chaos.External
	t        *testing.T // outlasts the rounds
	servers  map[string]*proc.Server
	client   *client.Client
	workload *chaos.Workload // adds contended keys, swaps and locks, with one history for all rounds
}

func newCluster(t *testing.T, r *rig) *cluster {
	c := &cluster{t: t, servers: map[string]*proc.Server{}}
	addrs, err := freeport.Find("127.0.0.1", len(r.hosts))
	require.NoError(t, err)
	for i, h := range r.hosts {
		c.Nodes = append(c.Nodes, chaos.ExternalNode{Name: h.name, Addr: addrs[i], Dir: h.nodeDir()})
		c.servers[h.name] = r.supervisor.Add(h.name, h.log)
	}
	return c
}

func (c *cluster) start(ctx context.Context, t *testing.T) error {
	t.Cleanup(func() {
		for _, n := range c.Nodes {
			c.servers[n.Name].Kill()
			aside, _ := filepath.Glob(filepath.Join(n.Dir, "*.aside-*")) // the pattern is valid
			assert.Empty(t, aside, "a node has discarded its state")
		}
	})
	return proc.Parallel(c.Nodes, func(n chaos.ExternalNode) error {
		return c.servers[n.Name].Start(ctx, proc.Command{Path: *kvnode, Timeout: roundTimeout, Args: []string{
			"start", "--name", n.Name, "--dir", n.Dir, "--listen", n.Addr, "--memory", "64MiB", "--log-level", "debug",
			"--join", strings.Join(c.ClientOptions().Endpoints, ","), "--bootstrap-expect", "3", "--bootstrap-wait", "0s",
		}})
	})
}

func (c *cluster) connect(ctx context.Context, t *testing.T) {
	var err error
	c.client, err = client.Open(ctx, c.ClientOptions())
	require.NoError(t, err)
	t.Cleanup(c.client.Close)
	if c.workload == nil {
		require.NoError(t, c.WaitHealthy(ctx))
		options := chaos.Options{Dir: c.t.ArtifactDir(), Seed: *seed, Clients: 2, Linear: 3, Transfers: true, ThinkTime: 20 * time.Millisecond}
		c.workload, err = chaos.StartWorkload(c.t.Context(), options, c.External)
		require.NoError(t, err)
		c.t.Cleanup(c.workload.Close)
		require.NoError(t, c.workload.WaitForProgress(ctx, 0, 1)) // later rounds would wait for a lease to expire
	}
	require.NoError(t, c.workload.WaitForProgress(ctx, 5, 0))
}

func (c *cluster) halt() {
	for _, server := range c.servers {
		assert.NoError(c.t, server.Err())
		if server.State().Alive() {
			_ = unix.Kill(server.PID(), unix.SIGKILL)
		}
	}
}

func (*cluster) maxBatch() int { return 1 }

// levelOf makes half of the keys linearizable.
func levelOf(key string) client.Level {
	if key[len(key)-1]%2 == 0 {
		return client.Level{Consistency: client.Linearizable}
	}
	return client.Level{}
}

func (c *cluster) write(ctx context.Context, changes []change) (err error) {
	key := changes[0].key
	if value := changes[0].value; value == nil {
		_, err = c.client.Delete(ctx, []byte(key), client.DeleteOptions{Level: levelOf(key)})
	} else {
		_, err = c.client.Put(ctx, []byte(key), value, client.PutOptions{Level: levelOf(key)})
	}
	return err
}

func (c *cluster) read(key string) ([]byte, error) {
	item, err := c.client.Get(c.t.Context(), []byte(key), client.GetOptions{Level: levelOf(key)})
	if err != nil || !item.Found() {
		return nil, err
	}
	return item.Value()
}

func (*cluster) storeReader(db *engine.DB) reader {
	stored := replica.New(replica.Options{Store: readOnlyStore{db: db}, Prefix: core.DataPrefix()})
	return func(key string) ([]byte, error) {
		register, err := stored.Register([]byte(key))
		record := register.Value.Record
		if err == nil && !register.HasValue() {
			record, err = stored.Read([]byte(key))
		}
		if err != nil || len(record) == 0 {
			return nil, err
		}
		if len(record) > 1 {
			return nil, fmt.Errorf("found %d siblings", len(record))
		}
		return record[0].Value.Data, nil
	}
}

// readOnlyStore is a core.Store that supports only Get.
type readOnlyStore struct {
	core.Store
	db *engine.DB
}

func (s readOnlyStore) Get(key []byte) ([]byte, error) {
	value, err := s.db.Get(key)
	if errors.Is(err, engine.ErrNotFound) {
		return nil, core.ErrNotFound
	}
	return value, err
}
