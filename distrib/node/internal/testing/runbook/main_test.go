package runbook

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

const (
	root = "../../../../.." // of the repository

	binEnv = "CAMBIUM_TEST_BIN" // names a directory with existing binaries
)

// builds caches the directories that binaries has built, by their build flags.
var builds = struct {
	sync.Mutex
	dirs map[string]string
}{dirs: map[string]string{}}

func TestMain(m *testing.M) {
	testenv.ClearSettings()
	code := m.Run()
	for _, dir := range builds.dirs {
		if err := os.RemoveAll(dir); err != nil {
			fmt.Fprintln(os.Stderr, err)
			code = 1
		}
	}
	os.Exit(code)
}

// binaries returns a directory with kvnode and kvctl. It builds them once for each set of flags.
func binaries(t *testing.T, buildFlags ...string) string {
	t.Helper()
	key := strings.Join(buildFlags, " ")
	if dir := os.Getenv(binEnv); dir != "" && key == "" {
		return dir
	}
	builds.Lock()
	defer builds.Unlock()
	if dir, ok := builds.dirs[key]; ok {
		return dir
	}
	dir, err := os.MkdirTemp("", "runbook-bin-")
	require.NoError(t, err)
	builds.dirs[key] = dir
	args := append([]string{"build", "-C", root, "-o", dir + string(filepath.Separator)}, buildFlags...)
	out, err := exec.Command("go", append(args, "./cmd/kvnode", "./cmd/kvctl")...).CombinedOutput()
	require.NoError(t, err, "%s", out)
	return dir
}

// readFile returns a file of the repository.
func readFile(t *testing.T, name string) string {
	t.Helper()
	b, err := os.ReadFile(filepath.Join(root, name))
	require.NoError(t, err)
	return string(b)
}
