package quorum

import (
	"cmp"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// scanned returns the keys that a scan visits.
func scanned(t *testing.T, co *Coordinator, o ScanOptions) (keys []string) {
	require.NoError(t, co.Scan(t.Context(), o, func(key []byte, r core.Record) error {
		require.NotEmpty(t, r)
		keys = append(keys, string(key))
		return nil
	}))
	return keys
}

// TestScan checks that a scan visits each key once and in token order, with any page size and with
// a node down.
func TestScan(t *testing.T) {
	for _, nodes := range []uint64{1, 3, 5} {
		synctest.Test(t, func(t *testing.T) {
			c := newClusterOf(t, 1, nodes)
			rng := rand.New(rand.NewPCG(1, nodes))
			var want []string
			for i := range 300 {
				key := fmt.Sprintf("key %d", i)
				v, keep := value("v"), true
				switch rng.IntN(10) {
				case 0:
					v, keep = distrib.Value{Deleted: true}, false
				case 1:
					v.Expires, keep = 5, false
				case 2:
					v.Data = make([]byte, core.MaxInlineBytes+1)
				}
				co := c.coordinator(1 + rng.Uint64N(nodes))
				_, err := co.Put(t.Context(), []byte(key), v, WriteOptions{})
				require.NoError(t, err)
				co.Wait()
				if keep {
					want = append(want, key)
				}
			}
			slices.SortFunc(want, func(a, b string) int {
				return cmp.Or(ring.TokenOf([]byte(a)).Compare(ring.TokenOf([]byte(b))), cmp.Compare(a, b))
			})
			co := c.coordinator(1)
			for _, page := range []int{1, 3, 0} {
				require.Equal(t, want, scanned(t, co, ScanOptions{Now: 5, PageKeys: page}))
			}
			require.Len(t, scanned(t, co, ScanOptions{}), 300)
			require.Equal(t, want[100:], scanned(t, co, ScanOptions{Now: 5, After: []byte(want[99])}))
			from, to := ring.TokenOf([]byte(want[50])).Hi, ring.TokenOf([]byte(want[60])).Hi
			require.Equal(t, want[50:61], scanned(t, co, ScanOptions{Now: 5, First: from, Last: to}))

			stop := errors.New("enough")
			require.ErrorIs(t, co.Scan(t.Context(), ScanOptions{}, func([]byte, core.Record) error { return stop }), stop)
			require.ErrorContains(t, co.Scan(t.Context(), ScanOptions{R: 9}, nil), "R is 9")
			if nodes == 1 {
				return
			}
			c.down[2] = true
			require.Equal(t, want, scanned(t, co, ScanOptions{Now: 5}), "with one node down")
			require.ErrorContains(t, co.Scan(t.Context(), ScanOptions{R: 3}, func([]byte, core.Record) error { return nil }), "n2: ")
			co.Wait()
		})
	}
}

// TestScanPastSilentNodes checks that a hanging or slow node delays a scan only once, not on every
// page.
func TestScanPastSilentNodes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co := c.coordinator(1)
		for i := range 300 {
			require.NoError(t, errOf(co.Put(t.Context(), fmt.Appendf(nil, "key %d", i), value("v"), WriteOptions{W: 3})))
		}
		for name, fault := range map[string]func(){
			"hanging node": func() { c.cut[[2]uint64{1, 2}] = true },
			"slow node":    func() { c.slow[2] = time.Second },
		} {
			fault()
			start := time.Now()
			require.Len(t, scanned(t, co, ScanOptions{PageKeys: 3}), 300, name)
			require.Less(t, time.Since(start), time.Second, name)
			co.Wait()
			clear(c.cut)
			clear(c.slow)
		}
		c.cut[[2]uint64{1, 2}] = true
		c.observed = nil
		require.ErrorContains(t, co.Scan(t.Context(), ScanOptions{R: 3}, nil), "n2: context deadline exceeded")
		co.Wait()
		require.Contains(t, c.observed, observed{2, coordinator.ErrNoResponse})
	})
}

// A delete on one replica hides the key from a scan, but not from a quorum of the other replicas.
func TestScanRepairsHiddenKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newClusterOf(t, 1, 3)
		co, key := c.coordinator(1), []byte("k")
		put, err := co.Put(t.Context(), key, value("v"), WriteOptions{W: All})
		require.NoError(t, err)
		co.Wait()
		c.down[2], c.down[3] = true, true
		_, err = co.Put(t.Context(), key, distrib.Value{Deleted: true}, WriteOptions{W: 1, Context: put.Context})
		require.NoError(t, err)
		co.Wait()
		c.down[2] = false
		require.Empty(t, scanned(t, co, ScanOptions{Now: 5, Repair: func(core.Record) bool { return true }}))
		co.Wait()
		c.down[1], c.down[3] = true, false
		require.Empty(t, scanned(t, c.coordinator(2), ScanOptions{Now: 5}))
		c.wait()
	})
}
