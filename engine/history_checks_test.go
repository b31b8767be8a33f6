package engine_test

import (
	"errors"
	"go/ast"
	"go/parser"
	"go/token"
	"go/types"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// This file tests the generator of TestMetamorphic and its checks.

// exemptFromHistories gives the reason why no history uses a function, a method, or any method of a
// type.
var exemptFromHistories = map[string]string{
	"Check":                "it is CheckWith on the operating system's file system",
	"NewMemFS":             "a history needs the file system that can crash",
	"NewMemoryPool":        "a history has one writable database",
	"StringAppendTest":     "it differs from StringAppend only in its name",
	"ConflictError":        "package errors calls its methods",
	"CumulativeWriteStats": "as for WriteStats",
	"WriteStats":           "the model does not predict the bytes that the engine writes",
}

// TestHistoriesCoverAPI requires the generator to use every exported function and method, except
// for String methods. It type-checks the generator, so only a real use counts.
func TestHistoriesCoverAPI(t *testing.T) {
	fset := token.NewFileSet()
	api, _ := typeCheck(fset, parseFiles(t, fset, "*.go", "*_test.go"), nil)
	files := parseFiles(t, fset, "history_*.go", "history_checks_test.go")
	_, info := typeCheck(fset, files, api)
	used := usedFunctions(files, info)
	var unused []string
	for _, name := range api.Scope().Names() {
		switch object := api.Scope().Lookup(name); {
		case !object.Exported():
		case isA[*types.Func](object) && !used[object]:
			unused = append(unused, name)
		case isA[*types.TypeName](object):
			for method := range types.NewMethodSet(types.NewPointer(object.Type())).Methods() {
				if m := method.Obj(); m.Exported() && m.Name() != "String" && !used[m] {
					unused = append(unused, name+"."+m.Name())
				}
			}
		}
	}
	for name := range exemptFromHistories {
		before := len(unused)
		unused = slices.DeleteFunc(unused, func(u string) bool { return u == name || strings.HasPrefix(u, name+".") })
		require.Less(t, len(unused), before, "%s needs no exemption", name)
	}
	require.Empty(t, unused, "add operations to history_test.go, or reasons to exemptFromHistories")
}

func isA[T any](v any) bool {
	_, ok := v.(T)
	return ok
}

func parseFiles(t *testing.T, fset *token.FileSet, pattern, except string) (files []*ast.File) {
	names, err := filepath.Glob(pattern)
	require.NoError(t, err)
	for _, name := range names {
		if skip, _ := filepath.Match(except, name); !skip {
			f, err := parser.ParseFile(fset, name, nil, parser.SkipObjectResolution)
			require.NoError(t, err)
			files = append(files, f)
		}
	}
	return files
}

// engineImporter resolves only the engine's package, if it has one.
type engineImporter struct{ api *types.Package }

func (i engineImporter) Import(path string) (*types.Package, error) {
	if i.api == nil || !strings.HasSuffix(path, "/engine") {
		return nil, errors.ErrUnsupported
	}
	return i.api, nil
}

// typeCheck ignores the errors that result from the unresolved imports.
func typeCheck(fset *token.FileSet, files []*ast.File, api *types.Package) (*types.Package, *types.Info) {
	config := types.Config{Importer: engineImporter{api}, IgnoreFuncBodies: api == nil, Error: func(error) {}}
	info := &types.Info{Uses: map[*ast.Ident]types.Object{}, Types: map[ast.Expr]types.TypeAndValue{}}
	pkg, _ := config.Check(files[0].Name.Name, fset, files, info)
	return pkg, info
}

// usedFunctions returns the objects to which the files refer. A method of an interface stands for
// that of each type that a function returns as this interface.
func usedFunctions(files []*ast.File, info *types.Info) map[types.Object]bool {
	used := map[types.Object]bool{}
	for _, object := range info.Uses {
		used[object] = true
	}
	for _, f := range files {
		var result *types.Interface
		ast.Inspect(f, func(n ast.Node) bool {
			if fn, ok := n.(*ast.FuncDecl); ok {
				result = nil
				if fn.Type.Results.NumFields() == 1 && info.TypeOf(fn.Type.Results.List[0].Type) != nil {
					result, _ = info.TypeOf(fn.Type.Results.List[0].Type).Underlying().(*types.Interface)
				}
			}
			if r, ok := n.(*ast.ReturnStmt); ok && result != nil && len(r.Results) == 1 && info.TypeOf(r.Results[0]) != nil {
				for m := range result.Methods() {
					concrete, _, _ := types.LookupFieldOrMethod(info.TypeOf(r.Results[0]), true, m.Pkg(), m.Name())
					used[concrete] = used[concrete] || used[m]
				}
			}
			return true
		})
	}
	return used
}

// Each fault excuses only its own error.
func TestHistoryExcuses(t *testing.T) {
	const maxStall = time.Second
	faults := map[error]func(*generator){
		vfs.ErrInjected:      func(g *generator) { g.subject.disk.hasFailed.Store(true) },
		engine.ErrNoSpace:    func(g *generator) { g.subject.disk.wasLimited = true },
		engine.ErrStalled:    func(g *generator) { g.smallDisk = true },
		engine.ErrCorruption: func(g *generator) { g.damaged = true },
	}
	for expected, inject := range faults {
		g := &generator{subject: &subject{disk: &faultyDisk{}, maxStall: maxStall}}
		inject(g)
		for err := range faults {
			require.Equal(t, err == expected, g.excuses(outcome("", err), maxStall), "%v after a fault that causes %v", err, expected)
		}
		require.False(t, g.excuses(outcome("", engine.ErrStalled), maxStall-1))
		require.False(t, g.excuses(outcome("", engine.ErrNotFound), maxStall))
		require.False(t, g.excuses(outcome("a wrong value", nil), maxStall))
	}
}

// A concurrent write may fail only if its family is dropped. A backfill may also conflict with a
// range deletion that has an open end.
func TestHistoryRefusalsOfConcurrentWrites(t *testing.T) {
	f, other := &modelFamily{}, &modelFamily{}
	ingest := &concurrentWrite{writes: []modelWrite{{family: f}}}
	backfill := &concurrentWrite{writes: ingest.writes, filled: make(chan struct{})}
	kept, dropped := moment{families: []*modelFamily{f}}, moment{families: []*modelFamily{other}}
	openRange := []modelWrite{newDeleteRange(modelRange{family: f})}
	closedRange := []modelWrite{newDeleteRange(modelRange{family: f, hi: []byte("z")})}
	require.True(t, ingest.mayRefuse(engine.ErrNoFamily, dropped, nil))
	require.False(t, ingest.mayRefuse(engine.ErrNoFamily, kept, nil))
	require.True(t, backfill.mayRefuse(engine.ErrConflict, kept, openRange))
	require.False(t, backfill.mayRefuse(engine.ErrConflict, dropped, closedRange))
	require.False(t, ingest.mayRefuse(engine.ErrConflict, kept, openRange))
}

// Only the drop of its own family may fail concurrent maintenance.
func TestHistoryRefusalsOfMaintenance(t *testing.T) {
	kept, dropped := &modelFamily{}, &modelFamily{}
	now := moment{families: []*modelFamily{kept}}
	require.True(t, maintenance{family: dropped}.mayRefuse(engine.ErrNoFamily, now))
	require.False(t, maintenance{family: dropped}.mayRefuse(engine.ErrClosed, now))
	require.False(t, maintenance{family: kept}.mayRefuse(engine.ErrNoFamily, now))
	require.False(t, maintenance{}.mayRefuse(engine.ErrNoFamily, now))
}

// Only a damaged manifest may mislead a reader before the repair, and never silently.
func TestHistoryExcusesOfDamagedManifests(t *testing.T) {
	damaged, tails := damagedFiles{manifest: true}, []engine.DroppedTail{{File: "MANIFEST-000001"}}
	require.True(t, damaged.mayMissEdits(tails))
	require.False(t, damaged.mayMissEdits([]engine.DroppedTail{{File: "000003.log"}}))
	require.False(t, damagedFiles{manifest: true, closed: true}.mayMissEdits(tails))
	require.False(t, damagedFiles{}.mayMissEdits(tails))

	unknown := errors.New("unknown comparator")
	require.True(t, damaged.mayAskForComparator(unknown, true))
	require.False(t, damaged.mayAskForComparator(unknown, false))
	require.False(t, damaged.mayAskForComparator(engine.ErrUnsupported, true))
	require.False(t, damagedFiles{}.mayAskForComparator(unknown, true))
}

// A repair may change only the reported keys, and only to values that they have had.
func TestHistoryAcceptsOnlyReportedLosses(t *testing.T) {
	f := &modelFamily{name: "f", keys: [][]byte{[]byte("a"), []byte("b")}}
	put := func(key, value string) modelWrite {
		return modelWrite{family: f, kind: engine.BatchPut, key: []byte(key), value: []byte(value)}
	}
	writes := []modelWrite{put("a", "old"), put("b", "old"), put("a", "new"), put("b", "new")}
	before := moment{families: []*modelFamily{f}, state: modelState{}}.with(writes)
	accepts := func(change modelWrite, family string) bool {
		got := before.with([]modelWrite{change}).contents(historyStart)
		after, err := before.withLosses(got, []engine.LostRange{{Family: family, End: []byte("b")}}, writes)
		return err == nil && got.diff(after.contents(historyStart)) == ""
	}
	require.True(t, accepts(put("a", "old"), "f"))
	require.True(t, accepts(newDelete(f, []byte("a")), ""))
	require.False(t, accepts(put("a", "old"), "other"))
	require.False(t, accepts(put("a", "invented"), "f"))
	require.False(t, accepts(put("b", "old"), "f"))
	require.False(t, accepts(newDelete(f, []byte("b")), "f"))
}

// A crash may lose only unsynced writes, and may show a failed write only until the next write.
func TestHistoryMomentsAfterCrash(t *testing.T) {
	f, created := &modelFamily{name: "f", keys: [][]byte{nil}}, &modelFamily{name: "created"}
	g := &generator{subject: &subject{}}
	g.resetModel(moment{families: []*modelFamily{f}, state: modelState{}})
	put := func(value string, synced, failed bool) {
		g.record(modelWrite{family: f, kind: engine.BatchPut, value: []byte(value)})
		g.subject.synced = synced
		g.extendTimeline(failed)
	}
	possible := func(from int) (values []string) {
		for _, m := range g.momentsAfterCrash(from, g.current) {
			require.Equal(t, g.families, m.families)
			values = append(values, string(m.state[modelKey{family: f}].value))
		}
		return slices.Compact(values)
	}
	put("replaced", true, false)
	put("synced", true, false)
	put("unsynced", false, false)
	g.families = append(g.families, created)
	g.extendTimeline(false)
	put("failed", true, true)
	require.Equal(t, []string{"synced", "unsynced", "failed"}, possible(g.durable))
	require.Equal(t, []string{"unsynced", "failed"}, possible(g.current))
	put("later", false, false)
	require.Equal(t, []string{"later"}, possible(g.current))
	require.Equal(t, []string{"synced", "unsynced", "later"}, possible(g.durable))
}

// Only a replaced file may make a reader ask for a reopen, and only a tail with intact records may
// be a problem after a power failure.
func TestHistoryExcusesOfReaders(t *testing.T) {
	fs := vfs.NewMem()
	db := open(t, "db", small(fs))
	defer db.Close()
	put(t, db, "a=1")
	flushAndWait(t, db)
	reader, err := engine.OpenReadOnly("db", small(fs))
	require.NoError(t, err)
	defer reader.Close()
	put(t, db, "a=2")
	require.False(t, isOutdated(reader, db))
	require.NoError(t, db.Compact(nil, nil))
	require.True(t, isOutdated(reader, db))

	tail := engine.DroppedTail{File: "000003.log", IntactRecords: 1}
	require.True(t, reportsTail(tail.Err(), []engine.DroppedTail{tail}))
	require.False(t, reportsTail(tail.Err(), []engine.DroppedTail{{File: tail.File}, {File: "000004.log", IntactRecords: 1}}))
}
