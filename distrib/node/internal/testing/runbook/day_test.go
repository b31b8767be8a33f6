package runbook

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"maps"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/client"
)

// day is a cluster of five nodes in three zones, with TLS and one network namespace per node.
type day struct {
	*cluster
	network *network
	data    dataset
	load    *load

	backups      string   // the backup location
	backupID     string   // the backup that was taken under load
	beforeBackup [][]byte // keys of the journal that were acknowledged before it began
}

// TestDayOfOperations takes one cluster through a day's procedures while the checked load runs. No
// acknowledged write may be lost, and no lock granted twice. The test then restores the day's
// backups into three new nodes and compares the keys.
func TestDayOfOperations(t *testing.T) {
	if !isolate(t) {
		return
	}
	next := nextVersion(t)
	d := &day{cluster: newCluster(t, options{zones: []string{"a", "b", "c", "a", "b"}, tls: true}), network: newNetwork(t)}
	d.backups = filepath.Join(d.dir, "backups")
	d.startTogether()
	d.data = d.writeDataset(5000)
	d.writeSpecialKeys()
	d.load = d.startLoad()

	d.follow("Changing a node's address", d.moveAll)
	d.follow("Replaced disk", func() { d.node("n1").replaceDisk(d.load.waitProgress) })
	d.follow("Corrupt file", func() {
		d.node("n2").corruptTable()
		d.kvctl("doctor", "--wait", "3m")
	})
	d.follow("Restore", d.backUp) // the restore follows at the end
	d.follow("Upgrade", func() { d.upgrade(next) })
	d.follow("Lost zone", d.loseZone)

	d.load.verify()
	d.data.verify(d.cluster)
	d.restoreAndCompare()
}

// follow performs one procedure of the runbook, and checks that the load continues afterwards.
func (d *day) follow(procedure string, steps func()) {
	start := time.Now()
	d.procedure = procedure
	d.load.Window(procedure, func() {
		steps()
		d.load.waitProgress()
	})
	d.t.Logf("%s took %s", procedure, time.Since(start).Round(time.Second))
}

// place gives a stopped node a new IP address, and updates its certificate and the join list.
func (d *day) place(n *node) {
	i := slices.Index(d.join, n.addr)
	n.issueCertificate(d.network.place(n))
	if i >= 0 {
		d.join[i] = n.addr
	}
}

// startTogether starts all nodes at the same time with the same join list.
func (d *day) startTogether() {
	for _, n := range d.nodes {
		d.place(n)
	}
	d.start(d.nodes...)
	d.waitHealthy()
	for _, n := range d.nodes {
		require.Equal(d.t, d.nodes[0].clusterID(), n.clusterID())
		require.Len(d.t, n.status().members(), len(d.nodes))
	}
}

// writeSpecialKeys writes a value with a TTL and two siblings, in a namespace.
func (d *day) writeSpecialKeys() {
	ctx := d.t.Context()
	d.kvctl("namespace", "create", "special")
	d.waitHealthy()
	kv := d.client("special")
	_, err := kv.Put(ctx, []byte("session"), []byte("expires"), client.PutOptions{TTL: 24 * time.Hour})
	require.NoError(d.t, err)
	absent, err := kv.Get(ctx, []byte("cart"), client.GetOptions{})
	require.NoError(d.t, err)
	for _, value := range []string{"apples", "pears"} {
		_, err := kv.Put(ctx, []byte("cart"), []byte(value), client.PutOptions{Context: absent.Context})
		require.NoError(d.t, err)
	}
}

// moveAll restarts one node after another at a new IP address. The load's clients know only the
// original addresses.
func (d *day) moveAll() {
	for _, n := range d.nodes {
		n.stop()
		d.place(n)
		n.start()
		d.kvctl("doctor", "--wait", "3m")
		d.load.waitProgress()
	}
	d.kvctl("namespace", "create", "after-the-move")
}

// backUp takes a backup while the load runs.
func (d *day) backUp() {
	d.beforeBackup = d.load.journal.acknowledged()
	d.backupID = d.createBackup()
}

