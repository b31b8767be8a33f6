package filecache

import (
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

func TestGroupSharesDescriptors(t *testing.T) {
	mem := vfs.NewMem()
	w, err := mem.Create("f", vfs.Buffered)
	require.NoError(t, err)
	_, err = w.WriteAt([]byte("x"), 0)
	require.NoError(t, err)
	require.NoError(t, w.Close())

	var g Group
	a, b := New(mem, 4), New(mem, 4)
	var files []vfs.File
	for _, c := range []*Cache{a, b} {
		c.Join(&g, 4)
		for range 4 {
			f, err := c.Add(func() (vfs.File, error) { return c.Open("f", vfs.Buffered) })
			require.NoError(t, err)
			files = append(files, f)
		}
	}
	require.Equal(t, 4, a.Len()+b.Len())
	require.Positive(t, a.Len(), "the largest member gives up a descriptor")

	// A member without descriptors takes those of the others if the process runs out.
	empty := New(mem, 4)
	empty.Join(&g, 4)
	_, err = retry(empty, func() (struct{}, error) {
		if a.Len()+b.Len() > 1 {
			return struct{}{}, syscall.EMFILE
		}
		return struct{}{}, nil
	})
	require.NoError(t, err)

	for _, f := range files {
		_, err := f.ReadAt(make([]byte, 1), 0)
		require.NoError(t, err)
		require.NoError(t, f.Close())
	}
	for _, c := range []*Cache{a, b, empty} {
		c.Leave()
	}
	require.Zero(t, g.descriptors.Load())
	require.Empty(t, g.members)
}
