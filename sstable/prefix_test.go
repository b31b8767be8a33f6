package sstable

import (
	"bytes"
	"fmt"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestParsePrefix(t *testing.T) {
	require.Equal(t, NewPrefix(3, false), ParsePrefix("rocksdb.FixedPrefix.3"))
	require.Equal(t, NewPrefix(12, true), ParsePrefix("rocksdb.CappedPrefix.12"))
	for _, name := range []string{"", "nullptr", "3", "rocksdb.Noop", "rocksdb.FixedPrefix.0", "rocksdb.FixedPrefix.-1", "rocksdb.FixedPrefix.3x"} {
		require.Zero(t, ParsePrefix(name), name)
	}
}

// shortKeys returns all keys of up to three bytes from a small alphabet, in bytewise order.
func shortKeys() [][]byte {
	keys := [][]byte{{}}
	for i := 0; len(keys[i]) < 3; i++ {
		for _, c := range []byte("\x00ab\xff") {
			keys = append(keys, append(slices.Clip(keys[i]), c))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

// MayContainRange must not rule out any range that has an entry.
func TestMayContainRangeHasNoFalseNegatives(t *testing.T) {
	keys := shortKeys()
	rapid.Check(t, func(t *rapid.T) {
		var c content
		first := rapid.IntRange(0, len(keys)-1).Draw(t, "first")
		for i := first; i < len(keys); i += rapid.IntRange(1, 9).Draw(t, "step") {
			for seq := rapid.Uint64Range(1, 2).Draw(t, "versions"); seq > 0; seq-- {
				c.points = append(c.points, pair{ikey.Make(keys[i], seq, ikey.KindSet), "v"})
			}
		}
		fs := vfs.NewMem()
		writeTable(t, fs, "t.sst", c, WriterOptions{
			Prefix:     NewPrefix(rapid.IntRange(1, 3).Draw(t, "prefix"), rapid.Bool().Draw(t, "capped")),
			FileNumber: 7, BitsPerKey: 50, BlockSize: 30, PartitionSize: rapid.SampledFrom([]int{0, 1, 70}).Draw(t, "partition"),
		})
		r := openFile(t, fs, "t.sst", ReaderOptions{})
		defer r.Close()
		for _, lower := range keys {
			i := slices.IndexFunc(c.points, func(p pair) bool { return bytes.Compare(p.key.User, lower) >= 0 })
			for _, upper := range keys {
				if i < 0 || bytes.Compare(c.points[i].key.User, upper) >= 0 {
					continue
				}
				if may, err := r.MayContainRange(lower, upper); !may || err != nil {
					t.Fatalf("[%q, %q) has %v, but got %v, %v", lower, upper, c.points[i].key, may, err)
				}
			}
		}
	})
}

func TestMayContainRangeRulesOutPrefixes(t *testing.T) {
	var c content
	for i := range 500 {
		c.points = append(c.points, pair{ikey.Make(fmt.Appendf(nil, "%04d/key", 2*i), 1, ikey.KindSet), "v"})
	}
	for _, partitionSize := range []int{0, 300} {
		fs, name := tableOf(t, c, WriterOptions{Prefix: NewPrefix(5, false), FileNumber: 7, BitsPerKey: 30, PartitionSize: partitionSize})
		r := openFile(t, fs, name, ReaderOptions{})
		require.Equal(t, "rocksdb.FixedPrefix.5", r.Properties().PrefixExtractor)
		for i := range 1000 {
			may, err := r.MayContainRange(fmt.Appendf(nil, "%04d/", i), fmt.Appendf(nil, "%04d0", i))
			require.NoError(t, err)
			require.Equal(t, i%2 == 0, may, "prefix %d", i)
		}
		require.NoError(t, r.Close())
	}
}

// Without a footer, Salvage learns the order only from the properties, which follow the data.
func TestSalvageFindsOrder(t *testing.T) {
	for _, order := range testenv.Orders {
		c := numbered(300, 20)
		slices.SortFunc(c.points, func(a, b pair) int { return order.CompareKeys(a.key, b.key) })
		fs := vfs.NewMem()
		info := writeTable(t, fs, "t.sst", c, WriterOptions{Order: order, BlockSize: 500})
		f, err := fs.OpenReadWrite("t.sst", vfs.Buffered)
		require.NoError(t, err)
		require.NoError(t, f.Truncate(int64(info.Size)-10))
		s, err := Salvage(f, nil, testenv.Orders...)
		require.NoError(t, err)
		require.Empty(t, s.Gaps, order.Name())
		var got []pair
		require.NoError(t, s.Each(func(k ikey.Key, v []byte) error {
			got = append(got, pair{k.Clone(), string(v)})
			return nil
		}))
		require.Equal(t, c.points, got)
		require.NoError(t, f.Close())
	}
}
