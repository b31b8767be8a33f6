package compaction

import (
	"bytes"
	"context"
	"fmt"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/block"
)

// TestBlockReuse merges a few changes into a large level. The output must match the model and reuse
// a minimum share of the input blocks. It must reuse none if the compression has changed.
func TestBlockReuse(t *testing.T) {
	for name, c := range map[string]struct {
		change     func(tr *tree, i int)
		least      float64 // minimum share of output blocks that are reused
		compressed block.Compression
	}{
		"updates":               {func(tr *tree, i int) { tr.put(reuseKey(i), reuseValue("new", i)) }, 0.65, block.Snappy},
		"inserts":               {func(tr *tree, i int) { tr.put(reuseKey(i)+"+", reuseValue("new", i)) }, 0.25, block.Snappy},
		"deletions":             {func(tr *tree, i int) { tr.delete(reuseKey(i)) }, 0.25, block.Snappy},
		"range deletions":       {func(tr *tree, i int) { tr.deleteRange(reuseKey(i), reuseKey(i+3)) }, 0.25, block.Snappy},
		"different compression": {func(tr *tree, i int) { tr.put(reuseKey(i), reuseValue("new", i)) }, 0, block.Zstd},
		"no compression":        {func(tr *tree, i int) { tr.put(reuseKey(i), reuseValue("new", i)) }, 0, block.None},
	} {
		t.Run(name, func(t *testing.T) {
			tr := newTree(t, Options{TargetFileBytes: 1 << 20}) // the end of a table would shift the blocks
			for i := range 4000 {
				tr.put(reuseKey(i), reuseValue("old", i))
			}
			_, err := tr.flush()
			require.NoError(t, err)
			tr.compactAll()
			for i := 0; i < 4000; i += 73 {
				c.change(tr, i)
			}
			tr.snapshots = append(tr.snapshots, tr.seq-20) // keeps the old versions of some keys
			_, err = tr.flush()
			require.NoError(t, err)

			env := tr.env()
			env.WriterOptions = func(int) sstable.WriterOptions {
				return sstable.WriterOptions{BitsPerKey: 10, Compression: c.compressed, BlockSize: 512, PartitionSize: 100}
			}
			r, err := Run(context.Background(), env, newPlan(tr.v, Input{0, tr.v.Levels[0]}, bottom, reasonL0))
			require.NoError(t, err)
			tr.install(r)
			tr.check()
			blocks := 0
			for _, table := range r.Tables {
				reader, release, err := tr.openTable(table)
				require.NoError(t, err)
				_, err = reader.Verify(context.Background())
				require.NoError(t, err)
				blocks += int(reader.Properties().NumDataBlocks)
				release()
			}
			t.Logf("%d of %d blocks", r.BlocksReused, blocks)
			require.GreaterOrEqual(t, float64(r.BlocksReused), c.least*float64(blocks))
			require.Equal(t, c.least == 0, r.BlocksReused == 0)
		})
	}
}

func reuseKey(i int) string { return fmt.Sprintf("key%06d", i) }

func reuseValue(prefix string, i int) []byte {
	return bytes.Repeat(fmt.Appendf(nil, "%s%05d", prefix, i), 12)
}
