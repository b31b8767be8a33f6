package tidy

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// allowed lists the Cambium packages that each package may import, from the lowest layer up.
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
	"internal/proc":       {},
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
		"internal/vfs", "sstable", "sstable/blob", "sstable/block",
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

	// The distrib module. Only distrib/node uses the engine.
	"distrib/api":                     {},
	"distrib/certs":                   {"distrib"},
	"distrib/internal/admission":      {"distrib/internal/core"},
	"distrib/internal/decode":         {},
	"distrib/internal/gather":         {},
	"distrib/internal/ring":           {"distrib"},
	"distrib/internal/transport/peer": {},
	"distrib/internal/workers":        {},
	"distrib/internal/version":        {},
	"distrib/internal/buffers":        {"internal/invariants"},
	"distrib/internal/peerstats":      {"distrib/internal/ring"},
	"distrib/internal/vclock":         {},
	"distrib":                         {"distrib/internal/vclock"},
	"distrib/internal/readcache":      {"distrib/api"},
	"distrib/internal/retry":          {"distrib/api"},
	"distrib/internal/rpcutil":        {"distrib/api", "distrib/internal/buffers"},
	"distrib/internal/core":           {"distrib", "distrib/internal/decode", "distrib/internal/ring", "distrib/internal/vclock", "distrib/internal/version"},
	"distrib/internal/health":         {"distrib/internal/core", "distrib/internal/ring", "distrib/internal/version"},
	"distrib/internal/testing/check":  {"distrib"},
	"distrib/client": {
		"distrib/internal/overload",
		"distrib/internal/readcache", "distrib/internal/retry",
		"distrib", "distrib/api", "distrib/certs", "distrib/internal/buffers", "distrib/internal/core",
		"distrib/internal/gather", "distrib/internal/ring", "distrib/internal/rpcutil",
		"distrib/internal/vclock",
	},
	"distrib/internal/antientropy": {
		"distrib/internal/core", "distrib/internal/ring", "distrib/internal/sched",
		"distrib/internal/vclock", "distrib/internal/version",
	},
	"distrib/internal/clockoffset": {"distrib/internal/core"},
	"distrib/internal/watch":       {"distrib/internal/core", "distrib/internal/sched"},
	"distrib/internal/overload":    {"distrib/internal/core", "internal/mutants"},
	"distrib/internal/hotkey":      {"distrib/internal/core", "internal/splitmix"},
	"distrib/internal/coordinator": {
		"distrib/internal/overload",
		"distrib/internal/hotkey",
		"distrib", "distrib/internal/core", "distrib/internal/peerstats", "distrib/internal/ring",
		"distrib/internal/sched",
	},
	"distrib/internal/damage": {"distrib/internal/core", "distrib/internal/ring", "distrib/internal/sched"},
	"distrib/internal/gossip": {"distrib/internal/core", "distrib/internal/version"},
	"distrib/internal/hlc":    {"distrib", "distrib/internal/core"},
	"distrib/internal/meta": {
		"distrib/certs", "distrib/internal/admission", "distrib/internal/core", "distrib/internal/version",
		"internal/freeport", "internal/vfs",
	},
	"distrib/internal/observe": {"distrib/internal/admission", "distrib/internal/core", "distrib/internal/health", "distrib/internal/version"},
	"distrib/internal/register": {
		"distrib", "distrib/internal/core", "distrib/internal/decode",
		"distrib/internal/ring", "distrib/internal/vclock",
	},
	"distrib/internal/testing/runbook":   {},
	"distrib/internal/testing/storetest": {"distrib", "distrib/internal/core"},
	"distrib/internal/transport": {
		"distrib", "distrib/api", "distrib/certs", "distrib/internal/buffers", "distrib/internal/core",
		"distrib/internal/decode", "distrib/internal/gather", "distrib/internal/transport/peer",
		"distrib/internal/vclock", "distrib/internal/workers",
		"distrib/internal/version",
	},
	"distrib/internal/linear": {
		"distrib/internal/overload",
		"distrib/internal/clockoffset",
		"distrib", "distrib/internal/coordinator", "distrib/internal/core", "distrib/internal/hlc",
		"distrib/internal/peerstats", "distrib/internal/register", "distrib/internal/ring",
		"distrib/internal/vclock",
	},
	"distrib/internal/replica": {
		"distrib", "distrib/internal/core", "distrib/internal/gather", "distrib/internal/register",
		"distrib/internal/ring", "distrib/internal/vclock",
	},
	"distrib/internal/testing/chaos": {
		"distrib", "distrib/api", "distrib/certs", "distrib/client", "distrib/internal/core", "distrib/internal/meta",
		"distrib/internal/ring", "distrib/internal/testing/check", "distrib/internal/vclock",
		"internal/freeport", "internal/proc", "internal/vfs",
	},
	"distrib/internal/hint": {
		"distrib/internal/core", "distrib/internal/replica", "distrib/internal/ring",
		"distrib/internal/sched", "distrib/internal/vclock",
	},
	"distrib/internal/quorum": {
		"distrib/internal/overload",
		"distrib/internal/hotkey",
		"distrib", "distrib/internal/coordinator", "distrib/internal/core", "distrib/internal/linear",
		"distrib/internal/peerstats", "distrib/internal/register",
		"distrib/internal/ring", "distrib/internal/sched", "distrib/internal/vclock",
	},
	"distrib/internal/recovery": {"distrib/internal/core", "distrib/internal/damage", "distrib/internal/replica"},
	"distrib/internal/transfer": {"distrib/api", "distrib/internal/core", "distrib/internal/sched"},
	"distrib/internal/reclaim": {
		"distrib/internal/transfer",
		"distrib/internal/clockoffset", "distrib/internal/core", "distrib/internal/damage",
		"distrib/internal/hint", "distrib/internal/replica", "distrib/internal/ring",
	},
	"distrib/internal/repair": {
		"distrib/api", "distrib/internal/antientropy", "distrib/internal/core", "distrib/internal/damage",
		"distrib/internal/hint", "distrib/internal/linear", "distrib/internal/recovery", "distrib/internal/replica",
		"distrib/internal/ring", "distrib/internal/sched", "distrib/internal/topology", "distrib/internal/transfer",
	},
	"distrib/internal/resp": {
		"distrib/internal/overload", "distrib/internal/transport/peer",
		"distrib", "distrib/api", "distrib/certs", "distrib/internal/admission", "distrib/internal/resp/command",
		"distrib/internal/resp/script", "distrib/internal/core", "distrib/internal/service", "internal/cli",
	},
	"distrib/internal/testing/resptest": {},
	"distrib/internal/resp/command":     {"distrib"},
	"distrib/internal/resp/script":      {"distrib", "distrib/internal/resp/command", "internal/sysinfo"},
	"distrib/internal/httpapi": {
		"distrib", "distrib/api", "distrib/internal/admission", "distrib/internal/core", "distrib/internal/service",
	},
	"distrib/internal/service": {
		"distrib/internal/overload", "distrib/internal/watch",
		"distrib/internal/decode", "distrib/internal/hotkey",
		"distrib/certs", "distrib/internal/admission",
		"distrib", "distrib/api", "distrib/internal/buffers", "distrib/internal/clockoffset",
		"distrib/internal/coordinator", "distrib/internal/core", "distrib/internal/gather",
		"distrib/internal/hlc", "distrib/internal/linear", "distrib/internal/observe",
		"distrib/internal/quorum", "distrib/internal/register", "distrib/internal/ring",
		"distrib/internal/rpcutil", "distrib/internal/sched", "distrib/internal/vclock",
		"distrib/internal/workers", "distrib/internal/readcache",
	},
	"distrib/internal/topology": {
		"distrib", "distrib/api", "distrib/internal/antientropy", "distrib/internal/clockoffset",
		"distrib/internal/core", "distrib/internal/hint", "distrib/internal/replica",
		"distrib/internal/ring", "distrib/internal/sched",
		"distrib/internal/transfer", "distrib/internal/version",
	},
	"distrib/internal/handler": {
		"distrib", "distrib/internal/core", "distrib/internal/hint",
		"distrib/internal/hlc", "distrib/internal/recovery", "distrib/internal/register",
		"distrib/internal/replica", "distrib/internal/ring", "distrib/internal/vclock",
	},
	"distrib/internal/backup": {
		"distrib", "distrib/api", "distrib/internal/clockoffset",
		"distrib/internal/core", "distrib/internal/hint", "distrib/internal/linear",
		"distrib/internal/quorum", "distrib/internal/register", "distrib/internal/ring",
		"distrib/internal/sched", "distrib/internal/topology", "distrib/internal/vclock",
	},
	"distrib/internal/testing/handlertest": {
		"distrib/internal/core", "distrib/internal/handler", "distrib/internal/hint",
		"distrib/internal/hlc", "distrib/internal/recovery", "distrib/internal/replica",
	},
	"distrib/internal/server": {
		"distrib/internal/backup", "distrib/internal/handler", "distrib/internal/hotkey",
		"distrib/certs", "distrib/internal/admission", "distrib/internal/damage", "distrib/internal/watch",
		"distrib/internal/reclaim", "distrib/internal/repair", "distrib/internal/transfer",
		"distrib", "distrib/api", "distrib/internal/antientropy", "distrib/internal/clockoffset",
		"distrib/internal/coordinator", "distrib/internal/core", "distrib/internal/hint",
		"distrib/internal/hlc", "distrib/internal/linear", "distrib/internal/observe",
		"distrib/internal/quorum", "distrib/internal/recovery", "distrib/internal/register",
		"distrib/internal/replica", "distrib/internal/ring", "distrib/internal/sched",
		"distrib/internal/service", "distrib/internal/topology", "distrib/internal/vclock",
		"distrib/internal/version",
	},
	"distrib/internal/sched": {},
	"distrib/internal/testing/sim": {
		"distrib/internal/decode", "distrib/internal/retry",
		"distrib/internal/readcache", "distrib/internal/service",
		"distrib/internal/damage", "distrib/internal/quorum", "distrib/internal/recovery",
		"distrib", "distrib/api", "distrib/internal/clockoffset", "distrib/internal/coordinator",
		"distrib/internal/core", "distrib/internal/register", "distrib/internal/replica",
		"distrib/internal/ring", "distrib/internal/sched", "distrib/internal/server",
		"distrib/internal/testing/check", "distrib/internal/testing/storetest",
		"distrib/internal/topology", "distrib/internal/vclock",
	},
	"distrib/internal/console/query": {},
	"distrib/internal/history":       {"distrib/internal/health", "distrib/internal/meta", "distrib/internal/observe"},
	"distrib/internal/console": {
		"distrib", "distrib/api", "distrib/certs", "distrib/internal/console/query", "distrib/internal/core",
		"distrib/internal/admission", "distrib/internal/health", "distrib/internal/history", "distrib/internal/httpapi", "internal/plot",
		"distrib/internal/observe", "distrib/internal/ring", "distrib/internal/topology", "distrib/internal/vclock",
	},
	"distrib/node": {
		"distrib/internal/console", "distrib/internal/console/query", "distrib/internal/history", "distrib/internal/sched",
		"distrib/internal/damage", "distrib/internal/repair", "internal/filename", "internal/vfs",
		"distrib/internal/admission", "distrib/internal/httpapi", "distrib/internal/transport/peer",
		"distrib/internal/resp", "distrib/internal/resp/script",
		"distrib", "distrib/api", "distrib/certs", "distrib/internal/clockoffset",
		"distrib/internal/coordinator", "distrib/internal/core", "distrib/internal/gossip",
		"distrib/internal/hint", "distrib/internal/meta", "distrib/internal/observe",
		"distrib/internal/recovery", "distrib/internal/replica", "distrib/internal/ring",
		"distrib/internal/rpcutil", "distrib/internal/server", "distrib/internal/service",
		"distrib/internal/transport", "distrib/internal/workers", "engine", "internal/cli",
		"distrib/internal/health", "distrib/internal/topology", "distrib/internal/version",
		"internal/sysinfo",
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
	"perf/internal/scenario": {
		"internal/cli", "internal/splitmix", "perf/internal/adapter", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner", "perf/internal/workload",
	},
	"perf/internal/scorecard": {"internal/cli", "perf/internal/report", "perf/internal/runner", "perf/internal/workload"},
	"perf/internal/child": {
		"engine", "internal/cli", "internal/dataset", "perf/internal/adapter", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner", "perf/internal/scenario",
		"perf/internal/workload",
	},
	"perf": {
		"internal/cli", "perf/internal/adapter", "perf/internal/child", "perf/internal/host",
		"perf/internal/report", "perf/internal/runner", "perf/internal/scenario",
		"perf/internal/scorecard", "perf/internal/workload",
	},
	"perf/cluster": {
		"distrib/api", "internal/cli", "internal/freeport", "internal/proc", "internal/results", "internal/sysinfo",
		"perf/internal/child", "perf/internal/host", "perf/internal/loadgen", "perf/internal/report",
		"perf/internal/workload",
	},
	"perf/peers/kvbench-peers": {"perf/internal/child", "perf/internal/loadgen", "perf/internal/workload", "perf/peers"},

	// The adapters.
	"distrib/valkeyriestore": {"distrib", "distrib/client"},
	"adapters/ipfsstore":     {"engine"},
	"adapters/raftstore":     {"engine"},

	// The commands.
	"cmd/internal/install":      {},
	"cmd/kvctl/internal/backup": {"distrib", "distrib/api", "distrib/client", "internal/cli", "internal/vfs", "internal/zstd"},
	"cmd/kvnode/internal/demo":  {"distrib", "distrib/api", "internal/freeport", "internal/proc"},
	"cmd/kvctl/internal/importer": {
		"engine", "internal/cli", "internal/corrupt", "internal/filename", "internal/manifest", "internal/record", "internal/vfs",
	},
	"cmd/kvctl": {
		"distrib", "distrib/api", "distrib/certs", "distrib/client", "engine", "internal/cli",
		"internal/dataset", "internal/inspect",
		"cmd/kvctl/internal/backup", "cmd/kvctl/internal/importer",
	},
	"cmd/kvnode":  {"cmd/kvnode/internal/demo", "distrib/node", "engine", "internal/cli", "internal/sysinfo"},
	"cmd/kvbench": {"engine", "internal/cli", "perf", "perf/cluster"},
}

