package tidy

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// groups lists the other groups that each group of the cluster's packages may import, from the
// lowest up. ARCHITECTURE.md has the same order.
var groups = map[string]string{
	"base":     "",
	"model":    "base",
	"flow":     "base model",
	"client":   "base model flow",
	"local":    "base model flow",
	"peers":    "base model flow",
	"coord":    "base model flow",
	"upkeep":   "base model flow local coord",
	"monitor":  "base model flow",
	"frontend": "base model flow coord upkeep monitor",
	"server":   "base model flow local coord upkeep monitor frontend",
	"node":     "base model flow local peers coord upkeep monitor frontend server engine",
	"testing":  "base model flow client local peers coord upkeep monitor frontend server",
}

// groupOf returns the folder below internal that holds a package of the cluster, or the group of a
// public one. Any other package is its own group.
func groupOf(pkg string) string {
	if _, rest, ok := strings.Cut(pkg, "/internal/"); ok && within(pkg, "distrib") {
		return strings.Split(rest, "/")[0]
	}
	return cmp.Or(map[string]string{
		"distrib/api": "base", "distrib": "model", "distrib/certs": "model", "distrib/collection": "model",
		"distrib/client": "client", "distrib/bulkdelete": "client", "distrib/valkeyriestore": "client", "distrib/node": "node",
	}[pkg], pkg)
}

