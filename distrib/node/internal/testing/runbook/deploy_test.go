package runbook

import (
	"cmp"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testenv"
)

// deployTool returns the path of a program that .ci/tools deploy installs.
func deployTool(t *testing.T, name string) string {
	t.Helper()
	testenv.Acceptance(t)
	dir := filepath.Join(cmp.Or(os.Getenv("XDG_CACHE_HOME"), filepath.Join(os.Getenv("HOME"), ".cache")), "cambium", "deploy")
	for _, candidate := range []string{filepath.Join(dir, "conda/bin", name), filepath.Join(dir, "debian/usr/bin", name), name} {
		if path, err := exec.LookPath(candidate); err == nil {
			return path
		}
	}
	testenv.Missing(t, name+" (.ci/tools deploy installs it)")
	return ""
}

// localPaths replaces the absolute paths of a deployment with those of the node.
func (n *node) localPaths(text string) string {
	return strings.NewReplacer("/usr/local/bin", n.bin, "/etc/cambium", n.c.certFile(""), "/var/lib/cambium", n.dir).Replace(text)
}

// writeFile writes a file in the cluster's directory and returns its path.
func (c *cluster) writeFile(name, content string) string {
	c.t.Helper()
	path := filepath.Join(c.dir, name)
	require.NoError(c.t, os.WriteFile(path, []byte(content), 0o600))
	return path
}

// TestSystemd validates the unit with systemd-analyze, and its command and settings with kvnode.
func TestSystemd(t *testing.T) {
	c := newCluster(t, options{nodes: 1, tls: true})
	n := c.node("n1")
	unit := n.localPaths(readFile(t, "deploy/systemd/kvnode.service"))
	c.writeFile("certs/kvnode.yaml", n.localPaths(readFile(t, "deploy/systemd/kvnode.yaml")))

	command := regexp.MustCompile(`(?m)^ExecStart=(\S+) start (.*)$`).FindStringSubmatch(unit)
	require.NotNil(t, command)
	succeed(t, append([]string{command[1], "config", "validate"}, strings.Fields(command[2])...)...)

	r := execute(t, deployTool(t, "systemd-analyze"), "verify", c.writeFile("kvnode.service", unit))
	require.NoError(t, r.err())
	require.NotContains(t, r.stdout+r.stderr, "kvnode.service", "an unknown directive is only a warning")
}
