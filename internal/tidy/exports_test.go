package tidy

import (
	"go/ast"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// maxExportedNames bounds the names that other modules can import. Each of them is something that
// a user has to read past and may come to depend on.
const maxExportedNames = 1651

// countExported counts a file's exported top-level names, and the exported methods and fields of
// its exported types.
func countExported(f *source) (n int) {
	count := func(names ...*ast.Ident) {
		for _, name := range names {
			if name.IsExported() {
				n++
			}
		}
	}
	ast.Inspect(f.ast, func(node ast.Node) bool {
		switch node := node.(type) {
		case *ast.FuncDecl:
			if receiverExported(node) {
				count(node.Name)
			}
			return false
		case *ast.ValueSpec:
			count(node.Names...)
			return false
		case *ast.TypeSpec:
			count(node.Name)
			return node.Name.IsExported()
		case *ast.Field:
			count(node.Names...)
		}
		return true
	})
	return n
}

func TestExportedNameCount(t *testing.T) {
	files := repository(t)
	counts, total := map[string]int{}, 0
	for _, f := range files {
		if !f.test && f.ast.Name.Name != "main" && !slices.Contains(strings.Split(f.pkg, "/"), "internal") {
			counts[f.pkg] += countExported(f)
			total += countExported(f)
		}
	}
	t.Logf("%d importable names: %v", total, counts)
	require.LessOrEqual(t, total, maxExportedNames, "unexport names, or move them to an internal package")
}

func TestCountExported(t *testing.T) {
	f, err := parse("x/x.go", []byte(`package x
const A, b = 1, 2
type C struct{ D, e int }
type f struct{ Hidden int }
type G interface{ H() }
func (C) I() { type Local int }
func (f) Hidden() {}
`))
	require.NoError(t, err)
	require.Equal(t, 6, countExported(f))
}
