package runbook

import (
	"context"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

const (
	fullMessage    = "no space left on device"
	resumedMessage = "the disk has space again"
)

// startOnSmallDisks starts a cluster whose nodes each have a file system of 96 MiB.
func startOnSmallDisks(t *testing.T, nodes int) *cluster {
	c := newCluster(t, options{procedure: "Full disk", nodes: nodes})
	for _, n := range c.nodes {
		require.NoError(t, os.MkdirAll(n.dir, 0o700))
		succeed(t, "mount", "-t", "tmpfs", "-o", "size=96m", "disk", n.dir)
		t.Cleanup(func() { require.NoError(t, exec.Command("umount", "--lazy", n.dir).Run()) })
	}
	c.start(c.nodes...)
	c.waitHealthy()
	return c
}

// TestFullDisk lets another program fill the disks of all nodes.
func TestFullDisk(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := startOnSmallDisks(t, 3)
	data := c.writeDataset(1000)
	for i := range 20 {
		c.kvctl("put", fmt.Sprint("old", i), "value", "--consistency", []string{"all", "linearizable"}[i%2])
	}
	filler := func(n *node) string { return filepath.Join(n.dir, "filler") }
	for _, n := range c.nodes {
		var disk syscall.Statfs_t
		require.NoError(t, syscall.Statfs(n.dir, &disk))
		succeed(t, "fallocate", "--length", fmt.Sprint(int64(disk.Bavail)*int64(disk.Bsize)-256<<10), filler(n))
		n.waitLog(fullMessage)
		n.waitNotReady("disk_full")
	}
	require.ErrorContains(t, c.tryKvctl("put", "new", "value").err(), fullMessage)
	for _, n := range c.nodes {
		n.waitCritical("disk_full")
	}
	for i := range 20 {
		c.kvctl("del", fmt.Sprint("old", i), "--consistency", []string{"all", "linearizable"}[i%2])
	}
	c.kvctl("namespace", "create", "while-full") // etcd works
	n1 := c.node("n1")
	n1.kill()
	n1.start()
	require.Zero(t, data.unreadable(c, client.Quorum))

	for _, n := range c.nodes {
		require.NoError(t, os.Remove(filler(n)))
		n.waitLog(resumedMessage)
	}
	c.kvctl("put", "new", "value", "--consistency", "all")
	c.step("kvctl repair")
	c.kvctl("doctor", "--wait", "4m")
	c.waitHealthy()
	data.verify(c)
}

// TestFullOfData fills a node with values, and makes room by deleting them.
func TestFullOfData(t *testing.T) {
	if !isolate(t) {
		return
	}
	c := startOnSmallDisks(t, 1)
	data, kv := c.writeDataset(100), c.client("")
	key := func(i int) []byte { return fmt.Appendf(nil, "bulk%d", i) }
	random := rand.NewChaCha8([32]byte{1})
	keys := 0
	for ; ; keys++ {
		value := make([]byte, 100_000)
		_, _ = random.Read(value) // never fails
		if _, err := kv.Put(t.Context(), key(keys), value, client.PutOptions{}); err != nil {
			require.ErrorContains(t, err, fullMessage)
			break
		}
	}
	c.forEach(keys, func(ctx context.Context, i int) error {
		_, err := kv.Delete(ctx, key(i), client.DeleteOptions{})
		return err
	})
	c.eventually("puts succeed again", func() error {
		_, err := kv.Put(t.Context(), key(0), make([]byte, 1<<20), client.PutOptions{})
		return err
	})
	data.verify(c)
}
