package tidy

import (
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// names reports whether text contains the full path of pkg.
func names(text []byte, pkg string) bool {
	return regexp.MustCompile(`(^|[^\w/.-])` + regexp.QuoteMeta(pkg) + `($|[^\w/-])`).Match(text)
}

func TestArchitectureNamesPackages(t *testing.T) {
	text, err := os.ReadFile(filepath.Join(root, "ARCHITECTURE.md"))
	require.NoError(t, err, "the code map of ARCHITECTURE.md has a line for every package")
	for _, pkg := range packages(repository(t)) {
		_, inGroup, _ := strings.Cut(pkg, "internal/")
		if !names(text, pkg) && !((within(pkg, "distrib") || within(pkg, "internal")) && inGroup != "" && names(text, inGroup)) {
			t.Errorf("ARCHITECTURE.md does not name %s", pkg)
		}
	}
}

func TestNames(t *testing.T) {
	for text, want := range map[string]bool{
		"| wal | log |": true, "`wal`": true, "wal": true, "wal.": true, "internal/wal": false, "wal/x": false, "walnut": false, "x-wal": false,
	} {
		require.Equal(t, want, names([]byte(text), "wal"), text)
	}
}
