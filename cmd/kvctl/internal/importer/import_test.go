package importer

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

func TestClosedSource(t *testing.T) {
	for name := range stores {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := closedSource(t, name)
			require.NoError(t, os.RemoveAll(filepath.Join(dir, "LOCK")))
			check(filepath.WalkDir(dir, func(path string, _ fs.DirEntry, _ error) error { return os.Chmod(path, 0o555) }))
			defer os.Chmod(dir, 0o755)
			result := requireImport(t, dir, filled())
			require.False(t, result.MayBeIncomplete)
			for _, warning := range result.Warnings {
				require.Contains(t, warning, "older versions")
			}
		})
	}
}

func TestRunningAndCrashedSource(t *testing.T) {
	for name := range stores {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := t.TempDir()
			kill := startChild(t, name, dir)
			to := filepath.Join(t.TempDir(), "new")
			_, err := Import(t.Context(), dir, to, Options{})
			require.ErrorIs(t, err, engine.ErrLocked)
			require.NoDirExists(t, to)
			kill()
			requireImport(t, dir, filled())
		})
	}
}

// logPatterns matches the WAL of each engine that has one.
var logPatterns = map[string]string{"goleveldb": "*.log", "pebble1": "*.log", "pebble2-newest": "*.log", "badger": "*.mem"}

func TestTornTail(t *testing.T) {
	for name, pattern := range logPatterns {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := crashedSource(t, name)
			editFile(lastFile(dir, pattern), func(b []byte) []byte { return b[:len(bytes.TrimRight(b, "\x00"))-3] })
			to, result, err := tryImport(t, dir, Options{})
			require.NoError(t, err)
			require.Contains(t, result.Warnings[0], "incomplete write")
			got := contents(to)[defaultFamily]
			require.Contains(t, got, "key-007", "the torn write is its deletion")
			delete(got, "key-007")
			require.Equal(t, filled(), got)
		})
	}
}

func TestDamagedSource(t *testing.T) {
	testenv.Slow(t)
	common := []string{"*.sst", "MANIFEST*"}
	for name, patterns := range map[string][]string{
		"goleveldb": {"*.ldb", "MANIFEST*", "*.log"}, "pebble1": append(common, "*.log"), "pebble2-newest": append(common, "*.log"),
		"badger": append(common, "*.mem", "*1.vlog"), "cambium": append(common, "*.log"),
	} {
		intact := crashedSource(t, name)
		for _, pattern := range patterns {
			damages := map[string]func(path string){
				"start": func(path string) { editFile(path, flip(30)) },
				"middle": func(path string) {
					editFile(path, func(b []byte) []byte { return flip(len(bytes.TrimRight(b, "\x00")) / 2)(b) })
				},
			}
			if pattern == "*1.vlog" { // its first value has been overwritten and is never read
				damages["start"] = func(path string) { editFile(path, flip(1500)) }
			}
			if pattern != "*.log" && pattern != "*.mem" {
				damages["missing"] = func(path string) { check(os.Remove(path)) }
			}
			if pattern != "*.log" && pattern != "*.mem" && name != "cambium" { // Cambium's torn manifest is a warning
				damages["end"] = func(path string) { editFile(path, flip(-2)) }
				damages["cut"] = func(path string) { editFile(path, func(b []byte) []byte { return b[:len(b)-5] }) }
			}
			for how, damage := range damages {
				t.Run(name+"/"+pattern+"/"+how, func(t *testing.T) {
					dir := t.TempDir()
					require.NoError(t, os.CopyFS(dir, os.DirFS(intact)))
					damage(lastFile(dir, pattern))
					requireRefusal(t, dir, engine.ErrCorruption, "")
				})
			}
		}
	}
}

func TestDamagedLastWrite(t *testing.T) {
	for _, name := range []string{"goleveldb", "pebble1", "pebble2-newest"} {
		dir := closedSource(t, name)
		editFile(lastFile(dir, "*.log"), func(b []byte) []byte { return flip(bytes.LastIndex(b, []byte("key-007")))(b) })
		requireRefusal(t, dir, engine.ErrCorruption, ".log")
	}
}

// A manifest that ends after a whole record is valid, so only the other files show the loss.
func TestManifestWithoutLastRecords(t *testing.T) {
	for name, firstRecordEnd := range map[string]func(manifest []byte) int{
		"goleveldb": func(b []byte) int { return 7 + int(binary.LittleEndian.Uint16(b[4:])) },
		"badger":    func(b []byte) int { return 16 + int(binary.BigEndian.Uint32(b[8:])) },
	} {
		t.Run(name, func(t *testing.T) {
			dir := closedSource(t, name)
			editFile(lastFile(dir, "MANIFEST*"), func(b []byte) []byte { return b[:firstRecordEnd(b)] })
			_, result, err := tryImport(t, dir, Options{})
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(result.Warnings), "the manifest does not list")
			require.True(t, result.MayBeIncomplete)
		})
	}
}