// allowed lists the Cambium packages that each package outside the cluster may import, from the
// lowest layer up.
var allowed = map[string][]string{
	// The engine module.
	"fuzz":                {},
	"internal/cli":        {},
	"internal/corrupt":    {},
	"internal/entity":     {"internal/corrupt"},
	"internal/freeport":   {},
	"internal/hugepages":  {},
	"internal/ikey":       {},
	"internal/invariants": {},
	"internal/mutants":    {},
	"internal/plot":       {},
	"internal/proc":       {"internal/sysinfo"},
	"internal/splitmix":   {},
	"internal/sysinfo":    {},
	"internal/testenv":    {"internal/ikey"},
	"internal/tidy":       {},
	"internal/vfs":        {},
	"internal/zstd":       {},
	"internal/batch":      {"internal/corrupt", "internal/ikey"},
	"internal/cache":      {"internal/hugepages", "internal/invariants"},
	"internal/dataset":    {"internal/cli", "internal/splitmix"},
	"internal/filecache":  {"internal/corrupt", "internal/vfs"},
	"internal/filename":   {"internal/corrupt", "internal/vfs"},
	"internal/iterator":   {"internal/ikey"},
	"internal/rangedel":   {"internal/ikey"},
	"internal/operands":   {"internal/ikey", "internal/iterator"},
	"internal/record":     {"internal/corrupt"},
	"internal/results":    {"internal/cli", "internal/sysinfo"},
	"internal/manifest": {
		"internal/corrupt", "internal/filename", "internal/ikey", "internal/invariants",
		"internal/record", "internal/vfs",
	},
	"memtable": {
		"internal/hugepages", "internal/ikey", "internal/invariants", "internal/iterator",
		"internal/rangedel",
	},
	"sstable/block": {"internal/cache", "internal/corrupt", "internal/ikey", "internal/vfs", "internal/zstd"},
	"wal":           {"internal/corrupt", "internal/record", "internal/vfs", "internal/zstd"},
	"sstable": {
		"internal/cache", "internal/corrupt", "internal/entity", "internal/ikey", "internal/iterator",
		"internal/rangedel", "internal/vfs", "sstable/blob", "sstable/block",
	},
	"sstable/blob": {"internal/cache", "internal/corrupt", "internal/entity", "internal/ikey", "internal/vfs", "sstable/block"},
	"compaction": {
		"internal/cache", "internal/corrupt", "internal/entity", "internal/filename", "internal/ikey",
		"internal/invariants", "internal/iterator", "internal/manifest", "internal/operands", "internal/rangedel",
		"internal/vfs", "memtable", "sstable", "sstable/blob", "sstable/block",
	},
	"internal/sidecar": {"internal/corrupt", "sstable/blob"},
	"engine": {
		"compaction", "internal/batch", "internal/cache", "internal/corrupt", "internal/entity",
		"internal/filecache",
		"internal/filename", "internal/ikey", "internal/invariants", "internal/iterator",
		"internal/manifest", "internal/operands", "internal/rangedel", "internal/record", "internal/sidecar",
		"internal/sysinfo", "internal/vfs", "memtable", "sstable", "sstable/blob", "sstable/block",
		"wal",
	},
	"internal/inspect": {
		"engine", "internal/batch", "internal/cli", "internal/corrupt", "internal/entity",
		"internal/filename", "internal/ikey", "internal/manifest", "internal/record", "internal/vfs",
		"sstable", "sstable/blob", "sstable/block", "wal",
	},

	// The benchmark modules.
	"perf/peers/etcd-peer":   {},
	"perf/peers/nats-peer":   {},
	"perf/internal/host":     {"internal/cli", "internal/sysinfo"},
	"perf/internal/workload": {"internal/cli", "internal/splitmix"},
	"perf/internal/report":   {"internal/cli", "internal/plot", "internal/results", "perf/internal/host", "perf/internal/workload"},
	"perf/internal/model":    {"perf/internal/report", "perf/internal/workload"},
	"perf/internal/loadgen": {
		"distrib", "distrib/client", "internal/proc", "internal/sysinfo", "perf/internal/report", "perf/internal/workload",
	},
	"perf/internal/adapter": {
		"engine", "internal/cli", "internal/vfs", "perf/internal/report", "perf/internal/workload", "sstable",
	},
	"perf/internal/fake": {"perf/internal/adapter", "perf/internal/report", "perf/internal/workload"},
	"perf/internal/runner": {
		"internal/cli", "internal/dataset", "internal/sysinfo", "perf/internal/adapter",
		"perf/internal/host", "perf/internal/model", "perf/internal/report", "perf/internal/workload",
	},
	"perf/peers": {
		"internal/cli", "internal/sysinfo", "perf/internal/adapter", "perf/internal/loadgen",
		"perf/internal/report", "perf/internal/workload",
	},
	"perf/internal/scorecard": {"internal/cli", "perf/internal/report", "perf/internal/runner", "perf/internal/workload"},
	"perf/internal/child": {
		"engine", "internal/cli", "internal/dataset", "perf/internal/adapter", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner",
		"perf/internal/workload",
	},
	"perf": {
		"internal/cli", "perf/internal/adapter", "perf/internal/child", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner",
		"perf/internal/scorecard", "perf/internal/workload",
	},
	"perf/cluster": {
		"distrib/api", "internal/cli", "internal/freeport", "internal/inspect", "internal/proc", "internal/results", "internal/sysinfo",
		"perf/internal/child", "perf/internal/host", "perf/internal/loadgen", "perf/internal/report",
		"perf/internal/workload",
	},
	"perf/peers/kvbench-peers": {"perf/internal/child", "perf/internal/loadgen", "perf/internal/workload", "perf/peers"},

	// The adapters.
	"adapters/ipfsstore": {"engine"},
	"adapters/raftstore": {"engine"},

	// The commands.
	"cmd/internal/install":      {},
	"cmd/kvctl/internal/backup": {"distrib", "distrib/api", "distrib/client", "internal/cli", "internal/vfs", "internal/zstd"},
	"cmd/kvnode/internal/demo":  {"distrib", "distrib/api", "internal/freeport", "internal/proc"},
	"cmd/kvctl/internal/importer": {
		"engine", "internal/cli", "internal/corrupt", "internal/filename", "internal/manifest", "internal/record", "internal/vfs",
	},
	"cmd/kvctl": {
		"distrib", "distrib/api", "distrib/bulkdelete", "distrib/certs", "distrib/client", "distrib/collection", "engine", "internal/cli",
		"internal/dataset", "internal/inspect",
		"cmd/kvctl/internal/backup", "cmd/kvctl/internal/importer",
	},
	"cmd/kvnode":  {"cmd/kvnode/internal/demo", "distrib/node", "engine", "internal/cli", "internal/sysinfo"},
	"cmd/kvbench": {"engine", "internal/cli", "perf", "perf/cluster"},
}

// forbidden lists standard library packages, with their subpackages, that a package must not
// import. They would make a pure package depend on time or concurrency, or on the network.
var forbidden = map[string][]string{
	"distrib/internal/model/vclock":           {"time", "sync", "net"},
	"distrib/internal/model/ring":             {"time", "net"}, // uses sync only to compute segments once
	"distrib/node/internal/coord/coordinator": {"net"},
	"distrib/node/internal/coord/quorum":      {"net"},
	"distrib/node/internal/coord/linear":      {"net"},
	"distrib/node/internal/local/replica":     {"net"},
	"engine":                                  {"net"},
	"compaction":                              {"net"},
}

