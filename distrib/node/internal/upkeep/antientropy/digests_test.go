package antientropy

import (
	"fmt"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/testing/handlertest"
)

// scanCounter counts the bytes that scans visit.
type scanCounter struct {
	core.Store
	bytes *atomic.Int64
}

func (s scanCounter) Scan(lower, upper []byte, visit func(key, value []byte) error) error {
	return s.Store.Scan(lower, upper, func(key, value []byte) error {
		s.bytes.Add(int64(len(key) + len(value)))
		return visit(key, value)
	})
}

// After a crash has lost one write, the exchanges that cover the ring scan under 1 % of the data.
func TestExchangeAfterCrashScansLittle(t *testing.T) {
	const keys, valueBytes, leafBytes = 20000, 500, 16 << 10
	var scanned atomic.Int64
	open := func(id uint64, s core.Store) *handlertest.Node {
		r := startNode(t, id, scanCounter{s, &scanned})
		require.NoError(t, r.Data.Digests.Load(leafBytes))
		return r
	}
	record := core.Record{{Dot: vclock.Dot{Actor: vclock.Actor{Node: 1}, Counter: 1}, Value: distrib.Value{Data: make([]byte, valueBytes)}}}
	disk := storetest.NewMem()
	r := open(2, disk)
	for i := range keys {
		if i%(keys/4) == 0 {
			require.NoError(t, r.Data.Digests.Update(func(int) error { return nil }))
		}
		if i == keys-1 {
			require.NoError(t, r.Data.Sync())
		}
		_, err := r.Data.Merge(fmt.Append(nil, i), record, core.SyncLater)
		require.NoError(t, err)
	}
	ns := nodes{open(1, disk.Crash(0)), r}

	scanned.Store(0)
	sent := 0
	for _, bounds := range [][2]uint64{{0, maxToken / 7}, {maxToken/7 + 1, maxToken / 3}, {maxToken/3 + 1, maxToken}} {
		report, err := Exchange(t.Context(), ns, ns.ids(), bounds[0], bounds[1], Options{})
		require.NoError(t, err)
		sent += report.Sent
	}
	require.Equal(t, 1, sent)
	t.Logf("scanned %d of %d bytes", scanned.Load(), len(ns)*keys*valueBytes)
	require.Less(t, scanned.Load(), int64(len(ns)*keys*valueBytes/100))
	requireSame(t, ns)
}
