package runbook

import (
	"encoding/json"
	"errors"
	"math"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
)

// TestRestore backs up four nodes under load while one is down, loses them all, and restores the
// backup into three new nodes. The first attempt is killed together with one of those.
func TestRestore(t *testing.T) {
	old, location := startCluster(t, options{procedure: "Restore", nodes: 4}), t.TempDir()
	data, load := old.writeDataset(10_000), old.startLoad()
	old.kvctl("backup", "create", location)
	old.node("n2").kill()
	old.node("n2").waitState("down")
	load.waitProgress()
	var backup struct{ ID string }
	require.NoError(t, json.Unmarshal([]byte(old.kvctl("backup", "create", location, "-o", "json")), &backup))
	load.Close()
	before, err := old.client("").PutIfAbsent(t.Context(), []byte("fence"), nil, client.SwapOptions{})
	require.NoError(t, err)
	for _, n := range old.nodes {
		n.loseDisk()
	}

	c := startCluster(t, options{procedure: "Restore"})
	require.Contains(t, c.step("kvctl backup list LOCATION", "LOCATION", location), backup.ID)
	c.step("kvctl backup verify LOCATION --id ID", "LOCATION", location, "ID", backup.ID)
	const unfinished = "is not finished"
	c.requireDocumented(unfinished)
	first := exec.Command(filepath.Join(c.bin, "kvctl"), "backup", "restore", location, "--endpoint", endpoints(c.nodes))
	require.NoError(t, c.supervisor.Spawn(first))
	c.waitRestoring(unfinished)
	require.NoError(t, first.Process.Kill())
	require.Error(t, first.Wait(), "the restore ended before it was killed")
	c.node("n1").kill()
	c.node("n1").start()
	require.ErrorContains(t, c.tryKvctl("get", "data1").err(), unfinished)
	require.Contains(t, c.tryKvctl("doctor").stdout, "restore_unfinished")

	c.step("kvctl backup restore LOCATION --id ID", "LOCATION", location, "ID", backup.ID)
	data.verify(c)
	after, err := c.client("").PutIfAbsent(t.Context(), []byte("fence"), nil, client.SwapOptions{})
	require.NoError(t, err)
	require.True(t, after.Swapped)
	require.Greater(t, after.Version, before.Version)
	require.True(t, math.IsInf(c.node("n2").metric("cambium_backup_age_seconds"), 1))
	c.step("kvctl backup create LOCATION", "LOCATION", location)
	c.eventually("the backup has an age", func() error {
		if math.IsInf(c.node("n2").metric("cambium_backup_age_seconds"), 1) {
			return errors.New("it is infinite")
		}
		return nil
	})
}

// waitRestoring polls until a node rejects a get with the given message.
func (c *cluster) waitRestoring(message string) {
	conn, err := c.client("").ConnTo("n2")
	require.NoError(c.t, err)
	require.Eventually(c.t, func() bool {
		_, err := api.NewKVClient(conn).Get(c.t.Context(), &api.GetRequest{Key: []byte("k")})
		return err != nil && strings.Contains(err.Error(), message)
	}, waitTimeout, 5*time.Millisecond)
}
