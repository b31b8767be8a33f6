package mutants_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestPatchesApply checks that make refind can still restore each old bug.
func TestPatchesApply(t *testing.T) {
	git, err := exec.LookPath("git")
	if err != nil {
		testenv.Missing(t, "git")
	}
	patches, err := filepath.Glob("testdata/*/*.patch")
	require.NoError(t, err)
	for _, patch := range patches {
		t.Run(filepath.Base(patch), func(t *testing.T) {
			out, err := exec.Command(git, "-C", "../../..", "apply", "--check", filepath.Join("internal/testing/mutants", patch)).CombinedOutput()
			require.NoError(t, err, "%s%s", out, remedy)
			requireDeclarations(t, patch)
		})
	}
}

const remedy = "Restore the bug in the current code, and replace the diff with the output of git diff -U2."

// requireDeclarations checks that each file still has the declarations that its hunks name. If a
// function has moved to another file, git may apply its hunk to similar lines of another function.
func requireDeclarations(t *testing.T, patch string) {
	diff, err := os.ReadFile(patch)
	require.NoError(t, err)
	var source []byte
	for line := range strings.Lines(string(diff)) {
		if name, ok := strings.CutPrefix(line, "+++ b/"); ok {
			source, err = os.ReadFile(filepath.Join("../../..", strings.TrimSpace(name)))
			require.NoError(t, err)
		} else if _, declaration, ok := strings.Cut(line, " @@ "); ok && strings.HasPrefix(line, "@@") {
			require.True(t, strings.Contains(string(source), strings.TrimSpace(declaration)), "cannot find %s%s", declaration, remedy)
		}
	}
}

func TestPatchesAreDocumented(t *testing.T) {
	page, err := os.ReadFile("../../../docs/internals/testing.md")
	require.NoError(t, err)
	patches, err := filepath.Glob("testdata/*/*.patch")
	require.NoError(t, err)
	require.NotEmpty(t, patches)
	for _, patch := range patches {
		commit, _, _ := strings.Cut(filepath.Base(patch), "-")
		require.Regexp(t, `(?m)^\| `+filepath.Base(filepath.Dir(patch))+` \|.*`+commit, string(page))
	}
}
