package runbook

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

// deployTool returns the path of a program that .ci/tools deploy installs.
func deployTool(t *testing.T, name string) string {
	t.Helper()
	testenv.Acceptance(t)
	dir := filepath.Join(cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache")), "cambium", "deploy")
	for _, candidate := range []string{filepath.Join(dir, "debian/usr/bin", name), name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	testenv.Missing(t, name+" (.ci/tools deploy installs it)")
	return ""
}

// writeFile writes a file in the cluster's directory and returns its path.
func (c *cluster) writeFile(name, content string) string {
	c.t.Helper()
	path := filepath.Join(c.dir, name)
	require.NoError(c.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// spawn starts a server other than kvnode, without waiting until it is ready.
func (c *cluster) spawn(path string, args ...string) {
	c.t.Helper()
	name := filepath.Base(path)
	server := c.supervisor.Add(name, filepath.Join(c.dir, name+".log"))
	require.NoError(c.t, server.Start(c.t.Context(), proc.Command{
		Path: "sh", Args: append([]string{"-c", `echo ready "$0"; exec "$0" "$@"`, path}, args...),
	}))
	c.spawned = append(c.spawned, server)
}