// badImports describes the imports that violate the tables. The cluster may use the root's internal
// packages. A test may import any package that the tables do not place above its own.
func badImports(files []*source) (problems []string) {
	for _, f := range files {
		may, known := allowed[f.pkg]
		lower, inCluster := groups[groupOf(f.pkg)]
		if inCluster {
			may = append(strings.Fields(lower), groupOf(f.pkg))
		} else if !known {
			problems = append(problems, fmt.Sprintf("%s: package %q is not in the table of internal/tidy/imports_test.go", f.name, f.pkg))
			continue
		}
		for _, imp := range f.localImports() {
			switch {
			case imp == f.pkg: // an external test imports the package under test
			case imp == "internal/mutants": // any package may contain a mutant
			case inCluster && slices.Contains(may, groupOf(imp)):
			case inCluster && within(imp, "internal") && !slices.Contains(below(imp), "engine"):
			case inCluster && f.test && (groupOf(imp) == "testing" || groupOf(f.pkg) == "testing"):
			case inCluster && f.test && slices.Contains(strings.Fields(groups[groupOf(imp)]), groupOf(f.pkg)):
				problems = append(problems, fmt.Sprintf("%s imports %s, which is in a higher group", f.name, imp))
			case f.test && slices.Contains(below(imp), f.pkg):
				problems = append(problems, fmt.Sprintf("%s imports %s, which depends on %s", f.name, imp, f.pkg))
			case !f.test && !slices.Contains(may, imp):
				problems = append(problems, fmt.Sprintf("%s imports %s: %s may import %v", f.name, imp, f.pkg, may))
			}
		}
		if f.test {
			continue
		}
		for _, imp := range f.imports() {
			for _, no := range forbidden[f.pkg] {
				if imp == no || strings.HasPrefix(imp, no+"/") {
					problems = append(problems, fmt.Sprintf("%s imports %s, which is forbidden in %s", f.name, imp, f.pkg))
				}
			}
		}
	}
	return problems
}

// below returns the packages that pkg may import, directly or indirectly.
func below(pkg string) (all []string) {
	for _, imp := range allowed[pkg] {
		if !slices.Contains(all, imp) {
			all = append(append(all, imp), below(imp)...)
		}
	}
	slices.Sort(all)
	return slices.Compact(all)
}

func TestImports(t *testing.T) { report(t, badImports(repository(t))) }

// TestTable checks that the table has no cycle and an entry for every package that it mentions.
func TestTable(t *testing.T) {
	const done, open = 2, 1
	state := map[string]int{}
	var visit func(pkg string, from []string)
	visit = func(pkg string, from []string) {
		if state[pkg] == done || within(pkg, "distrib") {
			return
		}
		require.NotEqual(t, open, state[pkg], "import cycle: %v", append(from, pkg))
		state[pkg] = open
		require.Contains(t, allowed, pkg, "named by %v", from)
		for _, imp := range allowed[pkg] {
			visit(imp, append(from, pkg))
		}
		state[pkg] = done
	}
	for _, pkg := range slices.Sorted(maps.Keys(allowed)) {
		visit(pkg, nil)
	}
}

func TestImportRule(t *testing.T) {
	for _, c := range []struct{ name, code, want string }{
		{"internal/ikey/x.go", `import "bytes"`, ""},
		{"internal/ikey/x.go", `import "` + module + `/internal/vfs"`, "internal/ikey may import []"},
		{"memtable/x.go", `import "` + module + `/wal"`, "memtable/x.go imports wal"},
		{"sstable/x.go", `import b "` + module + `/sstable/block"`, ""},
		{"sstable/block/x.go", `import "` + module + `/sstable"`, "sstable/block/x.go imports sstable"},
		{"sstable/block/x_test.go", `import "` + module + `/sstable"`, "which depends on sstable/block"},
		{"wal/x_test.go", `import "` + module + `/memtable"`, ""},
		{"wal/x_test.go", `import "` + module + `/wal"`, ""},
		{"internal/vfs/x_test.go", `import "` + module + `/engine"`, "which depends on internal/vfs"},
		{"engine/x.go", `import "` + module + `/perf"`, "engine/x.go imports perf"},
		{"perf/x.go", `import "` + module + `/internal/vfs"`, "perf may import"},
		{"cmd/kvctl/x.go", `import "` + module + `/sstable"`, "cmd/kvctl may import"},
		{"engine/x.go", `import "net/http"`, "forbidden in engine"},
		{"engine/x.go", `import "network"`, ""},
		{"distrib/node/internal/local/hint/x.go", `import "` + module + `/distrib/internal/model/core"`, ""},
		{"distrib/node/internal/local/hint/x.go", `import "` + module + `/distrib/node/internal/peers/meta"`, "may import"},
		{"distrib/client/x.go", `import "` + module + `/engine"`, "may import"},
		{"distrib/internal/util/x.go", ``, "is not in the table"},
		{"distrib/internal/model/core/x_test.go", `import "` + module + `/distrib/internal/flow/retry"`, "higher group"},
		{"util/x.go", ``, `package "util" is not in the table`},
		{"x.go", ``, `package "" is not in the table`},
	} {
		f, err := parse(c.name, []byte("package x\n"+c.code))
		require.NoError(t, err)
		got := strings.Join(badImports([]*source{f}), "\n")
		if c.want == "" {
			require.Empty(t, got)
		} else {
			require.Contains(t, got, c.want)
		}
	}
}