func (d *day) createBackup() (id string) {
	d.requireDocumented("kvctl backup create LOCATION")
	var backup struct{ ID string }
	require.NoError(d.t, json.Unmarshal([]byte(d.kvctl("backup", "create", d.backups, "-o", "json")), &backup))
	return backup.ID
}

// upgrade restarts one node after another with the binaries in dir, and finalizes the upgrade.
func (d *day) upgrade(dir string) {
	for _, n := range d.nodes {
		n.restart(func() { n.bin = dir })
		d.load.waitProgress()
	}
	d.step("kvctl cluster finalize-upgrade")
	d.bin = dir
}

// loseZone destroys both nodes of zone a at once, and replaces them.
func (d *day) loseZone() {
	lost := []*node{d.node("n1"), d.node("n4")}
	d.waitHealthy()
	for _, n := range lost {
		d.network.unplug(n)
	}
	for _, n := range lost {
		n.loseDisk()
	}
	for _, n := range lost {
		n.waitState("down")
	}
	d.load.waitProgress()
	d.data.verify(d.cluster)

	n6, n7 := d.add("n6", "--zone", "d"), d.add("n7", "--zone", "d")
	d.place(n6)
	d.place(n7)
	d.start(n6, n7)
	n6.waitState("up")
	n7.waitState("up")
	d.commit(d.step("kvctl cluster plan --replace OLD=NEW", "OLD=NEW", "n1=n6 --replace n4=n7"))
	d.waitHealthy()
	require.ElementsMatch(d.t, []string{"n2", "n3", "n5", "n6", "n7"}, n6.status().members())
}

// restoreAndCompare takes a last, incremental backup and stops the cluster. It then restores both
// backups. The first must have all writes from before it began, and the second must equal the
// cluster.
func (d *day) restoreAndCompare() {
	t := d.t
	d.procedure = "Restore"
	lastID, want, namespaces := d.createBackup(), d.contents(), d.kvctl("namespace", "list")
	require.Len(t, want["special/cart"], 2, "the siblings")
	fence := func(c *cluster) uint64 {
		swap, err := c.client("").PutIfAbsent(t.Context(), []byte("fence"), nil, client.SwapOptions{})
		require.NoError(t, err)
		require.True(t, swap.Swapped)
		return swap.Version
	}
	issued := fence(d.cluster)
	d.supervisor.KillAll()

	restore := func(id string, compared func(key string) bool) *cluster {
		c := startCluster(t, options{procedure: "Restore", tls: true})
		c.step("kvctl backup verify LOCATION --id ID", "LOCATION", d.backups, "ID", id)
		c.step("kvctl backup restore LOCATION --id ID", "LOCATION", d.backups, "ID", id)
		got, keys := c.contents(), 0
		for _, key := range slices.Concat(slices.Collect(maps.Keys(want)), slices.Collect(maps.Keys(got))) {
			if compared(key) {
				require.Equal(t, want[key], got[key], key)
				keys++
			}
		}
		t.Logf("backup %s: %d keys are equal", id, keys/2)
		require.Equal(t, namespaces, c.kvctl("namespace", "list"))
		d.data.verify(c)
		require.Greater(t, fence(c), issued)
		return c
	}
	c := restore(d.backupID, func(key string) bool {
		return strings.HasPrefix(key, "/data") || strings.HasPrefix(key, "/held") || strings.HasPrefix(key, "special/")
	})
	d.load.journal.verify(c, d.beforeBackup)
	c.supervisor.KillAll()
	restore(lastID, func(string) bool { return true })
}

// contents describes the values of every key, by namespace and key. It omits the load's locks,
// which expire within seconds.
func (c *cluster) contents() map[string][]string {
	all := map[string][]string{}
	for _, namespace := range []string{"", "special"} {
		require.NoError(c.t, c.client(namespace).Scan(c.t.Context(), client.ScanOptions{}, func(item *client.Item) error {
			key := namespace + "/" + string(item.Key)
			for _, s := range item.Siblings {
				if v := s.Value; namespace != "" || v.Expires == 0 {
					all[key] = append(all[key], fmt.Sprintf("op=%x data=%x deleted=%t expires=%d",
						s.Op, sha256.Sum256(v.Data), v.Deleted, v.Expires))
				}
			}
			slices.Sort(all[key])
			return nil
		}))
	}
	return all
}
