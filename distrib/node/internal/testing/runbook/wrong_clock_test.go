package runbook

import (
	"net/http"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/cambiumdb/cambium/distrib/api"
)

// TestWrongClock sets one node's clock an hour ahead under load, and then corrects it.
func TestWrongClock(t *testing.T) {
	c := startCluster(t, options{procedure: "Wrong clock", flags: []string{"--allow-faults"}})
	load, n2 := c.startLoad(), c.node("n2")
	conn, err := grpc.NewClient(n2.addr, grpc.WithTransportCredentials(insecure.NewCredentials()))
	require.NoError(t, err)
	defer conn.Close()
	setClock := func(offsetMillis int64) {
		_, err := api.NewFaultsClient(conn).Set(t.Context(), &api.FaultsRequest{ClockOffsetMs: &offsetMillis})
		require.NoError(t, err)
	}

	setClock(3_600_000)
	n2.waitLog("this node's clock is wrong")
	c.eventually("n2 is not ready", func() error {
		_, body := n2.get("/readyz")
		return contains(body, "clock")
	})
	require.Contains(t, c.step("kvctl cluster status"), "clock offset")
	load.waitProgress()

	setClock(0)
	c.waitDoctor()
	code, body := n2.get("/readyz")
	require.Equal(t, http.StatusOK, code, body)
	load.verify()
}
