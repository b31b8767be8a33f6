package wal

import (
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestWritebackIsCounted reuses one slot of a backlog file, whose pages the kernel writes after
// every tenth use.
func TestWritebackIsCounted(t *testing.T) {
	const writebacks, uses = 50, 10
	for _, mode := range []string{"measured", "estimated"} {
		t.Run(mode, func(t *testing.T) {
			var reported int64
			now := time.Now()
			b := &backlogFile{opts: &Options{
				BacklogFS: vfs.OS(nil), BacklogPath: filepath.Join(t.TempDir(), "backlog"),
				OnWrite: func(n int64) { reported += n }, Now: func() time.Time { return now },
			}}
			require.NoError(t, b.grow(1))
			if mode == "estimated" {
				b.writeback.countedAt = map[int]time.Time{}
			} else if b.writeback.countedAt != nil {
				t.Skip("the kernel or the file system does not report dirty pages")
			}
			rec := make([]byte, slotBytes-backlogRecordHeader-saltBytes)
			for id := range int64(writebacks * uses) {
				require.NoError(t, b.add(rec, Position{Segment: 1, Records: id + 1}, id+1, id))
				if (id+1)%uses != 0 {
					continue
				}
				require.NoError(t, b.file.Sync())
				if mode == "estimated" {
					now = now.Add(writebackInterval)
				}
			}
			require.NoError(t, b.close(writebacks*uses, false))
			// Other programs may cause further writebacks.
			require.InEpsilon(t, writebacks*slotBytes, reported, 0.5)
		})
	}
}
