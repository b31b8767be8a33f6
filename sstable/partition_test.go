package sstable

import (
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// TestPartitionedTable checks the size of the partitions, and the reads that each operation needs
// without a cache.
func TestPartitionedTable(t *testing.T) {
	const keys, size = 20_000, 4096
	c := numbered(keys, 20)
	o := WriterOptions{BitsPerKey: 10, BlockSize: 256}
	fs, name := tableOf(t, c, o)
	whole := openFile(t, fs, name, ReaderOptions{})
	defer whole.Close()
	o.PartitionSize = size
	fs, name = tableOf(t, c, o)
	var n Counters
	r := openFile(t, fs, name, ReaderOptions{Counters: &n})
	defer r.Close()
	reads := func() int { return int(n.DeviceReads.Swap(0)) }
	require.Equal(t, 1, reads(), "Open")
	require.Less(t, r.props.IndexSize, whole.props.IndexSize/2)
	require.Less(t, r.props.FilterSize, whole.props.FilterSize*21/20)

	get := func(key string) int {
		v, _, err := r.Get([]byte(key), ikey.MaxSeq)
		require.NoError(t, err)
		v.Release()
		return reads()
	}
	require.Equal(t, 1, get("key000100x"), "a filter partition")
	for range 100 {
		require.LessOrEqual(t, get("key000100"), 3)
	}
	require.Equal(t, 2, get("key000100"), "an index partition and a data block, but no filter")
	for range maxFilterScore/absentKeyScore + 1 {
		require.Equal(t, 2, get("key000100x"))
	}
	require.Equal(t, 1, get("key000100x"), "the filter is in use again")

	n.BlockBytes.Store(0)
	requireFilterRejects(t, r)
	require.InDelta(t, size, n.BlockBytes.Load()/uint64(reads()), 64)
	stats, err := r.Verify(t.Context())
	require.NoError(t, err)
	require.EqualValues(t, keys, stats.FilterKeys)
	require.Less(t, reads(), 20, "Verify must read each partition only once")
	l, err := r.Layout(0)
	require.NoError(t, err)
	require.EqualValues(t, r.props.IndexSize/size+1, l.Partitions)
	require.EqualValues(t, r.props.indexPartitions, l.Partitions)
	require.True(t, l.Filter.Partitioned && l.Filter.Known)
}

// TestUnpinnedIndexReadFails checks that an iterator reports a failed read of an index that is not
// pinned, and that the next seek retries it.
func TestUnpinnedIndexReadFails(t *testing.T) {
	for _, partitionSize := range []int{0, 100} {
		t.Run(fmt.Sprint(partitionSize), func(t *testing.T) {
			fs, name := tableOf(t, numbered(1000, 100), WriterOptions{BitsPerKey: 10, PartitionSize: partitionSize})
			c := cache.New(1 << 20)
			defer c.Close()
			f := &bytesFile{data: fileBytes(t, fs, name)}
			r, err := Open(f, ReaderOptions{Cache: c, PinLimit: 1})
			require.NoError(t, err)
			defer r.Close()
			f.failAt = f.reads + 1
			it := r.NewIterator(IterOptions{})
			require.False(t, it.First())
			require.ErrorIs(t, it.Err(), errDevice)
			require.Len(t, collect(t, it), 1000)
			require.Zero(t, c.Metrics().PinnedBytes)
		})
	}
}
