package install

import (
	"debug/buildinfo"
	"debug/elf"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRelease checks the files of make release. It omits -trimpath, which would recompile every
// dependency.
func TestRelease(t *testing.T) {
	testenv.Acceptance(t)
	out := t.TempDir()
	run(t, "sh", "-c", `umask 077 && "$0" "$1"`, root+"/.ci/release", out)
	committed := run(t, "git", "log", "-1", "--no-show-signature", "--format=%ct")
	t.Chdir(out)
	archive, _, _ := strings.Cut(run(t, "sha256sum", "--check", "SHA256SUMS"), ":")
	run(t, "tar", "--strip-components=1", "-xpzf", archive)
	require.Equal(t, "755 "+committed+"644 "+committed, run(t, "stat", "--format=%a %Y", "kvnode", "LICENSE"))

	content, err := os.ReadFile("TAGS")
	require.NoError(t, err)
	tags := strings.Fields(string(content))
	require.Len(t, tags, len(moduleDirs))
	version := tags[0]
	for i, dir := range moduleDirs {
		require.Equal(t, path.Join(dir, version), tags[i])
	}

	content, err = os.ReadFile("THIRD-PARTY-LICENSES.txt")
	require.NoError(t, err)
	licenses := string(content)
	for _, name := range []string{"kvnode", "kvctl", "kvbench"} {
		require.Contains(t, run(t, "./"+name, "--version"), name+" version "+version[1:]+" (")
		program, err := elf.Open(name)
		require.NoError(t, err)
		require.Nil(t, program.Section(".symtab"), "%s is not stripped", name)
		require.NoError(t, program.Close())

		info, err := buildinfo.ReadFile(name)
		require.NoError(t, err)
		for _, m := range info.Deps {
			heading := "======== " + m.Path + "@" + m.Version + ": "
			if m.Path == "github.com/DataDog/zstd" {
				heading += "ZSTD_LICENSE" // the license of the C code
			}
			if !strings.HasPrefix(m.Path, rootModule) {
				require.True(t, strings.Contains(licenses, heading), "the licenses lack %q", heading)
			}
		}
	}
}
