package tidy

import (
	"go/ast"
	"go/token"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// TestFailureReasons checks that package api declares the reasons that kv.proto promises, and that
// other code uses those constants.
func TestFailureReasons(t *testing.T) {
	find := func(name, pattern string) (words []string) {
		content, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(string(content), -1) {
			words = append(words, m[1])
		}
		require.NotEmpty(t, words, name)
		return words
	}
	const list = "distrib/api/reason.go"
	reasons := find(list, `= "(\w+)"`)
	require.Subset(t, reasons, find("distrib/api/kv.proto", `  //   - ([A-Z_]+): `))

	// Two results of OpStatus are spelled like reasons.
	exempt := []string{list, "distrib/client/status.go", "distrib/node/internal/coord/quorum/status.go"}
	for _, f := range repository(t) {
		if f.test || slices.Contains(exempt, f.name) {
			continue
		}
		for node := range ast.Preorder(f.ast) {
			if s, ok := node.(*ast.BasicLit); ok && s.Kind == token.STRING && slices.Contains(reasons, strings.Trim(s.Value, "`\"")) {
				t.Errorf("%s: replace %s with its constant from %s", f.at(s.Pos()), s.Value, list)
			}
		}
	}
}
