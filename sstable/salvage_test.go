package sstable

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/sstable/block"
)

// TestSalvage damages a table in many places. Each key must be salvaged or lie in a gap, and one
// flipped bit must not cost more than one block.
func TestSalvage(t *testing.T) {
	const n, perBlock = 120, 20
	key := func(i int) []byte { return fmt.Appendf(nil, "key%04d", i) }
	for _, opts := range []WriterOptions{{checksum: block.ChecksumCRC32C}, {checksum: block.ChecksumXXH3, Compression: block.Snappy}, {PartitionSize: 40}} {
		mem := vfs.NewMem()
		f, err := mem.Create("table", vfs.Buffered)
		require.NoError(t, err)
		opts.BlockSize, opts.BitsPerKey = 256, 10
		w := NewWriter(vfs.NewSequentialWriter(f, vfs.WriterOptions{}), opts)
		for i := range n {
			require.NoError(t, w.Add(ikey.Make(key(i), 9, ikey.KindSet), key(i)))
		}
		require.NoError(t, w.AddRangeDelete(key(3), key(7), 5))
		info, err := w.Finish()
		require.NoError(t, err)
		f, err = mem.OpenReadWrite("table", vfs.Buffered)
		require.NoError(t, err)
		whole := make([]byte, info.Size)
		require.NoError(t, vfs.ReadFullAt(f, whole, 0))

		salvage := func(size int, flips ...int) (s *Salvaged, found int) {
			b := bytes.Clone(whole[:size])
			for _, at := range flips {
				b[at] ^= 0x40
			}
			_, err := f.WriteAt(b, 0)
			require.NoError(t, err)
			require.NoError(t, f.Truncate(int64(size)))
			s, err = Salvage(f, nil)
			require.NoError(t, err, flips)
			have := map[string]bool{}
			require.NoError(t, s.Each(func(k ikey.Key, value []byte) error {
				have[string(k.User)] = bytes.Equal(k.User, value)
				return nil
			}))
			for i := range n {
				inGap := slices.ContainsFunc(s.Gaps, func(g Gap) bool {
					return bytes.Compare(g.Start, key(i)) <= 0 && (g.End == nil || bytes.Compare(key(i), g.End) < 0)
				})
				if !have[string(key(i))] && !inGap {
					t.Fatalf("size %d, flips %v: key %d is lost silently", size, flips, i)
				}
			}
			require.True(t, s.RangeDelsLost || len(s.RangeDels) == 1, "size %d, flips %v", size, flips)
			return s, len(have)
		}
		size, dataEnd := len(whole), int(info.Properties.DataSize)
		for at := size - 1; at >= 0; at -= 23 {
			s, found := salvage(size, at)
			if at >= dataEnd {
				require.Equal(t, n, found, "flip at %d", at)
			} else {
				require.Greater(t, found, n-perBlock, "flip at %d", at)
				require.True(t, len(s.Gaps) == 1 && s.Gaps[0].End != nil && !s.RangeDelsLost, "flip at %d", at)
			}
			_, found = salvage(at)
			require.Greater(t, found, min(n, n*at/dataEnd)-perBlock, "truncated to %d", at)
		}
		s, _ := salvage(size, size-1)
		require.True(t, len(s.Gaps) == 0 && !s.RangeDelsLost, "only the footer is damaged")
		_, found := salvage(size, size-1, dataEnd/2)
		require.Greater(t, found, n-perBlock, "the blocks after the damage")
	}
}

// TestSalvageEverySector moves a sector of zeros or random bytes across the end of a table.
// The damage must never pass for an unknown feature, and costs only the blocks it hits.
func TestSalvageEverySector(t *testing.T) {
	const n, sector = 60, 512
	rng := rand.NewChaCha8([32]byte{})
	key := func(i int) []byte { return fmt.Appendf(nil, "account:%04d", i) }
	for _, opts := range []WriterOptions{{BitsPerKey: 10}, {Compression: block.Snappy}, {BitsPerKey: 10, PartitionSize: 40}} {
		mem := vfs.NewMem()
		f, err := mem.Create("table", vfs.Buffered)
		require.NoError(t, err)
		opts.BlockSize = 256
		w := NewWriter(vfs.NewSequentialWriter(f, vfs.WriterOptions{}), opts)
		for i := range n {
			require.NoError(t, w.Add(ikey.Make(key(i), 9, ikey.KindSet), key(i)))
		}
		info, err := w.Finish()
		require.NoError(t, err)
		whole, err := vfs.ReadFile(mem, "table", 1<<20)
		require.NoError(t, err)
		dataEnd := int(info.Properties.DataSize)
		for at := max(0, dataEnd-sector); at < len(whole); at += testenv.Size(3, 1, 1) {
			b := bytes.Clone(whole)
			part := b[at:min(at+sector, len(b))]
			for _, fill := range []func(){func() { clear(part) }, func() { _, _ = rng.Read(part) }} {
				fill()
				r, err := Open(&bytesFile{data: b}, ReaderOptions{})
				require.NotErrorIs(t, err, corrupt.ErrUnsupported, "sector at %d", at)
				if err == nil {
					require.NoError(t, r.Close())
				}
				s, err := Salvage(&bytesFile{data: b}, nil)
				require.NoError(t, err, "sector at %d", at)
				found := 0
				require.NoError(t, s.Each(func(k ikey.Key, value []byte) error {
					found++
					require.Equal(t, k.User, value, "sector at %d", at)
					return nil
				}))
				require.True(t, found == n || (at < dataEnd && len(s.Gaps) > 0), "sector at %d leaves %d keys", at, found)
			}
		}
	}
}
