package sysinfo

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestParseCgroups(t *testing.T) {
	got := parseCgroups("5:cpu,cpuacct:/x\n4:blkio,memory:/a/b\nmalformed\n0::/c:d\n")
	require.Equal(t, []Cgroup{{1, "/a/b"}, {2, "/c:d"}}, got)
}

func TestLowestLimitIncludesAncestors(t *testing.T) {
	root := t.TempDir()
	for name, content := range map[string]string{
		"a/b/memory.max":                 "max\n",
		"a/memory.max":                   "2000\n",
		"memory.max":                     "3000\n",
		"memory/c/memory.limit_in_bytes": "9223372036854771712\n",
		"memory/d/memory.limit_in_bytes": "1000\n",
	} {
		name = filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o777))
		require.NoError(t, os.WriteFile(name, []byte(content), 0o666))
	}
	limit, file := lowestLimit(root, []Cgroup{{2, "/a/b"}})
	require.EqualValues(t, 2000, limit)
	require.Equal(t, root+"/a/memory.max", file)
	limit, _ = lowestLimit(root, []Cgroup{{1, "/c"}})
	require.Zero(t, limit)
	limit, _ = lowestLimit(root, []Cgroup{{2, "/"}, {1, "/d/missing"}})
	require.EqualValues(t, 1000, limit)
}
