package tidy

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// engineDependencies lists the modules that package engine may link into a program.
var engineDependencies = []string{
	module,
	"golang.org/x/sys",
	"golang.org/x/sync",
	"github.com/ncw/directio",
	"github.com/DataDog/zstd",
	"github.com/klauspost/compress",
	"github.com/klauspost/cpuid",
	"github.com/pierrec/lz4",
	"github.com/RoaringBitmap/roaring",
	"github.com/bits-and-blooms/bitset",
	"github.com/cespare/xxhash",
	"github.com/zeebo/xxh3",
}

// unusedZstd maps a value of CGO_ENABLED to the zstd implementation that such a build must not
// link. A cgo build uses libzstd, and any other build uses the Go implementation.
var unusedZstd = map[string]string{
	"1": "github.com/klauspost/compress/zstd",
	"0": "github.com/DataDog/zstd",
}

// clusterModules matches the modules that a user of the engine must not inherit.
const clusterModules = `grpc|etcd|memberlist|prometheus`

// within reports whether pkg is the package parent or lies below it.
func within(pkg, parent string) bool { return pkg == parent || strings.HasPrefix(pkg, parent+"/") }

// unexpectedDependencies describes each package in deps that the engine must not link.
func unexpectedDependencies(deps []string, cgo string) (problems []string) {
	for _, dep := range deps {
		if !slices.ContainsFunc(engineDependencies, func(parent string) bool { return within(dep, parent) }) {
			problems = append(problems, fmt.Sprintf("CGO_ENABLED=%s: ./engine depends on %s", cgo, dep))
		}
		if within(dep, unusedZstd[cgo]) {
			problems = append(problems, fmt.Sprintf("CGO_ENABLED=%s: ./engine depends on %s, which is for the other mode", cgo, dep))
		}
		for _, higher := range []string{"adapters", "distrib", "cmd", "perf", "fuzz"} {
			if within(dep, module+"/"+higher) {
				problems = append(problems, fmt.Sprintf("./engine depends on %s, which is in a higher layer", dep))
			}
		}
	}
	return problems
}

func TestEngineDependencies(t *testing.T) {
	for _, cgo := range []string{"0", "1"} {
		t.Setenv("CGO_ENABLED", cgo)
		deps := strings.Fields(command(t, root, "go", "list", "-deps", "-f", "{{if not .Standard}}{{.ImportPath}}{{end}}", "./engine"))
		require.Contains(t, deps, module+"/engine")
		report(t, unexpectedDependencies(deps, cgo))
	}
}

func TestDependencyRule(t *testing.T) {
	ok := []string{module + "/engine", "golang.org/x/sys/unix", "github.com/pierrec/lz4/v4/internal/lz4block", "github.com/klauspost/compress/internal/snapref"}
	for _, cgo := range []string{"0", "1"} {
		require.Empty(t, unexpectedDependencies(ok, cgo))
		require.Len(t, unexpectedDependencies([]string{"github.com/prometheus/client_golang/prometheus"}, cgo), 1)
		require.Len(t, unexpectedDependencies([]string{"golang.org/x/system"}, cgo), 1)
		require.Len(t, unexpectedDependencies([]string{module + "/distrib"}, cgo), 1)
	}
	require.Len(t, unexpectedDependencies([]string{"github.com/klauspost/compress/zstd"}, "1"), 1)
	require.Empty(t, unexpectedDependencies([]string{"github.com/klauspost/compress/zstd"}, "0"))
	require.Len(t, unexpectedDependencies([]string{"github.com/DataDog/zstd"}, "0"), 1)
	require.Empty(t, unexpectedDependencies([]string{"github.com/DataDog/zstd"}, "1"))
}

// TestEngineModuleStandsAlone checks that the root module, tests included, resolves without the
// other modules of the workspace and requires none of the cluster's dependencies.
func TestEngineModuleStandsAlone(t *testing.T) {
	t.Setenv("GOWORK", "off")
	command(t, root, "go", "list", "-deps", "-test", "./...")
	require.NotRegexp(t, clusterModules, command(t, root, "go", "mod", "graph"))
}

// TestClientNeedsNoServerModules checks the module graph of a program that imports only the client.
func TestClientNeedsNoServerModules(t *testing.T) {
	testenv.Slow(t)
	dir := newModule(t, `package main

import _ "`+module+`/distrib/client"

func main() {}
`)
	graph := command(t, dir, "go", "mod", "graph")
	require.Contains(t, graph, "google.golang.org/grpc")
	require.NotRegexp(t, `etcd|memberlist|gopher-lua|prometheus|distrib/node`, graph)
}

// TestModulesAreTidy checks each module outside the workspace, as its users see it. Inside the
// workspace, one module's requirements hide those that another module lacks.
func TestModulesAreTidy(t *testing.T) {
	testenv.Slow(t)
	command(t, root, ".ci/tidy", "-diff", ".", "adapters", "distrib", "distrib/node", "perf", "cmd")
}

// TestEngineBuildsWithRaft builds a program that imports the engine and hashicorp/raft v1.7.2. That
// release does not compile with the version of go-metrics that memberlist requires.
func TestEngineBuildsWithRaft(t *testing.T) {
	testenv.Slow(t)
	dir := newModule(t, `package main

import (
	_ "`+module+`/engine"
	_ "github.com/hashicorp/raft"
)

func main() {}
`, "github.com/hashicorp/raft@v1.7.2")
	command(t, dir, "go", "build", "-ldflags=-s", "-o", os.DevNull, ".")
	modules := command(t, dir, "go", "list", "-m", "all")
	require.Contains(t, modules, "github.com/hashicorp/raft v1.7.2")
	require.NotRegexp(t, `grpc|etcd|memberlist`, modules) // raft requires Prometheus itself
}

// newModule creates a module outside the repository whose only file holds code. The module uses
// this checkout of Cambium and the given other requirements. newModule returns its directory.
func newModule(t *testing.T, code string, requirements ...string) string {
	top, err := filepath.Abs(root)
	require.NoError(t, err)
	dir := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(dir, "main.go"), []byte(code), 0o666))
	command(t, dir, "go", "mod", "init", "example.com/reader")
	for _, sub := range []string{"", "/distrib", "/distrib/node"} {
		command(t, dir, "go", "mod", "edit", "-replace", module+sub+"="+top+sub)
	}
	for _, r := range requirements {
		command(t, dir, "go", "mod", "edit", "-require", r)
	}
	command(t, dir, "go", "mod", "tidy")
	return dir
}
