package engine

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDocListsEverySourceFile(t *testing.T) {
	sources := func(pattern string) []string {
		names, _ := filepath.Glob(pattern)
		require.NotEmpty(t, names, pattern)
		return slices.DeleteFunc(names, func(name string) bool { return strings.HasSuffix(name, "_test.go") })
	}
	doc, err := os.ReadFile("doc.go")
	require.NoError(t, err)
	listed := []string{"doc.go"}
	for _, pattern := range regexp.MustCompile(`[\w*]+\.go\b`).FindAllString(string(doc), -1) {
		listed = append(listed, sources(pattern)...)
	}
	require.ElementsMatch(t, sources("*.go"), listed)
}
