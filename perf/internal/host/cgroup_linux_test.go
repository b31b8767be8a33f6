package host

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
)

func TestMemoryCgroup(t *testing.T) {
	root := t.TempDir()
	v1 := []sysinfo.Cgroup{{Version: 1, Path: "/a/b"}, {Version: 2, Path: "/"}}
	require.Equal(t, []cgroupParent{{"v1", root + "/memory/a/b"}}, cgroupParents(root, v1))
	require.Empty(t, cgroupParents(root, []sysinfo.Cgroup{{Version: 2, Path: "/a"}}), "on a hybrid system, cgroup v2 does not control memory")
	require.NoError(t, os.WriteFile(filepath.Join(root, "cgroup.controllers"), []byte("memory"), 0o666))
	require.Equal(t, []cgroupParent{{"v2", root + "/a/b"}, {"v2", root + "/a"}}, cgroupParents(root, []sysinfo.Cgroup{{Version: 2, Path: "/a/b"}}))
	require.Equal(t, []cgroupParent{{"v2", root}}, cgroupParents(root, []sysinfo.Cgroup{{Version: 2, Path: "/"}}))

	none := LimitMemory(os.Getpid(), 0)
	require.Equal(t, &Isolation{Process: true, Note: "no --memory given"}, none.Isolation())
	require.Zero(t, none.OOMKills())
	none.Remove()
	require.Contains(t, none.Isolation().String(), "no memory cgroup: no --memory given")
	require.Contains(t, Isolation{Process: true, Cgroup: "v2", Limit: 1 << 30}.String(), "(v2) limited to 1.00 GiB, page")
	require.Equal(t, "in the kvbench process", Isolation{}.String())
}
