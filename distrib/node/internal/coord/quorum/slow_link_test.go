package quorum

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
)

func TestRepairExportAndScanWaitForSlowLinks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co := c.coordinator(1)
		defer co.Wait()
		co.Congested = func(node uint64) bool { return node != 1 }
		c.slow[2], c.slow[3] = 3*co.ReplicaTimeout, 3*co.ReplicaTimeout
		_, err := co.ReadDecided(t.Context(), []byte("k"))
		require.NoError(t, err)
		co.Wait()
		c.slow[2], c.slow[3] = time.Minute, time.Minute
		_, err = co.Export(t.Context(), Cursor{}, ExportOptions{Last: 1})
		require.NoError(t, err)
		co.Transport = slowPages{co.Transport}
		require.Empty(t, scanned(t, co, ScanOptions{Last: 1}))
	})
}

// slowPages is a transport that carries pages at 8 Mbit/s.
type slowPages struct{ core.AsyncTransport }

func (s slowPages) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	page, err := s.AsyncTransport.Keys(ctx, to, r)
	if err != nil {
		return page, err
	}
	return page, sched.Sleep(ctx, sched.OrSystem(nil), time.Duration(core.PageBytes(page.Entries))*time.Microsecond)
}

func TestScanWaitsForLargePages(t *testing.T) {
	for _, size := range []int{1_040_000, 10 << 20} { // a page has room for two of the former
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 2)
			keys := storetest.CollidingKeys("")
			for _, key := range keys {
				c.storeOn(string(key), distrib.Value{Data: make([]byte, size)}, 2)
			}
			co := c.coordinator(1)
			defer co.Wait()
			co.Transport = slowPages{co.Transport}
			require.Len(t, scanned(t, co, ScanOptions{MaxRecordBytes: 1000}), len(keys))
		})
	}
}

func TestExpiredReadRepairMarksKeyDirty(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co, key := c.coordinator(1), c.ownedBy(1, 2, 3)
		_, err := c.nodes[1].Data.Merge(key, core.Record{{Dot: dotOf("x"), Value: value("v")}}, core.SyncNow)
		require.NoError(t, err)
		c.mergeDelay[3] = time.Second
		require.NoError(t, errOf(co.Get(t.Context(), key, ReadOptions{R: 3})))
		c.mu.Lock()
		c.cut[[2]uint64{1, 3}] = true
		c.mu.Unlock()
		co.Wait()
		require.Contains(t, c.dirty, string(key))
	})
}
