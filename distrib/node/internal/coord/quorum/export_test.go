package quorum

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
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

// exportPages returns the pages of an export of the ring that have keys. The caller has the records
// in base.
func (c *cluster) exportPages(base []ExportEntry) (pages [][]ExportEntry) {
	co := c.coordinator(1)
	defer c.wait()
	o := ExportOptions{Last: math.MaxUint64, Now: 1}
	for _, e := range base {
		o.Known = append(o.Known, e.Fingerprint)
	}
	for page := (ExportPage{More: true}); page.More; {
		var err error
		page, err = co.Export(c.t.Context(), page.Next, o)
		require.NoError(c.t, err)
		if len(page.Entries) > 0 {
			pages = append(pages, page.Entries)
		}
	}
	return pages
}

// exportedValues returns the sorted values of the entries that have a record, by key.
func exportedValues(pages ...[]ExportEntry) map[string][]string {
	values := map[string][]string{}
	for _, e := range slices.Concat(pages...) {
		for _, v := range e.Record {
			values[string(e.Key)] = append(values[string(e.Key)], string(v.Value.Data))
		}
		slices.Sort(values[string(e.Key)])
	}
	return values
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
		var got []string
		for _, page := range c.exportPages(nil) {
			require.Len(t, page, 1)
			require.Len(t, page[0].Record[0].Value.Data, maxScanReplyBytes)
			got = append(got, string(page[0].Key))
		}
		require.Equal(t, keys, got)
	})
}

// addSibling stores a version on one node that is concurrent with that of storeOn.
func (c *cluster) addSibling(key, data string, node uint64) {
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 10 + node, ActorEpoch: 1}, Counter: 1}, Value: value(data)}}
	_, err := c.nodes[node].Data.Merge([]byte(key), record, core.SyncLater)
	require.NoError(c.t, err)
}

func TestExportLoadsEachChangedValueOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, changed = 3000, 30
		c := newClusterOf(t, 1, 3)
		ordered := core.Namespace{Name: "o", Ordered: true}
		keyAt := func(i int) string { return []string{"", string(ordered.Stored([]byte("p/")))}[i%2] + fmt.Sprint(i) }
		export := func(base []ExportEntry, wantLoads int) []ExportEntry {
			loaded := func() (n int64) {
				for _, node := range c.nodes {
					n += node.Data.ValuesLoaded()
				}
				return n
			}
			before := loaded()
			entries := slices.Concat(c.exportPages(base)...)
			require.Len(t, entries, keys)
			require.Len(t, exportedValues(entries), wantLoads)
			require.EqualValues(t, wantLoads, loaded()-before)
			return entries
		}
		for i := range keys {
			c.storeOn(keyAt(i), value("v"), 1, 2, 3)
		}
		base := export(nil, keys)
		export(base, 0)
		for i := range changed {
			c.putLinearizable(keyAt(i), "changed")
		}
		time.Sleep(time.Second) // the owners learn the decisions
		export(export(base, changed), 0)
	})
}

func TestExportSpreadsLoads(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys = 30
		c := newClusterOf(t, 1, 3)
		for i := range keys {
			c.storeOn(fmt.Sprint(i), distrib.Value{Data: make([]byte, maxScanReplyBytes)}, 1, 2, 3)
		}
		require.Len(t, c.exportPages(nil), keys)
		for id, node := range c.nodes {
			require.LessOrEqual(t, node.Data.ValuesLoaded(), int64(keys/2), "node %d", id)
		}
	})
}

// listCounter is a transport that counts the versions that node 1 receives from its peers.
type listCounter struct {
	core.AsyncTransport
	entries atomic.Int64
}

func (l *listCounter) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	page, err := l.AsyncTransport.Keys(ctx, to, r)
	if to != 1 && r.Content == core.ListVersions {
		l.entries.Add(int64(len(page.Entries)))
	}
	return page, err
}

