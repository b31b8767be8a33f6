package vfs_test

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// TestDirNames checks that markers never appear in the names of files or in errors, even if a Dir
// is bound through a wrapper of another.
func TestDirNames(t *testing.T) {
	for _, dir := range []string{"db", "db/", "./db", "/a//b", "/", "."} {
		mem := vfs.NewMem()
		require.NoError(t, mem.MkdirAll(dir))
		outer, err := vfs.Bind(mem, dir)
		require.NoError(t, err)
		inner, err := vfs.Bind(vfs.NewFault(outer), dir)
		require.NoError(t, err)
		name := strings.TrimRight(dir, "/") + "/f"
		for _, d := range []*vfs.Dir{inner, outer} {
			_, err = d.Open(name, vfs.Buffered)
			require.EqualError(t, err, "open "+name+": file does not exist")
			f, err := d.Create(name, vfs.Buffered)
			require.NoError(t, err)
			require.Equal(t, name, f.Name())
			require.NoError(t, mem.Remove(name))
			d.Close()
		}
	}
}
