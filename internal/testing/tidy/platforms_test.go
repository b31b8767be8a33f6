package tidy

import (
	"cmp"
	"encoding/json"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestDarwinTypeChecks type-checks all packages and tests for darwin/arm64, without cgo. go vet
// would first compile all dependencies for that platform, which takes minutes.
func TestDarwinTypeChecks(t *testing.T) {
	testenv.Slow(t)
	report(t, darwinTypeErrors(t, root, "work"))
	report(t, darwinTypeErrors(t, filepath.Join(root, "perf/peers"), "./..."))
}

func TestDarwinRule(t *testing.T) {
	testenv.Slow(t)
	dir := t.TempDir()
	for name, text := range map[string]string{
		"go.mod":           "module x",
		"x.go":             "package x; func f() { OnLinux() }",
		"x_linux.go":       "package x; func OnLinux() {}",
		"internal_test.go": `package x; import "syscall"; func g() { _ = syscall.MNT_DETACH }`,
		"external_test.go": `package x_test; import "x"; func h() { x.OnLinux() }`,
	} {
		require.NoError(t, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o666))
	}
	problems := strings.Join(darwinTypeErrors(t, dir, "."), "\n")
	for _, name := range []string{"OnLinux", "syscall.MNT_DETACH", "x.OnLinux"} {
		require.Contains(t, problems, "undefined: "+name)
	}
}

// listedPackage is a package as go list describes it. It implements types.Importer.
type listedPackage struct {
	ImportPath, Dir string
	GoFiles         []string
	ImportMap       map[string]string
	DepOnly         bool

	checked map[string]*types.Package
}

func (p *listedPackage) Import(path string) (*types.Package, error) {
	return p.checked[cmp.Or(p.ImportMap[path], path)], nil
}

// darwinTypeErrors checks the packages that match pattern, and the declarations of their
// dependencies. go list prints each package after its imports.
func darwinTypeErrors(t *testing.T, dir, pattern string) (problems []string) {
	cmd := exec.Command("go", "list", "-deps", "-test", "-json=ImportPath,Dir,GoFiles,ImportMap,DepOnly", pattern)
	cmd.Dir = dir
	cmd.Env = append(cmd.Environ(), "GOOS=darwin", "GOARCH=arm64", "CGO_ENABLED=0")
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	require.NoError(t, err)
	require.NotEmpty(t, out)

	positions := token.NewFileSet()
	checked := map[string]*types.Package{"unsafe": types.Unsafe}
	for list := json.NewDecoder(strings.NewReader(string(out))); list.More(); {
		p := &listedPackage{checked: checked}
		require.NoError(t, list.Decode(p))
		if p.ImportPath == "unsafe" || strings.HasSuffix(p.ImportPath, ".test") { // the latter is generated
			continue
		}
		var files []*ast.File
		for _, name := range p.GoFiles {
			file, err := parser.ParseFile(positions, filepath.Join(p.Dir, name), nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, file)
		}
		config := types.Config{
			Importer: p, IgnoreFuncBodies: p.DepOnly, Sizes: types.SizesFor("gc", "arm64"),
			Error: func(err error) { problems = append(problems, "darwin/arm64: "+err.Error()) },
		}
		checked[p.ImportPath], _ = config.Check(p.ImportPath, positions, files, nil)
	}
	return problems
}
