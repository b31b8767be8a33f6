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
	"fuzz":                     {},
	"internal/tool/cli":        {},
	"internal/base/corrupt":    {},
	"internal/lsm/entity":      {"internal/base/corrupt"},
	"internal/tool/freeport":   {},
	"internal/base/hugepages":  {},
	"internal/lsm/ikey":        {},
	"internal/base/invariants": {},
	"internal/testing/mutants": {},
	"internal/tool/plot":       {},
	"internal/tool/proc":       {"internal/base/sysinfo"},
	"internal/base/prefetch":   {},
	"internal/base/splitmix":   {},
	"internal/base/sysinfo":    {},
	"internal/testing/testenv": {"internal/lsm/ikey"},
	"internal/testing/tidy":    {},
	"internal/base/vfs":        {},
	"internal/base/zstd":       {},
	"internal/lsm/batch":       {"internal/base/corrupt", "internal/lsm/ikey"},
	"internal/lsm/cache":       {"internal/base/hugepages", "internal/base/invariants", "internal/base/prefetch"},
	"internal/tool/dataset":    {"internal/tool/cli", "internal/base/splitmix"},
	"internal/lsm/filecache":   {"internal/base/corrupt", "internal/base/vfs"},
	"internal/lsm/filename":    {"internal/base/corrupt", "internal/base/vfs"},
	"internal/lsm/iterator":    {"internal/lsm/ikey"},
	"internal/lsm/rangedel":    {"internal/lsm/ikey"},
	"internal/lsm/operands":    {"internal/lsm/ikey", "internal/lsm/iterator"},
	"internal/lsm/record":      {"internal/base/corrupt"},
	"internal/tool/results":    {"internal/tool/cli", "internal/base/sysinfo"},
	"internal/lsm/manifest": {
		"internal/base/corrupt", "internal/lsm/filename", "internal/lsm/ikey", "internal/base/invariants",
		"internal/lsm/record", "internal/base/vfs",
	},
	"memtable": {
		"internal/base/splitmix", "internal/base/hugepages", "internal/lsm/ikey", "internal/base/invariants", "internal/lsm/iterator",
		"internal/lsm/rangedel", "internal/base/prefetch",
	},
	"sstable/block": {"internal/lsm/cache", "internal/base/corrupt", "internal/lsm/ikey", "internal/base/vfs", "internal/base/zstd"},
	"wal":           {"internal/base/corrupt", "internal/lsm/record", "internal/base/vfs", "internal/base/zstd"},
	"sstable": {
		"internal/lsm/cache", "internal/base/corrupt", "internal/lsm/entity", "internal/lsm/ikey", "internal/lsm/iterator",
		"internal/lsm/rangedel", "internal/base/prefetch", "internal/base/vfs", "sstable/blob", "sstable/block",
	},
	"sstable/blob": {"internal/lsm/cache", "internal/base/corrupt", "internal/lsm/entity", "internal/lsm/ikey", "internal/base/vfs", "sstable/block"},
	"compaction": {
		"internal/lsm/cache", "internal/base/corrupt", "internal/lsm/entity", "internal/lsm/filename", "internal/lsm/ikey",
		"internal/base/invariants", "internal/lsm/iterator", "internal/lsm/manifest", "internal/lsm/operands", "internal/lsm/rangedel",
		"internal/base/vfs", "memtable", "sstable", "sstable/blob", "sstable/block",
	},
	"internal/lsm/sidecar":     {"internal/base/corrupt", "sstable/blob"},
	"internal/lsm/private":     {},
	"internal/lsm/dberr":       {"internal/base/corrupt", "internal/lsm/record"},
	"internal/lsm/pacing":      {"compaction", "internal/lsm/manifest"},
	"internal/lsm/memory":      {"internal/lsm/cache", "internal/lsm/pacing", "memtable"},
	"internal/lsm/optionsfile": {"internal/base/vfs", "internal/lsm/dberr", "internal/lsm/filename", "internal/lsm/manifest"},
	"internal/lsm/dbdir": {
		"internal/base/corrupt", "internal/base/vfs", "internal/lsm/dberr", "internal/lsm/filename", "internal/lsm/manifest",
		"internal/lsm/optionsfile",
	},
	"internal/lsm/tablecache": {
		"compaction", "internal/base/corrupt", "internal/base/vfs", "internal/lsm/cache", "internal/lsm/dberr", "internal/lsm/filecache",
		"internal/lsm/filename", "internal/lsm/ikey", "internal/lsm/iterator", "internal/lsm/manifest", "internal/lsm/memory",
		"internal/lsm/optionsfile", "internal/lsm/rangedel", "sstable", "sstable/blob",
	},
	"internal/lsm/backupdir": {
		"internal/base/corrupt", "internal/base/vfs", "internal/lsm/dbdir", "internal/lsm/dberr", "internal/lsm/filename",
		"internal/lsm/manifest", "internal/lsm/sidecar",
	},
	"internal/lsm/diskspace": {
		"internal/base/vfs", "internal/lsm/batch", "internal/lsm/dberr", "internal/lsm/filename", "internal/lsm/ikey",
		"internal/lsm/manifest", "internal/lsm/pacing", "wal",
	},
	"internal/lsm/scheduler": {"internal/lsm/pacing"},
	"internal/lsm/lineage":   {"sstable"},
	"internal/lsm/spancache": {"internal/lsm/ikey"},
	"engine": {
		"compaction", "internal/base/corrupt", "internal/base/invariants", "internal/base/sysinfo", "internal/base/vfs",
		"internal/lsm/backupdir", "internal/lsm/batch", "internal/lsm/cache", "internal/lsm/dbdir", "internal/lsm/dberr",
		"internal/lsm/diskspace", "internal/lsm/entity", "internal/lsm/filecache", "internal/lsm/filename", "internal/lsm/ikey",
		"internal/lsm/iterator", "internal/lsm/manifest", "internal/lsm/memory", "internal/lsm/operands", "internal/lsm/optionsfile",
		"internal/lsm/pacing", "internal/lsm/private", "internal/lsm/rangedel", "internal/lsm/record", "internal/lsm/sidecar",
		"internal/lsm/scheduler", "internal/lsm/lineage", "internal/lsm/spancache", "internal/lsm/tablecache",
		"memtable", "sstable", "sstable/blob", "sstable/block", "wal",
	},
	"internal/tool/inspect": {
		"engine", "internal/lsm/batch", "internal/tool/cli", "internal/base/corrupt", "internal/lsm/entity",
		"internal/lsm/filename", "internal/lsm/ikey", "internal/lsm/manifest", "internal/lsm/record", "internal/base/vfs",
		"sstable", "sstable/blob", "sstable/block", "wal",
	},

	// The benchmark modules.
	"perf/peers/etcd-peer":   {},
	"perf/peers/nats-peer":   {},
	"perf/internal/host":     {"internal/tool/cli", "internal/base/sysinfo", "internal/base/vfs"},
	"perf/internal/workload": {"internal/tool/cli", "internal/base/splitmix"},
	"perf/internal/report":   {"internal/tool/cli", "internal/tool/plot", "internal/tool/results", "perf/internal/host", "perf/internal/workload"},
	"perf/internal/loadgen": {
		"distrib", "distrib/client", "internal/tool/proc", "internal/base/sysinfo", "perf/internal/report", "perf/internal/workload",
	},
	"perf/internal/adapter": {
		"engine", "internal/tool/cli", "internal/base/vfs", "perf/internal/report", "perf/internal/workload", "sstable",
	},
	"perf/internal/fake": {"perf/internal/adapter", "perf/internal/report", "perf/internal/workload"},
	"perf/internal/runner": {
		"internal/tool/cli", "internal/tool/dataset", "internal/base/sysinfo", "perf/internal/adapter",
		"perf/internal/host", "perf/internal/report", "perf/internal/workload",
	},
	"perf/peers": {
		"internal/tool/cli", "internal/base/sysinfo", "perf/internal/adapter", "perf/internal/loadgen",
		"perf/internal/report", "perf/internal/workload",
	},
	"perf/internal/scorecard": {"internal/tool/cli", "perf/internal/report", "perf/internal/runner", "perf/internal/workload"},
	"perf/internal/child": {
		"engine", "internal/tool/cli", "internal/tool/dataset", "perf/internal/adapter", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner",
		"perf/internal/workload",
	},
	"perf": {
		"internal/tool/cli", "perf/internal/adapter", "perf/internal/child", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner",
		"perf/internal/scorecard", "perf/internal/workload",
	},
	"perf/cluster": {
		"distrib/api", "internal/tool/cli", "internal/tool/freeport", "internal/tool/inspect", "internal/tool/proc",
		"internal/tool/results", "internal/base/sysinfo",
		"perf/internal/child", "perf/internal/host", "perf/internal/loadgen", "perf/internal/report",
	},
	"perf/peers/kvbench-peers": {"perf/internal/child", "perf/internal/loadgen", "perf/internal/workload", "perf/peers"},

	// The adapters.
	"adapters/ipfsstore": {"engine"},
	"adapters/raftstore": {"engine"},

	// The commands.
	"cmd/internal/help":        {},
	"cmd/internal/helpdoc":     {},
	"cmd/internal/install":     {},
	"cmd/internal/backup":      {"distrib", "distrib/api", "distrib/client", "internal/tool/cli", "internal/base/vfs", "internal/base/zstd"},
	"cmd/kvnode/internal/demo": {"cmd/internal/ctl", "distrib", "distrib/api", "internal/tool/cli", "internal/tool/freeport", "internal/tool/proc"},
	"cmd/kvctl/internal/importer": {
		"engine", "internal/tool/cli", "internal/base/corrupt", "internal/lsm/filename", "internal/lsm/manifest", "internal/lsm/record", "internal/base/vfs",
		"cmd/internal/importspec",
	},
	"cmd/internal/importspec": {"internal/tool/cli"},
	"cmd/kvctl":               {"cmd/internal/backup", "cmd/internal/ctl", "cmd/kvctl/internal/importer"},
	"cmd/internal/ctl": {
		"distrib", "distrib/api", "distrib/bulkdelete", "distrib/certs", "distrib/client", "distrib/collection", "engine", "internal/tool/cli",
		"internal/tool/dataset", "internal/tool/inspect",
		"cmd/internal/backup", "cmd/internal/help", "cmd/internal/importspec",
	},
	"cmd/kvnode":  {"cmd/internal/help", "cmd/kvnode/internal/demo", "distrib/node", "engine", "internal/tool/cli", "internal/base/sysinfo"},
	"cmd/kvbench": {"cmd/internal/help", "engine", "internal/tool/cli", "perf", "perf/cluster"},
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
			problems = append(problems, fmt.Sprintf("%s: package %q is not in the table of internal/testing/tidy/imports_test.go", f.name, f.pkg))
			continue
		}
		for _, imp := range f.localImports() {
			switch {
			case imp == f.pkg: // an external test imports the package under test
			case imp == "internal/testing/mutants": // any package may contain a mutant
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

// Group tool is above the engine, and the other groups of the root's internal packages are not.
func TestGroupsAroundEngine(t *testing.T) {
	for pkg := range allowed {
		if within(pkg, "internal/tool") {
			require.NotContains(t, below("engine"), pkg)
		} else if within(pkg, "internal") {
			require.Regexp(t, `^internal/(base|lsm|testing)/`, pkg)
			require.NotContains(t, below(pkg), "engine", pkg)
		}
	}
}

func TestImportRule(t *testing.T) {
	for _, c := range []struct{ name, code, want string }{
		{"internal/lsm/ikey/x.go", `import "bytes"`, ""},
		{"internal/lsm/ikey/x.go", `import "` + module + `/internal/base/vfs"`, "internal/lsm/ikey may import []"},
		{"memtable/x.go", `import "` + module + `/wal"`, "memtable/x.go imports wal"},
		{"sstable/x.go", `import b "` + module + `/sstable/block"`, ""},
		{"sstable/block/x.go", `import "` + module + `/sstable"`, "sstable/block/x.go imports sstable"},
		{"sstable/block/x_test.go", `import "` + module + `/sstable"`, "which depends on sstable/block"},
		{"wal/x_test.go", `import "` + module + `/memtable"`, ""},
		{"wal/x_test.go", `import "` + module + `/wal"`, ""},
		{"internal/base/vfs/x_test.go", `import "` + module + `/engine"`, "which depends on internal/base/vfs"},
		{"engine/x.go", `import "` + module + `/perf"`, "engine/x.go imports perf"},
		{"perf/x.go", `import "` + module + `/internal/base/vfs"`, "perf may import"},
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