func TestLimits(t *testing.T) {
	dir := t.TempDir()
	s := stores["pebble2"](dir)
	want := map[string]string{"": "empty key", strings.Repeat("k", 2000): "", "large": strings.Repeat("v", 11<<20)}
	for key, value := range want {
		check(s.put([]byte(key), []byte(value)))
	}
	check(s.close())
	warnings := requireImport(t, dir, want).Warnings
	require.Len(t, warnings, 2)
	require.Contains(t, warnings[0], "Options.MaxKeyBytes to at least 2000")
	require.Contains(t, warnings[1], "Options.MaxValueBytes to at least 11534336")

	dir = t.TempDir()
	s = stores["goleveldb"](dir)
	check(s.put(make([]byte, engine.LimitKeyBytes+1), nil))
	check(s.close())
	requireRefusal(t, dir, engine.ErrUnsupported, "65537 bytes")
}

func TestUnsuitablePaths(t *testing.T) {
	from, other := closedSource(t, "goleveldb"), t.TempDir()
	requireRefusal(t, other, engine.ErrInvalidArgument, "found no database")
	check(os.Symlink(from, filepath.Join(other, "link")))
	before := treeState(from)
	for to, want := range map[string]string{
		from: "inside the source", from + "/a/b": "inside the source", other + "/link/a": "inside the source", other: "not empty",
	} {
		_, err := Import(t.Context(), from, to, Options{})
		require.ErrorIs(t, err, engine.ErrInvalidArgument)
		require.ErrorContains(t, err, want)
	}
	require.Equal(t, before, treeState(from))
	require.Len(t, must(os.ReadDir(other)), 1)
	requireRefusal(t, filepath.Join(from, "CURRENT"), engine.ErrInvalidArgument, "neither a directory nor a bbolt file")
}

func TestKilledImport(t *testing.T) {
	from, to := closedSource(t, "goleveldb"), t.TempDir()
	check(os.Mkdir(filepath.Join(to, "lost+found"), 0o700))
	kill := startChild(t, "import", from, to)
	_, err := Import(t.Context(), from, to, Options{})
	require.ErrorIs(t, err, engine.ErrLocked)
	kill()
	requireUnfinished := func() {
		for _, open := range []func(string, *engine.Options) (*engine.DB, error){engine.Open, engine.OpenReadOnly} {
			_, err := open(to, nil)
			require.ErrorContains(t, err, "unfinished import")
		}
	}
	requireUnfinished()

	// A crash during the last step leaves some of the files in the target.
	for _, pattern := range []string{"*.sst", "MANIFEST-*"} {
		path := lastFile((&target{dir: to}).dbDir(), pattern)
		check(os.Rename(path, filepath.Join(to, filepath.Base(path))))
	}
	requireUnfinished()

	must(Import(t.Context(), from, to, Options{}))
	require.Equal(t, filled(), contents(to)[defaultFamily])
	require.NoDirExists(t, filepath.Join(to, filename.ImportDir))
	_, err = Import(t.Context(), from, to, Options{})
	require.ErrorContains(t, err, "not empty")
	check(must(engine.Open(to, nil)).Close())
}

func TestCanceledImport(t *testing.T) {
	from, to := closedSource(t, "goleveldb"), t.TempDir()
	ctx, cancel := context.WithCancel(t.Context())
	_, err := Import(ctx, from, to, atPhase("verify", cancel))
	require.ErrorIs(t, err, context.Canceled)
	require.Empty(t, must(os.ReadDir(to)))
}

func TestVerificationFindsDifferences(t *testing.T) {
	from := closedSource(t, "goleveldb")
	for key, change := range map[string]func(db *engine.DB, key []byte) error{
		"key-001": func(db *engine.DB, key []byte) error { return db.Put(key, []byte("other"), nil) },
		"key-118": func(db *engine.DB, key []byte) error { return db.Delete(key, nil) },
		"key-003": func(db *engine.DB, key []byte) error {
			return db.Put(key, must(db.Get(key)), &engine.WriteOptions{TTL: 1e15})
		},
		"zzz": func(db *engine.DB, key []byte) error { return db.Put(key, nil, nil) },
	} {
		to := t.TempDir()
		_, err := Import(t.Context(), from, to, atPhase("verify", func() {
			db := must(engine.Open((&target{dir: to}).dbDir(), nil))
			check(change(db, []byte(key)))
			check(db.Close())
		}))
		require.ErrorIs(t, err, engine.ErrCorruption)
		require.ErrorContains(t, err, key)
		require.Empty(t, must(os.ReadDir(to)))
	}
}
