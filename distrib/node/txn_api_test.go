package node

import (
	"bytes"
	"errors"
	"fmt"
	"math"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestLargestTransactions runs transactions at both limits, with the default settings.
func TestLargestTransactions(t *testing.T) {
	testenv.Slow(t)
	for _, nodes := range []int{1, 3} {
		t.Run(fmt.Sprint(nodes, " nodes"), func(t *testing.T) {
			replicaTimeout, clientTimeout := time.Duration(0), time.Minute
			if invariants.Enabled { // the race detector makes these writes about 20 times slower
				replicaTimeout, clientTimeout = time.Minute, 10*time.Minute
			}
			c := &testCluster{adjust: func(o *Config) { o.hooks.openStore, o.hooks.replicaTimeout = nil, replicaTimeout }}
			c.init(t, nodes)
			kv, err := client.Open(t.Context(), client.Options{Endpoints: []string{c.addrs["n1"]}, Timeout: clientTimeout})
			require.NoError(t, err)
			defer kv.Close()
			for _, keys := range []int{distrib.MaxTxnKeys, 2} {
				testLargestTransaction(t, kv, keys)
			}
		})
	}
}

func testLargestTransaction(t *testing.T, kv *client.Client, n int) {
	ctx := t.Context()
	keys, reads := make([][]byte, n), make([]client.TxnItem, n)
	for i := range keys {
		keys[i] = fmt.Appendf(nil, "%d/%d/%s", n, i, strings.Repeat("k", 1000))
		reads[i].Key = keys[i]
	}
	valueOf := func(key, round int) []byte {
		return bytes.Repeat([]byte{byte(key), byte(round)}, distrib.MaxTxnBytes/n/2)
	}
	for round := range 3 {
		require.NoError(t, kv.UpdateMany(ctx, keys, func(items []*client.Item) (writes []client.TxnWrite, _ error) {
			for i, item := range items {
				value, _ := item.Value()
				require.True(t, round == 0 || bytes.Equal(valueOf(i, round-1), value), "key %d in round %d", i, round)
				writes = append(writes, client.TxnWrite{Key: item.Key, Value: valueOf(i, round)})
			}
			return writes, nil
		}, client.TxnOptions{}), "%d keys, round %d", n, round)
	}

	_, err := kv.Put(ctx, keys[0], append(valueOf(0, 0), 1), client.PutOptions{Level: client.Level{Consistency: client.Linearizable}})
	require.NoError(t, err)
	_, err = kv.Txn(ctx, reads, client.TxnOptions{})
	require.ErrorIs(t, err, client.ErrTooLarge)
	reads[1].Delete = true
	_, err = kv.Txn(ctx, reads, client.TxnOptions{})
	require.ErrorIs(t, err, client.ErrTooLarge)
	e, _ := errors.AsType[*client.Error](err)
	require.Equal(t, client.Failed, e.Outcome)
}

// TestSlotsAreHidden checks each way to list keys while a slot holds a commit record.
func TestSlotsAreHidden(t *testing.T) {
	t.Parallel()
	c := newHTTPCluster(t, 1)
	n, ctx := c.nodes["n1"], t.Context()
	web, conn := newHTTPClient(t, n, nil), c.dial(c.addrs["n1"])
	c.eventually("the key is hot", func() bool {
		web.want(200, "POST", "/v1/txn", `[{"key": "only", "value": "v"}]`)
		top, err := api.NewHotKeysClient(conn).Top(ctx, &api.TopRequest{})
		require.NoError(t, err)
		require.NotContains(t, top.String(), "$txn")
		return len(top.Writes) > 0
	})
	require.True(t, c.stores("n1", string(core.SlotKey(distrib.OpID{})[:6])))

	require.Equal(t, []string{"only"}, c.scanKeys("n1", ""))
	require.JSONEq(t, `{"keys": [{"key": "only"}]}`, web.value("/v1/kv"))
	web.want(400, "GET", "/v1/kv?namespace=$txn", "")
	web.want(400, "POST", "/v1/txn", fmt.Sprintf(`[{"key_base64": %q}]`, base64Of(string(core.SlotKey(distrib.OpID{})))))
	_, hot := callConsole(n, "", "hot-keys", "")
	require.NotContains(t, hot, "$txn")

	ring, err := c.cluster("n1").Ring(ctx, &api.RingRequest{})
	require.NoError(t, err)
	require.Empty(t, ring.Namespaces)
	page, err := api.NewBackupClient(conn).Export(ctx, &api.ExportRequest{ClusterId: ring.ClusterId, From: make([]byte, 16), Last: math.MaxUint64})
	require.NoError(t, err)
	require.Empty(t, page.Next)
	require.Len(t, page.Records, 1)
}

func testHTTPTransactions(t *testing.T, c httpClient) {
	type reply struct {
		Reason, Status, Message string
		Results                 []struct {
			httpItem
			Mismatch bool
			Version  string
		}
	}
	post := func(status int, path, body string, headers ...string) reply {
		return decodeReply[reply](t, c.want(status, "POST", path, body, headers...))
	}
	create := `[{"key": "t/a", "if_exists": false, "value": "1", "ttl": "1h"}, {"key_base64": "dC9i", "value_base64": ""}]`
	id := idempotencyKey(time.Now())
	created := post(200, "/v1/txn", create, id)
	require.Equal(t, created, post(200, "/v1/txn", create, id))
	require.Equal(t, "COMMITTED", post(200, "/v1/txn/status", create, id).Status)
	require.Equal(t, api.ReasonIDReused, post(400, "/v1/txn", `[{"key": "t/a", "value": "2"}]`, id).Reason)

	refused := post(412, "/v1/txn", create)
	require.Equal(t, api.ReasonMismatch, refused.Reason)
	require.Equal(t, []bool{true, false}, []bool{refused.Results[0].Mismatch, refused.Results[1].Mismatch})
	a := post(200, "/v1/txn", `[{"key": "t/a"}, {"key": "t/b", "if_value": ""}]`).Results[0]
	require.Equal(t, created.Results[0].Version, a.Version)
	require.Equal(t, "1", a.Siblings[0].Value)
	require.NotZero(t, a.Siblings[0].ExpiresMs)

	move := fmt.Sprintf(`[{"key": "t/a", "if_context": %q, "value": "2"}, {"key": "t/b", "if_exists": true, "delete": true}]`, a.Context)
	id = idempotencyKey(time.Now())
	aborted := post(200, "/v1/txn/status", move, id)
	require.Equal(t, "ABORTED", aborted.Status)
	require.Contains(t, aborted.Message, "the same keys")
	require.Equal(t, api.ReasonAborted, post(409, "/v1/txn", move, id).Reason)
	post(200, "/v1/txn", move)
	require.True(t, post(412, "/v1/txn", move).Results[0].Mismatch)
	c.want(404, "GET", "/v1/kv/t/b", "")
	post(400, "/v1/txn", `[]`)
	post(400, "/v1/txn?namespace=missing", move)

	// The keys of one transaction can have the same ETag, which must still detect each write.
	c.want(412, "PUT", "/v1/kv/t/a", "3", "If-Match: "+a.ETag)
	c.want(204, "DELETE", "/v1/kv/t/a", "", c.want(200, "GET", "/v1/kv/t/a", "").ifMatch())
}
