package runbook

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
)

// laterVersion returns the directory of binaries that advertise a version that many steps ahead.
func laterVersion(t *testing.T, steps int) string {
	return binaries(t, fmt.Sprintf("-ldflags=-X=github.com/cambiumdb/cambium/distrib/internal/base/version.ahead=%d", steps))
}

// nextVersion returns the directory of binaries that stand in for the next release.
func nextVersion(t *testing.T) string { return laterVersion(t, 1) }

// TestUpgrade upgrades a cluster under load, rolls it back, upgrades it again and finalizes. Along
// the way it starts releases that are outside the window.
func TestUpgrade(t *testing.T) {
	c := newCluster(t, options{procedure: "Upgrade"})
	current, next, tooNew := c.bin, nextVersion(t), laterVersion(t, 2)
	v := version.Supported().Max
	old, upgraded := version.Supported().String(), version.Window{Min: v, Max: v + 1}.String()
	c.start(c.nodes...)
	c.waitHealthy()
	data, load := c.writeDataset(300), c.startLoad()
	n1, n2, n3 := c.node("n1"), c.node("n2"), c.node("n3")

	restart := func(bin string, nodes ...*node) {
		for _, n := range nodes {
			n.stop()
			n.bin = bin
			n.start()
			c.step("kvctl doctor --wait 10m")
			load.waitProgress()
		}
	}
	requireVersions := func(cluster uint32, nodes ...string) {
		t.Helper()
		var s struct {
			Version uint32 `json:"cluster_version"`
			Members []struct{ Name, Versions string }
		}
		require.NoError(t, json.Unmarshal([]byte(n2.kvctl("cluster", "status", "-o", "json")), &s))
		require.Equal(t, cluster, s.Version)
		got := map[string]string{}
		for _, m := range s.Members {
			got[m.Name] = m.Versions
		}
		require.Equal(t, map[string]string{"n1": nodes[0], "n2": nodes[1], "n3": nodes[2]}, got)
	}
	// refuse starts the stopped n3 with bin, first on its directory and then on an empty one.
	refuse := func(bin, advice string) {
		t.Helper()
		own, before := n3.dir, listing(t, n3.dir)
		n3.bin = bin
		require.Error(t, n3.tryStart())
		require.Contains(t, n3.log(), "incompatible version: directory "+own)
		require.Contains(t, n3.log(), advice)
		require.Equal(t, before, listing(t, own))

		n3.waitState("down")
		n3.dir = t.TempDir()
		require.Error(t, n3.tryStart())
		require.Contains(t, n3.log(), "incompatible version: the cluster")
		require.Contains(t, n3.log(), advice)
		require.Contains(t, c.tryKvctl("doctor").stdout, "incompatible_version on n3")
		n3.dir = own
	}

	c.step("kvctl doctor --wait 10m")
	restart(next, n1, n2)
	requireVersions(v, upgraded, upgraded, old)
	require.Contains(t, c.step("kvctl doctor --wait 10m"), "mixed_versions")
	require.ErrorContains(t, c.tryStep("kvctl cluster finalize-upgrade").err(), "upgrade them first: n3")
	n3.stop()
	require.ErrorContains(t, c.tryStep("kvctl cluster finalize-upgrade").err(), "node n3 did not report its release")
	refuse(tooNew, "first upgrade all nodes")
	n3.bin = next
	n3.start()
	require.Contains(t, c.step("kvctl doctor --wait 10m"), "upgrade_unfinalized")
	c.kvctl("namespace", "create", "written-by-the-next-release")

	restart(current, n1, n2, n3)
	requireVersions(v, old, old, old)
	require.Contains(t, c.kvctl("namespace", "list"), "written-by-the-next-release")

	restart(next, n3, n2, n1)
	c.step("kvctl cluster finalize-upgrade")
	c.eventually("all nodes have the new version", func() error {
		for _, n := range c.nodes {
			if got := n.metric("cambium_cluster_version"); got != float64(v+1) {
				return fmt.Errorf("%s has version %v", n.name, got)
			}
		}
		return nil
	})
	requireVersions(v+1, upgraded, upgraded, upgraded)
	n3.stop()
	refuse(current, "cannot be rolled back")
	n3.bin = tooNew // which is now only one release ahead
	n3.start()
	c.step("kvctl doctor --wait 10m")

	load.verify()
	data.verify(c)
}

// listing describes every file under dir, with its size and modification time.
func listing(t *testing.T, dir string) (files []string) {
	t.Helper()
	require.NoError(t, filepath.Walk(dir, func(path string, info fs.FileInfo, err error) error {
		if err == nil {
			files = append(files, fmt.Sprint(path, info.Size(), info.ModTime()))
		}
		return err
	}))
	return files
}
