package runbook

import (
	"bytes"
	"context"
	"errors"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const (
	foundMessage  = "quarantining corrupt files"
	healedMessage = "healed: the node serves all of its ranges again"
)

// largest returns the largest file in the node's directory that matches pattern, and its size.
func (n *node) largest(pattern string) (path string, size int64) {
	names, err := filepath.Glob(filepath.Join(n.dir, pattern))
	require.NoError(n.c.t, err)
	for _, name := range names {
		if info, err := os.Stat(name); err == nil && info.Size() > size {
			path, size = name, info.Size()
		}
	}
	require.NotEmpty(n.c.t, path, "%s has no file %s", n.name, pattern)
	return path, size
}

// damage overwrites eight bytes of a file.
func (n *node) damage(path string, offset int64) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	require.NoError(n.c.t, err)
	_, err = f.WriteAt([]byte("XXXXXXXX"), offset)
	require.NoError(n.c.t, errors.Join(err, f.Close()))
}

// compact moves all data of a stopped node into one table per column family.
func (n *node) compact() {
	succeed(n.c.t, filepath.Join(n.bin, "kvctl"), "db", "compact", "--db", filepath.Join(n.dir, "data"))
}

// damageTable damages the node's largest table at the given percentage of its size.
func (n *node) damageTable(percent int64) {
	path, size := n.largest("data/*.sst")
	n.damage(path, size*percent/100)
}

// damageWAL damages the first record that contains key. Most bytes of a synced WAL are padding,
// whose loss needs no healing.
func (n *node) damageWAL(key []byte) {
	path, _ := n.largest("data/*.log")
	contents, err := os.ReadFile(path)
	require.NoError(n.c.t, err)
	at := bytes.Index(contents, key)
	require.Positive(n.c.t, at, "the WAL of %s lacks the key %s", n.name, key)
	n.damage(path, int64(at))
}

// corruptTable restarts the node with a damaged table, and waits until it has healed.
func (n *node) corruptTable() {
	n.stop()
	n.compact()
	n.damageTable(50)
	n.flags = append(slices.Clip(n.flags), "--scrub-interval", "10s") // no read may reach the damage
	n.start()
	n.waitHealed()
}

func (n *node) waitHealed() {
	n.c.eventually(n.name+" has healed", func() error { return errors.Join(contains(n.log(), foundMessage), contains(n.log(), healedMessage)) })
	n.largest("data/quarantine/*/*")
}

// waitNotReady waits until /readyz fails and mentions the reason.
func (n *node) waitNotReady(reason string) {
	n.c.eventually(n.name+" is not ready", func() error {
		if status, body := n.get("/readyz"); status == http.StatusServiceUnavailable {
			return contains(body, reason)
		}
		return errors.New("/readyz does not fail")
	})
}

// unreadable requires that no key has a wrong value at the given level, and counts the failures.
func (d dataset) unreadable(c *cluster, level client.Consistency) int {
	kv := c.client("")
	var failed atomic.Int64
	c.forEach(d.keys, func(ctx context.Context, i int) error {
		item, err := kv.Get(ctx, d.key(i), client.GetOptions{Level: client.Level{Consistency: level}})
		if err != nil {
			failed.Add(1)
		} else if len(item.Siblings) != 1 || !slices.Equal(item.Siblings[0].Value.Data, d.value(i)) {
			return errors.New("wrong answer for " + string(d.key(i)))
		}
		return nil
	})
	return int(failed.Load())
}

// TestCorruptFile damages another kind of file on each node, under load.
func TestCorruptFile(t *testing.T) {
	c := startCluster(t, options{procedure: "Corrupt file", nodes: 3})
	data, load := c.writeDataset(1000), c.startLoad()
	c.requireDocumented(foundMessage)
	c.requireDocumented(healedMessage)

	n1 := c.node("n1")
	n1.kill()
	n1.damageWAL(data.key(100))
	n1.start()
	n1.waitHealed()
	c.waitHealthy()

	c.node("n2").corruptTable()
	c.waitHealthy()

	n3 := c.node("n3")
	n3.stop()
	n3.compact()
	n3.start()
	n3.damageTable(30) // while the node runs
	c.step("kvctl repair --all")
	n3.waitHealed()

	load.verify()
	data.verify(c)
	require.Zero(t, data.unreadable(c, client.All))
}