// forbidden lists standard library packages, with their subpackages, that a package must not
// import. They would make a pure package depend on time or concurrency, or on the network.
var forbidden = map[string][]string{
	"distrib/internal/vclock":      {"time", "sync", "net"},
	"distrib/internal/ring":        {"time", "net"}, // uses sync only to compute segments once
	"distrib/internal/coordinator": {"net"},
	"distrib/internal/quorum":      {"net"},
	"distrib/internal/linear":      {"net"},
	"distrib/internal/replica":     {"net"},
	"engine":                       {"net"},
	"compaction":                   {"net"},
}

// testExceptions lists the higher packages that a package's tests may import.
var testExceptions = map[string][]string{
	// The benchmarks of both coordinators share a fake transport.
	"distrib/internal/coordinator": {"distrib/internal/linear", "distrib/internal/quorum"},
	// Only the client's tests can run a client, and so the store, in virtual time.
	"distrib/client": {"distrib/valkeyriestore"},
	// The tests of cursors need keys with the same token.
	"distrib/internal/core": {"distrib/internal/testing/storetest"},
}

// badImports describes the imports that violate the tables. A test may import any package that
// does not itself depend on the package under test.
func badImports(files []*source) (problems []string) {
	for _, f := range files {
		may, known := allowed[f.pkg]
		if !known {
			problems = append(problems, fmt.Sprintf("%s: package %q is not in the table of internal/tidy/imports_test.go", f.name, f.pkg))
			continue
		}
		for _, imp := range f.localImports() {
			switch {
			case imp == f.pkg: // an external test imports the package under test
			case imp == "internal/mutants": // any package may contain a mutant
			case f.test && slices.Contains(testExceptions[f.pkg], imp):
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
		if state[pkg] == done {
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
