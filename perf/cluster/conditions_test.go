package cluster

import (
	"os"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestPeerVersionsMatchModule(t *testing.T) {
	mod, err := os.ReadFile("../peers/go.mod")
	require.NoError(t, err)
	require.Contains(t, string(mod), "go.etcd.io/etcd/server/v3 v"+etcdVersion+"\n")
	require.Contains(t, string(mod), "github.com/nats-io/nats-server/v2 v"+natsVersion+"\n")
}
