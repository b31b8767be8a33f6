package testenv

import (
	"os/exec"
	"testing"

	"github.com/stretchr/testify/require"
)

// Commands returns a temporary directory with the named programs of cmd/, built from the work tree.
// Unlike go build, go run keeps a linked program in the build cache, so all test packages share it.
func Commands(t testing.TB, names ...string) string {
	t.Helper()
	dir := t.TempDir()
	for _, name := range names {
		out, err := exec.Command("go", "run", "-exec", "cp", "github.com/cambiumdb/cambium/cmd/"+name, dir).CombinedOutput()
		require.NoError(t, err, "build %s: %s", name, out)
	}
	return dir
}
