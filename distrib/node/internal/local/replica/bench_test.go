package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// BenchmarkHotKey measures one update of a key that 64 clients read and then write in turn, so that
// it always has 64 siblings.
func BenchmarkHotKey(b *testing.B) {
	store := storetest.NewMem()
	epochs, err := NextIncarnation(store, 0)
	require.NoError(b, err)
	r, key := New(Options{Store: store, Prefix: core.DataPrefix(), Node: 1, ActorEpochs: epochs}), []byte("k")
	var contexts [64]vclock.Clock
	var record core.Record
	b.ReportAllocs()
	for i := uint64(0); b.Loop(); i++ {
		w := write{Past: contexts[i%64], Value: data("v")}
		_, err := r.put(key, w)
		require.NoError(b, err)
		record, err = r.Read(key)
		require.NoError(b, err)
		contexts[i%64] = vclock.Context(record)
	}
	b.ReportMetric(float64(len(core.AppendRecord(nil, record))), "B/record")
}