// TestCorruptEverywhere damages all replicas at different places, and crashes one while it heals.
// It then damages two replicas at the same place.
func TestCorruptEverywhere(t *testing.T) {
	c := startCluster(t, options{procedure: "Corrupt file", nodes: 3, flags: []string{"--scrub-interval", "1s"}})
	data := c.writeDataset(1000)
	restartDamaged := func(percents ...int64) {
		for _, n := range c.nodes {
			n.stop()
			n.compact()
		}
		for i, percent := range percents {
			c.nodes[i].damageTable(percent)
		}
		c.start(c.nodes...)
	}
	restartDamaged(20, 50, 80)
	n1 := c.node("n1")
	n1.waitLog(foundMessage)
	n1.kill()
	n1.start()
	c.step("kvctl repair --all")
	c.waitHealthy()
	require.Zero(t, data.unreadable(c, client.All))

	for _, n := range c.nodes[:2] {
		n.stop()
		n.compact()
		path, _ := n.largest("data/*.sst")
		for offset := int64(200_000); offset < 240_000; offset += 1000 {
			n.damage(path, offset)
		}
	}
	c.start(c.nodes[:2]...)
	for _, n := range c.nodes[:2] { // a node answers digest reads until it has quarantined its table
		n.waitLog("too few healthy replicas")
	}
	n1.waitCritical("corruption")
	failed := data.unreadable(c, client.Quorum)
	require.True(t, 0 < failed && failed < data.keys/4, "%d keys are unreadable", failed)
	c.step("kvctl repair --accept-loss")
	c.waitHealthy()
	require.Contains(t, c.kvctl("doctor", "--wait", "4m"), "corruption_healed on n1")
	require.Zero(t, data.unreadable(c, client.All))
	data.verify(c)
}

// readVersions returns the keys and the locks of d that exist. The values are the fencing versions
// of the locks, and 0 for the other keys.
func (d dataset) readVersions(c *cluster) map[string]uint64 {
	kv, versions := c.client(""), map[string]uint64{}
	read := func(key []byte, level client.Consistency) {
		item, err := kv.Get(c.t.Context(), key, client.GetOptions{Level: client.Level{Consistency: level}})
		require.NoError(c.t, err)
		if item.Found() {
			versions[string(key)] = item.Version
		}
	}
	for i := range d.keys {
		read(d.key(i), client.Quorum)
	}
	for i := range d.locks {
		read(d.lock(i), client.Linearizable)
	}
	return versions
}

// rewriteLostBlock requires that the lost keys and locks were neighbors in the store, and writes
// them again. A lost lock must get a higher fencing version than it had.
func (d dataset) rewriteLostBlock(c *cluster, before map[string]uint64) {
	kv, after := c.client(""), d.readVersions(c)
	keys := slices.SortedFunc(maps.Keys(before), func(a, b string) int { return core.CompareKeys([]byte(a), []byte(b)) })
	var lost []int
	for i, key := range keys {
		if _, ok := after[key]; ok {
			continue
		}
		lost = append(lost, i)
		if before[key] == 0 {
			_, err := kv.Put(c.t.Context(), []byte(key), valueOf([]byte(key)), client.PutOptions{})
			require.NoError(c.t, err)
			continue
		}
		swap, err := kv.PutIfAbsent(c.t.Context(), []byte(key), []byte("holder"), client.SwapOptions{})
		require.NoError(c.t, err)
		require.Greater(c.t, swap.Version, before[key], key)
	}
	require.NotEmpty(c.t, lost)
	require.Equal(c.t, len(lost), lost[len(lost)-1]-lost[0]+1, "positions of the lost keys: %v", lost)
}

