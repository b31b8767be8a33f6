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
		"a/e/memory.high":                "1500\n",
		"memory/f/memory.stat":           "rss 1\nhierarchical_memory_limit 500\n",
	} {
		name = filepath.Join(root, name)
		require.NoError(t, os.MkdirAll(filepath.Dir(name), 0o777))
		require.NoError(t, os.WriteFile(name, []byte(content), 0o666))
	}
	for c, want := range map[Cgroup]int64{
		{2, "/a/b"}: 2000, {2, "/a/e"}: 1500, {2, "/"}: 3000, {1, "/c"}: 9223372036854771712, {1, "/d/missing"}: 1000, {1, "/f"}: 500,
	} {
		require.Equal(t, want, c.lowestLimit(root), c)
	}
}

func TestCgroupBelowMount(t *testing.T) {
	const mounts = "30 20 0:25 / /sys/fs/cgroup rw - tmpfs tmpfs rw\n31 30 0:26 /docker/a /sys/fs/cgroup/memory rw - cgroup cgroup rw,memory\n"
	for c, want := range map[Cgroup]string{{1, "/docker/a"}: "/", {1, "/docker/a/unit"}: "/unit", {1, "/docker/ab"}: "/docker/ab", {2, "/a"}: "/a"} {
		require.Equal(t, want, c.belowMount(mounts).Path, c)
	}
}
