package install

import (
	"encoding/json"
	"flag"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/mod/modfile"

	"github.com/cambiumdb/cambium/internal/testing/testenv"
	"github.com/cambiumdb/cambium/internal/tool/dataset"
	"github.com/cambiumdb/cambium/internal/tool/proc"
)

var datasetFlag = flag.String("dataset", "", "absolute path of the data set `file` for TestInstall (default: generated pairs)")

// TestModuleFiles checks the conditions for a release that the workspace hides.
func TestModuleFiles(t *testing.T) {
	read := func(name string) []byte {
		content, err := os.ReadFile(filepath.Join(root, name))
		require.NoError(t, err)
		return content
	}
	commands, err := modfile.Parse("cmd/go.mod", read("cmd/go.mod"), nil)
	require.NoError(t, err)
	require.Empty(t, commands.Replace, "go install refuses replace directives in cmd/go.mod")
	require.Empty(t, commands.Exclude, "go install refuses exclude directives in cmd/go.mod")

	want := string(siblingVersion.FindSubmatch(read("go.work"))[2])
	for _, dir := range moduleDirs {
		for _, m := range siblingVersion.FindAllSubmatch(read(dir+"/go.mod"), -1) {
			require.Equal(t, want, string(m[2]), "%s/go.mod and go.work have different versions of %s", dir, m[1])
		}
	}
}

// TestInstall installs the commands from a module proxy that holds the work tree, and runs them.
//
// The build cache is keyed by source directory, so a private module cache would recompile every
// dependency. The test therefore uses the regular one, with a version that is unique to this run,
// and removes that version afterwards.
func TestInstall(t *testing.T) {
	testenv.Slow(t)
	testenv.Tool(t, "git")
	testenv.ClearSettings()
	// This downloads and verifies the dependencies, so the rest of the test needs no other proxy.
	run(t, root+"/.ci/tidy", append([]string{"-diff"}, moduleDirs...)...)

	version := fmt.Sprintf("v0.0.0-test.%d.%d", time.Now().Unix(), os.Getpid())
	bin := t.TempDir()
	t.Setenv("GOPROXY", writeProxy(t, version))
	t.Setenv("GONOPROXY", "none") // overrides a developer's GOPRIVATE
	t.Setenv("GONOSUMDB", "*")
	t.Setenv("GOWORK", "off")
	t.Setenv("GOFLAGS", "-modcacherw")
	t.Setenv("GOBIN", bin)
	t.Cleanup(func() { evict(t, version) })

	// With GONOPROXY set, the go command does not look for a nested module if its parent is cached.
	for _, dir := range moduleDirs {
		run(t, "go", "-C", bin, "mod", "download", path.Join(rootModule, dir)+"@"+version)
	}
	for _, pkg := range []string{"engine", "adapters/raftstore", "distrib/client", "distrib/node"} {
		dir := t.TempDir()
		run(t, "go", "-C", dir, "mod", "init", "example.com/user")
		run(t, "go", "-C", dir, "get", rootModule+"/"+pkg+"@"+version)
		run(t, "go", "-C", dir, "list", "-deps", rootModule+"/"+pkg)
	}
	for _, name := range []string{"kvnode", "kvctl", "kvbench"} {
		// The new version is never in the build cache. These flags shorten its build.
		run(t, "go", "install", "-gcflags="+rootModule+"/...=-N -l -dwarf=false", "-ldflags=-s", rootModule+"/cmd/"+name+"@"+version)
		require.Contains(t, run(t, filepath.Join(bin, name), "--version"), name+" version "+version[1:]+" (")
	}
	loadAndScan(t, bin)
}

// loadAndScan loads the data set into a node, and compares a scan with the data set.
func loadAndScan(t *testing.T, bin string) {
	dir := t.TempDir()
	supervisor := proc.NewSupervisor()
	defer supervisor.Close()
	node := supervisor.Add("n1", filepath.Join(dir, "n1.log"))
	require.NoError(t, node.Start(t.Context(), proc.Command{
		Path: filepath.Join(bin, "kvnode"),
		Args: []string{"start", "--name=n1", "--dir", filepath.Join(dir, "n1"), "--listen=127.0.0.1:0", "--bootstrap-expect=1", "--memory=128MiB"},
		// A node must ignore the variables of kvctl.
		Env:     []string{"CAMBIUM_ENDPOINT=?", "CAMBIUM_CA=?", "CAMBIUM_CERT=?", "CAMBIUM_KEY=?", "CAMBIUM_NAMESPACE=?"},
		Timeout: 2 * time.Minute,
	}))
	t.Setenv("CAMBIUM_ENDPOINT", proc.Field(node.ReadyLine(), "grpc"))

	input := *datasetFlag
	if input == "" {
		input = generate(t)
	}
	kvctl, output := filepath.Join(bin, "kvctl"), filepath.Join(dir, "scan.jsonl")
	t.Log(run(t, kvctl, "--timeout=2m", "load", input))
	scan := run(t, kvctl, "--timeout=2m", "scan", "-o", "jsonl")
	require.NoError(t, os.WriteFile(output, []byte(scan), 0o666))

	want, got := readPairs(t, input), readPairs(t, output)
	require.NotEmpty(t, want)
	require.Equal(t, len(want), strings.Count(scan, "\n"), "number of scanned keys")
	for key, value := range want {
		scanned, found := got[key]
		require.True(t, found, "the scan missed key %q", key)
		require.Equal(t, value, scanned, "key %q", key)
	}
	t.Logf("scanned and compared %d keys", len(want))
	require.NoError(t, node.Stop(t.Context()))
}

// generate writes a small data set and returns its path.
func generate(t *testing.T) string {
	var lines strings.Builder
	src := dataset.Generate(2000, 1)
	defer src.Close()
	for p, err := src.Next(); err != io.EOF; p, err = src.Next() {
		require.NoError(t, err)
		require.NoError(t, json.NewEncoder(&lines).Encode(map[string][]byte{"key64": p.Key, "value64": p.Value}))
	}
	name := filepath.Join(t.TempDir(), "pairs.jsonl")
	require.NoError(t, os.WriteFile(name, []byte(lines.String()), 0o666))
	return name
}

// readPairs returns the last value of each key in a data set.
func readPairs(t *testing.T, name string) map[string]string {
	src, err := dataset.Open(name)
	require.NoError(t, err)
	defer src.Close()
	pairs := map[string]string{}
	for p, err := src.Next(); err != io.EOF; p, err = src.Next() {
		require.NoError(t, err)
		pairs[string(p.Key)] = string(p.Value)
	}
	return pairs
}

// run runs a program and returns its stdout. If the program fails, so does the test.
func run(t *testing.T, program string, args ...string) string {
	t.Helper()
	var stderr strings.Builder
	cmd := exec.Command(program, args...)
	cmd.Stderr = &stderr
	out, err := cmd.Output()
	require.NoError(t, err, "%s\n%.4000s%s", cmd, out, &stderr)
	return string(out)
}