// TestCorruptOnlyReplica damages a cluster of one node.
func TestCorruptOnlyReplica(t *testing.T) {
	c := startCluster(t, options{procedure: "Corrupt file", nodes: 1, flags: []string{"--scrub-interval", "1s"}})
	data, n := c.writeDataset(300), c.node("n1")
	before := data.readVersions(c)
	n.stop()
	n.compact()
	n.damageTable(50)
	n.start()
	n.waitLog("too few healthy replicas")
	n.waitNotReady("--accept-loss")
	failed := data.unreadable(c, client.One)
	require.True(t, 0 < failed && failed < data.keys/4, "%d keys are unreadable", failed)
	n.kill()
	n.start()
	require.Equal(t, failed, data.unreadable(c, client.One), "after a crash")

	c.step("kvctl repair --accept-loss")
	c.step("kvctl repair --all")
	data.rewriteLostBlock(c, before)
	data.verify(c)
	n.largest("data/quarantine/*/*.sst")

	// A damaged WAL affects all keys, but takes only writes since the last flush.
	n.stop()
	n.start()
	kv := c.client("")
	c.forEach(data.keys, func(ctx context.Context, i int) error {
		_, err := kv.Put(ctx, append(data.key(i), "-later"...), data.value(i), client.PutOptions{})
		return err
	})
	n.stop()
	n.damageWAL([]byte("-later"))
	n.start()
	n.waitLog("too few healthy replicas")
	require.Equal(t, data.keys, data.unreadable(c, client.One))
	c.step("kvctl repair --accept-loss")
	c.step("kvctl cluster recover")
	c.waitHealthy()
	require.Zero(t, data.unreadable(c, client.One))
}

// TestCorruptVersions damages the index of versions, which heals without another replica.
func TestCorruptVersions(t *testing.T) {
	c := startCluster(t, options{procedure: "Corrupt file", nodes: 1, flags: []string{"--scrub-interval", "1s"}})
	data := c.writeDataset(1000)
	n := c.node("n1")
	c.eventually("the index of versions is complete", func() error {
		_, metrics := n.get("/metrics")
		return contains(metrics, "\ncambium_replica_unindexed_ratio 0\n")
	})
	n.stop()
	n.compact()
	values, _ := n.largest("data/*.sst")
	tables, err := filepath.Glob(filepath.Join(n.dir, "data", "*.sst"))
	require.NoError(t, err)
	require.Len(t, tables, 2)
	n.damage(tables[1-slices.Index(tables, values)], 15_000)
	n.start()
	n.waitHealed()
	data.verify(c)
}

// TestCorruptMetadata damages the cached topology and each file of an etcd member.
func TestCorruptMetadata(t *testing.T) {
	c := startCluster(t, options{procedure: "Corrupt file", nodes: 3})
	data := c.writeDataset(100)
	for i, damage := range []func(n *node){
		func(n *node) {
			path, _ := n.largest("meta/etcd/member/wal/*.wal")
			n.damage(path, 1000)
		},
		func(n *node) {
			path, size := n.largest("meta/etcd/member/snap/db")
			for offset := int64(2 * os.Getpagesize()); offset < size; offset += int64(os.Getpagesize()) {
				n.damage(path, offset)
			}
		},
		func(n *node) { n.damage(filepath.Join(n.dir, "meta", "member.json"), 0) },
	} {
		n := c.nodes[i]
		n.stop()
		damage(n)
		n.damage(filepath.Join(n.dir, "topology"), 50)
		n.start()
		n.waitLog("the cached topology is corrupt")
		n.waitLog("this node's etcd member is corrupt or has failed")
		c.eventually("the member is replaced", func() error { return contains(n.log(), "step=promote") })
		n.largest("meta/etcd.damaged-*/member/snap/db")
		c.waitHealthy()
	}
	data.verify(c)
}
