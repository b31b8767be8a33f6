package runbook

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
)

// runsEtcd reports whether the node's directory has an etcd member.
func (n *node) runsEtcd() bool {
	_, err := os.Stat(filepath.Join(n.dir, "meta", "member.json"))
	return err == nil
}

// waitEtcdSpread waits until exactly one node of each group runs an etcd member.
func (c *cluster) waitEtcdSpread(zones ...[]*node) {
	c.t.Helper()
	c.eventually("each zone has one etcd member", func() error {
		for _, zone := range zones {
			members := slices.DeleteFunc(slices.Clone(zone), func(n *node) bool { return !n.runsEtcd() })
			if len(members) != 1 {
				return fmt.Errorf("the zone of %s has %d", zone[0].name, len(members))
			}
		}
		return nil
	})
}

// TestLostZone loses the zone of the first two nodes, which would have an etcd majority if the
// members were chosen in order.
func TestLostZone(t *testing.T) {
	c := startCluster(t, options{procedure: "Lost zone", zones: []string{"a", "a", "b", "c"}})
	lost, b, cZone := c.nodes[:2], c.nodes[2:3], c.nodes[3:4]
	c.waitEtcdSpread(lost, b, cZone)
	data, load := c.writeDataset(1000), c.startLoad()

	for _, n := range lost {
		n.loseDisk()
	}
	for _, n := range lost {
		n.waitState("down")
	}
	load.waitProgress()
	c.waitChange() // the metadata is reachable

	fresh := []*node{c.add("n5", "--zone", "d"), c.add("n6", "--zone", "d")}
	c.start(fresh...)
	for _, n := range fresh {
		n.waitState("up")
	}
	plan := c.step("kvctl cluster plan --replace OLD=NEW", "OLD=NEW", "n1=n5 --replace n2=n6")
	require.Contains(t, plan, "n1 is down")
	require.Contains(t, plan, "n2 is down")
	c.commit(plan)
	c.requireDocumented("step=promote")
	c.eventually("a new node votes in etcd", func() error { return contains(fresh[0].log()+fresh[1].log(), "step=promote") })
	c.waitEtcdSpread(fresh, b, cZone)
	c.waitHealthy()

	load.verify()
	data.verify(c)
}
