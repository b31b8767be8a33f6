package tidy

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

const (
	root   = "../../.."
	module = "github.com/cambiumdb/cambium"
)

// source is one parsed Go file.
type source struct {
	name string // slash-separated path from the root
	pkg  string // directory of the file, or "" for the root
	test bool
	text string
	ast  *ast.File
	fset *token.FileSet
}

func (s *source) at(p token.Pos) string {
	return fmt.Sprintf("%s:%d", s.name, s.fset.Position(p).Line)
}

// localImports returns the Cambium packages that the file imports, as paths from the root.
func (s *source) localImports() (pkgs []string) {
	for _, imp := range s.imports() {
		if rest, ok := strings.CutPrefix(imp, module); ok {
			pkgs = append(pkgs, strings.TrimPrefix(rest, "/"))
		}
	}
	return pkgs
}

func (s *source) imports() (paths []string) {
	for _, imp := range s.ast.Imports {
		paths = append(paths, strings.Trim(imp.Path.Value, "`\""))
	}
	return paths
}

func parse(name string, content []byte) (*source, error) {
	fset := token.NewFileSet()
	file, err := parser.ParseFile(fset, name, content, parser.ParseComments|parser.SkipObjectResolution)
	if err != nil {
		return nil, err
	}
	pkg := path.Dir(name)
	if pkg == "." {
		pkg = ""
	}
	return &source{name: name, pkg: pkg, test: strings.HasSuffix(name, "_test.go"), text: string(content), ast: file, fset: fset}, nil
}

// repository returns the hand-written Go files of all modules, outside hidden directories and
// testdata. All tests share the syntax trees, and must not change them.
func repository(t *testing.T) []*source {
	files, err := parseRepository()
	require.NoError(t, err)
	require.Greater(t, len(files), 20, "is %s the root?", root)
	return slices.Clone(files)
}

var parseRepository = sync.OnceValues(func() (files []*source, err error) {
	err = filepath.WalkDir(root, func(name string, d fs.DirEntry, err error) error {
		if err != nil {
			return err
		}
		rel, err := filepath.Rel(root, name)
		if err != nil {
			return err
		}
		rel = filepath.ToSlash(rel)
		if d.IsDir() {
			if rel != "." && skipped(d.Name()) {
				return filepath.SkipDir
			}
			return nil
		}
		if !strings.HasSuffix(rel, ".go") || strings.HasSuffix(rel, ".pb.go") { // generated
			return nil
		}
		content, err := os.ReadFile(name)
		if err != nil {
			return err
		}
		file, err := parse(rel, content)
		if err != nil {
			return err
		}
		files = append(files, file)
		return nil
	})
	return files, err
})

func skipped(dir string) bool {
	return dir == "testdata" || strings.HasPrefix(dir, ".") || strings.HasPrefix(dir, "_")
}

func packages(files []*source) (pkgs []string) {
	for _, f := range files {
		pkgs = append(pkgs, f.pkg)
	}
	slices.Sort(pkgs)
	return slices.Compact(pkgs)
}

// report fails the test with every problem on a line of its own.
func report(t *testing.T, problems []string) {
	t.Helper()
	for _, p := range problems {
		t.Error(p)
	}
}
