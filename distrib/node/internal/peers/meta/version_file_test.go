package meta

import (
	"fmt"
	"hash/crc32"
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

func TestPlainNumberDoesNotFinalizeUpgrade(t *testing.T) {
	dir, window := t.TempDir(), version.Supported()
	cachePath := filepath.Join(dir, "topology")
	body := fmt.Sprintf(`{"Topology":{"Version":%d}}`, window.Min)
	cache := fmt.Sprintf("%08x\n%s", crc32.Checksum([]byte(body), crc32.MakeTable(crc32.Castagnoli)), body)
	require.NoError(t, os.WriteFile(cachePath, []byte(cache), 0o600))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "VERSION"), fmt.Appendln(nil, window.Max), 0o600))
	f, err := CheckDirectory(dir, cachePath)
	require.NoError(t, err)
	require.NoError(t, f.Raise(window.Min))
	content, err := os.ReadFile(f.path)
	require.NoError(t, err)
	require.Equal(t, formatVersionFile(window.Min), string(content))
}
