package node

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/client"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// setOf returns a set with one member of the given size.
func setOf(t *testing.T, size int) distrib.Value {
	data, err := collection.Encode(distrib.TypeSet, []collection.Member{{Name: make([]byte, size)}})
	require.NoError(t, err)
	return distrib.Value{Data: data, Type: distrib.TypeSet}
}

func TestTypeSurvivesReplication(t *testing.T) {
	t.Parallel()
	c := newTestCluster(t, 3)
	c.awaitRegisters()
	n1 := c.nodes["n1"].server
	want := map[string]distrib.Value{}
	for _, size := range []int{1, 2 * core.MaxInlineBytes} {
		v := setOf(t, size)
		key := func(path string) []byte {
			want[fmt.Sprint(path, size)] = v
			return fmt.Append(nil, path, size)
		}
		record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1, ActorEpoch: 1}, Counter: 1}, Value: v}}
		for _, k := range [][]byte{key("hint"), key("repair"), key("read repair")} {
			_, err := n1.Data.Merge(k, record, core.SyncNow)
			require.NoError(t, err)
		}
		_, err := n1.Hints.Merge(&core.MergeRequest{Key: key("hint"), Record: record, HintFor: c.nodes["n3"].server.Self().ID})
		require.NoError(t, err)
		n1.Quorum.MarkDirty(key("repair"))
		read := &api.GetRequest{Key: key("read repair"), Level: &api.Level{Consistency: api.Consistency_ALL}, Repair: true}
		c.eventually("the read succeeds", func() bool {
			_, err := n1.Service.Get(t.Context(), read)
			return err == nil
		})
		op := swap(1, "", "")
		op.Value = v
		c.result("n2", string(key("register")), op)
	}
	check := func() {
		for key, v := range want {
			c.eventually("n3 has "+key, func() bool { return c.holds("n3", key, string(v.Data)) })
			record, err := c.nodes["n3"].server.Data.Read([]byte(key))
			require.NoError(t, err)
			require.Equal(t, v.Type, record[0].Value.Type, key)
		}
	}
	check()

	c.stop("n3")
	require.NoError(t, os.RemoveAll(filepath.Join(c.dir, "n3")))
	n3 := c.start("n3")
	c.eventually("n3 is rebuilt", func() bool { return n3.server.Recovery.State().HasRecords() })
	check()
	require.Equal(t, distrib.TypeSet, c.result("n3", "register1", register.Operation{}).Record[0].Value.Type)
}

func TestCollectionIsNoString(t *testing.T) {
	t.Parallel()
	c := newHTTPCluster(t, 1)
	c.awaitRegisters()
	kv := c.client()
	ctx := t.Context()
	key := []byte("k")
	set := setOf(t, 1)
	_, err := kv.Put(ctx, key, set.Data, client.PutOptions{Type: set.Type})
	require.NoError(t, err)

	t.Run("console", func(t *testing.T) {
		var report struct {
			Context  string
			Versions []struct{ ID, Type string }
		}
		_, body := callConsole(c.nodes["n1"], "", "key?key=k", "")
		require.NoError(t, json.Unmarshal([]byte(body), &report))
		require.Equal(t, "set", report.Versions[0].Type)
		keep := fmt.Sprintf(`{"action": "keep", "key": "aw==", "consistency": "all", "version": %q, "context": %q}`, report.Versions[0].ID, report.Context)
		code, body := callConsole(c.nodes["n1"], "", "key", keep)
		require.Equal(t, 200, code, body)
	})
	t.Run("HTTP", func(t *testing.T) {
		h := newHTTPClient(t, c.nodes["n1"], nil)
		require.Equal(t, "set", h.want(400, "GET", "/v1/kv/k", "").Get("Cambium-Type"))
		require.Equal(t, string(set.Data), h.value("/v1/kv/k?accept_collections=true"))
		require.Contains(t, h.value("/v1/kv?details=true"), `"type":"set"`)
		require.Contains(t, h.want(200, "POST", "/v1/batch/get", `[{"key": "k"}]`).body, "holds a set")
		require.Contains(t, h.want(200, "POST", "/v1/batch/get?accept_collections=true", `[{"key": "k"}]`).body, `"type":"set"`)
		require.JSONEq(t, `{"key":"k","type":"set","members":[{"name64":"AA=="}]}`, h.value("/v1/kv/k?accept_collections=json"))
		for _, path := range []string{"/v1/batch/get", "/v1/txn"} {
			body := h.want(200, "POST", path+"?accept_collections=json", `[{"key": "k"}]`).body
			require.Contains(t, body, `"siblings":[{"members":[{"name64":"AA=="}],"type":"set"`)
		}
		h.want(400, "GET", "/v1/kv/k?accept_collections=xml", "")
		h.want(412, "PUT", "/v1/kv/k", "v", "If-None-Match: *")
		h.want(400, "PUT", "/v1/kv/k", string(set.Data), "Cambium-Type: set")
	})
	t.Run("client", func(t *testing.T) {
		refused := func(_ any, err error) { require.ErrorIs(t, err, client.ErrWrongType) }
		item, err := kv.Get(ctx, key, client.GetOptions{})
		require.NoError(t, err)
		refused(item.Value())
		refused(item.Resolve(distrib.SetUnion))
		require.Equal(t, item.Live()[0], distrib.SetUnion(item.Siblings))
		refused(kv.Update(ctx, key, nil, client.UpdateOptions{}))
		refused(kv.Update(ctx, key, nil, client.UpdateOptions{Level: client.Level{Consistency: client.Linearizable}}))
		refused(kv.Lock(ctx, key, client.LockOptions{}))
		refused(kv.SplitCounter(key).Value(ctx))
		for _, expected := range []distrib.Type{distrib.TypeString, distrib.TypeList, distrib.TypeSet} {
			s, err := kv.CompareAndSwap(ctx, key, client.Expected{Value: set.Data, Type: expected}, set.Data, client.SwapOptions{Type: distrib.TypeList})
			require.NoError(t, err)
			require.Equal(t, expected == distrib.TypeSet, s.Swapped)
			require.Equal(t, s.Swapped, s.Current.Live()[0].Type == distrib.TypeList)
		}
	})
}
