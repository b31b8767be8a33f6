package quorum

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/recovery"
)

// collidingKeys returns keys in the order of a scan. Each two of them share a token.
func collidingKeys() (keys []string) {
	// The collision includes the last block of MD5's input, so a suffix must follow its padding.
	padding := "\x80" + strings.Repeat("\x00", 47) + "\x40\x02\x00\x00\x00\x00\x00\x00"
	for _, suffix := range []string{"", padding + "a", padding + "b"} {
		for _, key := range storetest.CollidingKeys(suffix) {
			keys = append(keys, string(key))
		}
	}
	slices.SortFunc(keys, func(a, b string) int { return core.CompareKeys([]byte(a), []byte(b)) })
	return keys
}

// storeOn stores a version of key directly on the given nodes.
func (c *cluster) storeOn(key string, v distrib.Value, nodes ...uint64) {
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 9, ActorEpoch: 1}, Counter: 1}, Value: v}}
	for _, id := range nodes {
		_, err := c.nodes[id].Data.Merge([]byte(key), record, core.SyncLater)
		require.NoError(c.t, err)
	}
}

// exportPages returns the keys of each page of an export, and the sum of the pages' hashes.
func exportPages(t *testing.T, co *Coordinator, span ring.Span) (pages [][]string, sum uint64) {
	for page := (ExportPage{More: true, Next: Cursor{Token: ring.Token{Hi: span.First}}}); page.More; {
		var err error
		page, err = co.Export(t.Context(), page.Next, span.Last, 1)
		require.NoError(t, err)
		sum += page.Hash
		var keys []string
		for _, k := range page.Entries {
			keys = append(keys, string(k.Key))
		}
		if keys != nil {
			pages = append(pages, keys)
		}
	}
	return pages, sum
}

// TestScanCollidingKeys ends pages between keys with the same token. Each key is on one replica
// only, so the replies end at different keys.
func TestScanCollidingKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, keys := newClusterOf(t, 1, 2), collidingKeys()
		for i, key := range keys {
			require.Equal(t, ring.TokenOf([]byte(key)), ring.TokenOf([]byte(keys[i^1])))
			c.storeOn(key, distrib.Value{Data: make([]byte, []int{1, 500, 900, 500, 900, 1}[i])}, []uint64{1, 1, 2, 1, 2, 2}[i])
		}
		co, reserved := c.coordinator(1), 0
		reserve := func(bytes int) error {
			reserved = max(reserved, bytes)
			return nil
		}
		for _, o := range []ScanOptions{{PageKeys: 1}, {PageKeys: 1, MaxRecordBytes: 200}, {MaxRecordBytes: 200}} {
			o.Reserve, reserved = reserve, 0
			require.Equal(t, keys, scanned(t, co, o))
			if o.MaxRecordBytes > 0 {
				require.Greater(t, reserved, maxScanReplyBytes+900, "the scan must reserve memory for a withheld record")
			}
			for i, key := range keys {
				o.After = []byte(key)
				require.Equal(t, keys, slices.Concat(keys[:i+1], scanned(t, co, o)), "after key %d", i)
			}
		}
		co.Wait()
	})
}

// TestExportCollidingKeys uses values that each fill a page.
func TestExportCollidingKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c, keys := newClusterOf(t, 1, 3), collidingKeys()
		for i, key := range keys {
			c.storeOn(key, distrib.Value{Data: make([]byte, maxScanReplyBytes)}, []uint64{1, 1, 2, 3, 3, 1}[i])
		}
		pages, _ := exportPages(t, c.coordinator(1), ring.Span{Last: math.MaxUint64})
		require.Equal(t, slices.Collect(slices.Chunk(keys, 1)), pages)
	})
}

// TestExportHash checks that the hash of a range equals that of its export, which includes the dead
// keys.
func TestExportHash(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newCluster(t, 1)
		co := c.coordinator(1)
		for i := range 60 {
			v := []distrib.Value{value("v"), {Deleted: true}, {Expires: 1}}[i%3]
			require.NoError(t, errOf(co.Put(t.Context(), fmt.Append(nil, i), v, WriteOptions{W: All})))
		}
		c.putLinearizable("lock", "v")
		time.Sleep(time.Second) // the owners learn the decision
		for _, span := range []ring.Span{{Last: math.MaxUint64}, {First: 1 << 62, Last: 1 << 63}} {
			_, want := exportPages(t, co, span)
			require.NotZero(t, want)
			for _, down := range [][]uint64{nil, {2}} {
				c.down[2] = down != nil
				sum, missed, err := co.ExportHash(t.Context(), span)
				require.NoError(t, err)
				require.Equal(t, want, sum)
				require.Equal(t, down, missed)
			}
		}
		c.wait()
	})
}

// TestExportHashFails covers the states in which the hashes do not prove what an export returns.
func TestExportHashFails(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(c *cluster)
		want  string
	}{
		"replicas differ": {func(c *cluster) { c.storeOn("k", value("v"), 1, 2) }, "differ"},
		"unlearned value": {func(c *cluster) {
			c.losesCommits = true
			_, err := c.server(1).opts.Linear.Operate(c.t.Context(), []byte("k"), registerPut("v"))
			require.NoError(c.t, err)
		}, "differ"},
		"majority down": {func(c *cluster) { c.down[2], c.down[3] = true, true }, "1 of 3 replicas answered"},
		"majority rebuilding": {func(c *cluster) {
			c.nodes[2].SetRebuildState(recovery.RebuildFromLive)
			require.NoError(c.t, c.nodes[3].Recovery.Rejoin(c.epoch+1))
		}, "1 of 3 replicas answered"},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, 3)
			test.fault(c)
			c.wait()
			_, _, err := c.coordinator(1).ExportHash(t.Context(), ring.Span{Last: math.MaxUint64})
			require.ErrorContains(t, err, test.want, name)
		})
	}
}
