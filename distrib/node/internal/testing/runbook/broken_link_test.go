package runbook

import (
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestBrokenLink drops the messages from n2 to n3 under load. node.TestHungStore covers the disk.
func TestBrokenLink(t *testing.T) {
	c := startCluster(t, options{procedure: "Slow disk or broken link", flags: []string{"--allow-faults"}})
	load := c.startLoad()
	conn, err := grpc.NewClient(c.node("n2").addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()
	dropTo := func(names ...string) {
		_, err := api.NewFaultsClient(conn).Set(t.Context(), &api.FaultsRequest{DropTo: names})
		require.NoError(t, err)
	}

	dropTo("n3")
	c.requireDocumented("link_down")
	require.Contains(t, c.tryKvctl("doctor").stdout, "link_down on n2: the node cannot reach n3")
	load.waitProgress()

	dropTo()
	c.step("kvctl doctor --wait 10m")
	load.verify()
}
