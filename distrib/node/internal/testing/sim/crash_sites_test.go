package sim

import (
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"io/fs"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// unreachedSites gives the reason for each synced call at which the simulator cannot crash.
var unreachedSites = map[string]string{
	"certs/create.go: trySyncDir calls Sync":             "it syncs a directory",
	"certs/create.go: writeNew calls Sync":               "it syncs a file",
	"node/storage_health.go: syncScratchFile calls Sync": "it syncs a file",
	"node/salvage.go: reopen calls Sync":                 belowStore,
	"node/store.go: Apply calls Apply":                   belowStore,
	"node/store.go: Backfill calls Backfill":             belowStore,
	"node/store.go: DeleteRange calls Apply":             belowStore,
	"damage/guard.go: DeleteRange calls DeleteRange":     "no caller syncs a range deletion",
	"replica/group_sync.go: syncLoop calls Sync":         "ScheduleSync replaces group commit",
	"recovery/loss.go: MarkStale calls SyncTwice":        "only a node with an etcd member makes the call",
	"server/server.go: openStorage calls DeleteRange":    "only a mutant makes the call",
}

const belowStore = "it implements the store on the engine"

// syncingNames are the functions that sync although they take no core.Sync argument.
var syncingNames = []string{"Acknowledge", "Backfill", "ClearDroppedTail", "SetLost", "Sync", "SyncTo", "SyncTwice", "setDurably", "setLost"}

// maySync reports whether a call may make a write to the store durable.
func maySync(callee string, args []ast.Expr) bool {
	if slices.Contains(syncingNames, callee) {
		return true
	}
	if len(args) == 0 {
		return false
	}
	last := types.ExprString(args[len(args)-1])
	takesSync := (callee == "Apply" && len(args) == 2) || (callee == "DeleteRange" && len(args) == 3)
	return last == "core.SyncNow" || (takesSync && !strings.HasPrefix(last, "core.Sync"))
}

// syncedCalls counts the calls in production code that may sync. Its keys are like the frames of
// describeStack, without a line.
func syncedCalls(t *testing.T) map[string]int {
	calls := map[string]int{}
	require.NoError(t, filepath.WalkDir("../../../..", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.Name() == "testing" || d.Name() == "storetest":
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		file, err := parser.ParseFile(token.NewFileSet(), path, nil, parser.SkipObjectResolution)
		caller := ""
		for node := range ast.Preorder(file) {
			switch node := node.(type) {
			case *ast.FuncDecl:
				caller = node.Name.Name
			case *ast.CallExpr:
				name := types.ExprString(node.Fun)
				if callee := name[strings.LastIndex(name, ".")+1:]; name != "core.Sync" && maySync(callee, node.Args) {
					calls[fmt.Sprintf("%s/%s: %s calls %s", file.Name, d.Name(), caller, callee)]++
				}
			}
		}
		return err
	}))
	return calls
}

// countCrashSites replaces the call stacks in c with the synced calls of the source. A call that
// no seed has reached gets the count 0, unless unreachedSites excuses it.
func countCrashSites(t *testing.T, c Coverage) {
	const group = "crash site"
	calls, sites := syncedCalls(t), Coverage{}
	for s, crashes := range c {
		if s.Group != syncStacks {
			continue
		}
		delete(c, s)
		for i, frame := range strings.Split(s.Name, "\n") {
			if call, _, _ := strings.Cut(frame, ", line"); calls[call] > 0 || i == 0 {
				sites[Situation{group, frame}] += crashes
			}
		}
	}
	for s := range sites {
		call, _, _ := strings.Cut(s.Name, ", line")
		calls[call]--
	}
	for call, unreached := range calls {
		if unreached > 0 && unreachedSites[call] == "" {
			sites[Situation{group, call + ", which no seed has reached; generate it, or list it in unreachedSites"}] = 0
		}
	}
	c.Add(sites)
}

func TestUnreachedSitesExist(t *testing.T) {
	calls := syncedCalls(t)
	for call := range unreachedSites {
		require.NotZero(t, calls[call], "remove %q from unreachedSites", call)
	}
}
