package meta

import (
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
)

// TestEveryFlippedBitOfVersionFileIsDamage uses a directory without a cached topology, which would
// make up for the file.
func TestEveryFlippedBitOfVersionFileIsDamage(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "VERSION")
	for v := version.Supported().Min; v <= version.Supported().Max; v++ {
		number := strconv.Itoa(int(v))
		require.NoError(t, os.WriteFile(path, []byte(number+"\n"), 0o600)) // as release 0.3.0 does
		f, err := CheckDirectory(dir, "")
		require.NoError(t, err)
		require.NoError(t, f.Raise(version.First))
		content, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, number, strings.TrimSpace(string(content)), "release 0.3.0 must be able to read it")
		for bit := range 8 * len(content) {
			content[bit/8] ^= 1 << (bit % 8)
			require.NoError(t, os.WriteFile(path, content, 0o600))
			_, err := CheckDirectory(dir, "")
			require.ErrorContains(t, err, "is damaged", "%q", content)
			content[bit/8] ^= 1 << (bit % 8)
		}
	}
}