func TestExportSendsOnlyListsThatDiffer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		c.storeOn("k", value("v"), 1, 2, 3)
		c.putLinearizable("register", "v")
		time.Sleep(time.Second) // the owners learn the decision
		c.addSibling("k", "w", 3)
		co := c.coordinator(1)
		counter := &listCounter{AsyncTransport: co.Transport}
		co.Transport = counter
		page, err := co.Export(t.Context(), Cursor{}, ExportOptions{Last: math.MaxUint64})
		require.NoError(t, err)
		require.Equal(t, map[string][]string{"k": {"v", "w"}, "register": {"v"}}, exportedValues(page.Entries))
		require.EqualValues(t, 2, counter.entries.Load(), "only node 3 sends its list")
	})
}

func TestFingerprintOfReusedDot(t *testing.T) {
	seen := map[uint64]bool{}
	for _, v := range []distrib.Value{{Time: 1}, {Time: 2}, {Time: 1, Expires: 1}} {
		seen[fingerprint([]byte("k"), core.Record{{Value: v}})] = true
	}
	require.Len(t, seen, 3)
}

func TestVersionsHashCoversUnlearnedWrites(t *testing.T) {
	hash := func(ballot uint64, unlearned ...vclock.Dot) uint64 {
		status := core.AcceptorStatus{Ballot: [4]uint64{ballot}, Unlearned: unlearned}
		return (&core.Page{Entries: []core.PageEntry{{Key: []byte("k"), Acceptor: status}}}).VersionsHash()
	}
	require.Equal(t, hash(1), hash(2))
	require.NotEqual(t, hash(1), hash(1, vclock.Dot{}))
	require.NotEqual(t, hash(1, vclock.Dot{}), hash(2, vclock.Dot{}))
}

// These changes are on one replica and have old timestamps, or are in no record at all.
func TestExportFindsHiddenChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		for _, key := range []string{"same", "siblings", "register"} {
			c.storeOn(key, distrib.Value{Data: []byte("old"), Time: 9}, 1, 2, 3)
		}
		base := slices.Concat(c.exportPages(nil)...)
		c.losesCommits = true
		for _, key := range []string{"register", "new register"} {
			require.NoError(t, errOf(c.server(1).opts.Linear.Operate(t.Context(), []byte(key), registerPut("unlearned"))))
		}
		c.wait()
		c.addSibling("siblings", "a", 2)
		c.addSibling("siblings", "b", 3)
		c.addSibling("late", "c", 3)
		want := map[string][]string{"siblings": {"a", "b", "old"}, "late": {"c"}, "register": {"unlearned"}, "new register": {"unlearned"}}
		require.Equal(t, want, exportedValues(c.exportPages(base)...))
	})
}

// lostValues is a transport whose nodes list their versions. Node 1 then fails to return the
// values, and node 2 has none.
type lostValues struct{ core.AsyncTransport }

func (l lostValues) Keys(ctx context.Context, to uint64, r *core.KeysRequest) (core.Page, error) {
	switch {
	case r.Content != core.ListRecords || to == 3:
		return l.AsyncTransport.Keys(ctx, to, r)
	case to == 1:
		return core.Page{}, core.ErrDamaged
	}
	return core.Page{}, nil
}

func TestExportNeverReturnsVersionWithoutValue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co := c.coordinator(1)
		co.Transport = lostValues{co.Transport}
		key := c.ownedBy(1, 2, 3)
		from := Cursor{Token: ring.TokenOf(key)}
		c.storeOn(string(key), value("v"), 1, 2)
		_, err := co.Export(t.Context(), from, ExportOptions{Last: from.Token.Hi})
		require.ErrorContains(t, err, "no replica has returned")
		c.storeOn(string(key), value("v"), 3)
		page, err := co.Export(t.Context(), from, ExportOptions{Last: from.Token.Hi})
		require.NoError(t, err)
		require.Equal(t, map[string][]string{string(key): {"v"}}, exportedValues(page.Entries))
	})
}
