package ctl

import (
	"context"
	"os"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/bulkdelete"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/node"
)

func TestDeletePrefixKeepsLaterWrites(t *testing.T) {
	ctx := t.Context()
	n, err := node.Start(ctx, node.Config{Name: "n1", Dir: t.TempDir(), Listen: "127.0.0.1:0", BootstrapExpect: 1, BootstrapWait: -1})
	require.NoError(t, err)
	defer n.Close(context.Background())
	for name, flag := range map[string]string{"plain": "--resolver=none", "lww": "--resolver=last-write-wins", "always": "--promote=always"} {
		args := []string{"--endpoint", n.Addr(), "namespace", "create", name, flag}
		require.Zero(t, Run(ctx, args, Options{Stdout: os.Stdout, Stderr: os.Stderr}))
		c, err := client.Open(ctx, client.Options{Endpoints: []string{n.Addr()}, Namespace: name, Timeout: time.Minute})
		require.NoError(t, err)
		defer c.Close()
		put := func(keys ...string) {
			for _, key := range keys {
				_, err := c.Put(ctx, []byte(key), nil, client.PutOptions{})
				require.NoError(t, err)
			}
		}
		put("old", "rewritten")
		list, err := bulkdelete.Scan(ctx, c, client.ScanOptions{})
		require.NoError(t, err)
		defer list.Close()
		put("rewritten", "new")
		a := &app{stderr: os.Stderr}
		a.conn.namespace, a.conn.timeout = name, time.Minute
		_, err = a.deleteListed(ctx, c, list, client.Level{})
		require.NoError(t, err)
		var left []string
		for item, err := range c.All(ctx, client.ScanOptions{}) {
			require.NoError(t, err)
			left = append(left, string(item.Key))
		}
		require.ElementsMatch(t, []string{"rewritten", "new"}, left, name)
	}
}
