package replica

import (
	"fmt"
	"math"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

// listKeys returns the keys of all pages of q, which it extends to the whole ring.
func listKeys(t *testing.T, r *Replica, q core.KeysRequest) (keys []string) {
	t.Helper()
	q.Last = math.MaxUint64
	for entries, err := range core.Pages(q, r.Keys) {
		require.NoError(t, err)
		for _, k := range entries {
			keys = append(keys, string(k.Key))
		}
	}
	return keys
}

// TestKeys lists keys page by page, with their dots or their records.
func TestKeys(t *testing.T) {
	r := start(t, storetest.NewMem(), 1)
	want := map[string]string{}
	for i := range 50 {
		key, v := fmt.Sprintf("k%d", i), strings.Repeat("x", 100*i)
		_, err := r.put([]byte(key), write{Value: data(v)})
		require.NoError(t, err)
		want[key] = v
	}
	for _, q := range []core.KeysRequest{{Limit: 7}, {Limit: 50, Content: core.ListRecords, Bytes: 10_000}, {Limit: 3, Content: core.ListRecords}} {
		got, pages := map[string]string{}, 0
		q.Last = math.MaxUint64
		for list, err := range core.Pages(q, r.Keys) {
			require.NoError(t, err)
			pages++
			require.LessOrEqual(t, len(list), q.Limit)
			require.True(t, q.Bytes == 0 || core.PageBytes(list[:len(list)-1]) < q.Bytes, "a page must end as soon as it is full")
			for _, k := range list {
				require.NotContains(t, got, string(k.Key))
				require.Equal(t, 1, len(k.Dots)+len(k.Record))
				got[string(k.Key)] = want[string(k.Key)]
				if q.Content == core.ListRecords {
					got[string(k.Key)] = string(k.Record[0].Value.Data)
				}
			}
		}
		require.Equal(t, want, got)
		require.Greater(t, pages, 5)
	}
}

func TestListUnlearned(t *testing.T) {
	r, at := start(t, storetest.NewMem(), 1), ballot(1, 10)
	q := core.KeysRequest{Content: core.ListUnlearned, Limit: 1}
	_, err := r.put([]byte("plain"), write{Value: data("v")})
	require.NoError(t, err)
	decide(t, r, "learned", at, []byte("v"))
	mustStep(t, r, "promised", register.Request{Kind: register.Prepare, Ballot: at})
	accept(t, r, "a", at, []byte("v"))
	accept(t, r, "b", at, []byte("v"))
	require.ElementsMatch(t, []string{"a", "b"}, listKeys(t, r, q))
	learn(t, r, "a", at)
	require.Equal(t, []string{"b"}, listKeys(t, r, q))
}

func TestKeysWithinToken(t *testing.T) {
	r, keys := start(t, storetest.NewMem(), 1), storetest.CollidingKeys("")
	large, small := string(keys[0]), string(keys[1])
	decide(t, r, large, ballot(1, 1), make([]byte, 2*core.MaxInlineBytes))
	decide(t, r, small, ballot(1, 1), []byte("v"))
	for _, content := range []core.Content{core.ListDots, core.ListRecords, core.ListRegisters} {
		require.Equal(t, []string{large, small}, listKeys(t, r, core.KeysRequest{Limit: 1, Content: content}))
	}

	q := core.KeysRequest{Last: math.MaxUint64, Limit: 9, Content: core.ListRecords, MaxRecordBytes: core.MaxInlineBytes}
	page, err := r.Keys(&q)
	require.NoError(t, err)
	require.Equal(t, core.Page{End: keys[0], Withheld: len(large) + 2*core.MaxInlineBytes}, page)
	require.Equal(t, []string{small}, listKeys(t, r, q), "a withheld record must not hide the rest of its token")
}

// A page merges like single records do, also if it has a key twice.
func TestMergePage(t *testing.T) {
	a, b := start(t, storetest.NewMem(), 1), start(t, storetest.NewMem(), 2)
	var page []core.PageEntry
	for _, key := range []string{"k", "k", "other"} {
		w, err := a.put([]byte(key), write{Value: data(fmt.Sprint(len(page)))})
		require.NoError(t, err)
		page = append(page, core.PageEntry{Key: []byte(key), Record: core.Record{w.Sibling}})
	}
	for _, want := range []int{3, 0} {
		changed, err := b.Copier.MergePage(page)
		require.NoError(t, err)
		require.Equal(t, want, changed)
	}
	require.Equal(t, a.SizeDelta(), b.SizeDelta())
	require.NoError(t, b.Copier.RemovePage(page))
	require.Equal(t, []string{"0", "1"}, texts(t, b, "k"), "no entry has exactly these versions")
	require.Empty(t, texts(t, b, "other"))
}
