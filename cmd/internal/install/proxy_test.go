package install

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/mod/module"
	"golang.org/x/mod/zip"
)

const (
	root       = "../../.."
	rootModule = "github.com/cambiumdb/cambium"
)

// moduleDirs lists the modules that a release tags.
var moduleDirs = []string{".", "adapters", "distrib", "distrib/node", "perf", "cmd"}

// siblingVersion matches the path and the version of a Cambium module in go.mod or go.work.
var siblingVersion = regexp.MustCompile(`(` + regexp.QuoteMeta(rootModule) + `\S*) (v\S+)`)

// writeProxy writes the modules of the work tree as version, in the layout of a module proxy, and
// returns the value for GOPROXY.
func writeProxy(t *testing.T, version string) string {
	proxy := t.TempDir()
	for _, dir := range moduleDirs {
		m := module.Version{Path: path.Join(rootModule, dir), Version: version}
		goMod, err := os.ReadFile(filepath.Join(root, dir, "go.mod"))
		require.NoError(t, err)
		goMod = siblingVersion.ReplaceAll(goMod, []byte("$1 "+version))
		var archive bytes.Buffer
		require.NoError(t, zip.Create(&archive, m, moduleFiles(t, filepath.Join(root, dir), goMod)))

		out := filepath.Join(proxy, m.Path, "@v")
		require.NoError(t, os.MkdirAll(out, 0o777))
		for name, content := range map[string][]byte{
			"list":            []byte(version + "\n"),
			version + ".info": fmt.Appendf(nil, `{"Version":%q}`, version),
			version + ".mod":  goMod,
			version + ".zip":  archive.Bytes(),
		} {
			require.NoError(t, os.WriteFile(filepath.Join(out, name), content, 0o666))
		}
	}
	return "file://" + proxy
}

// moduleFiles returns the files that a commit of dir would contain, with goMod in place of go.mod.
func moduleFiles(t *testing.T, dir string, goMod []byte) []zip.File {
	edited := t.TempDir()
	require.NoError(t, os.WriteFile(filepath.Join(edited, "go.mod"), goMod, 0o666))
	files := []zip.File{file{edited, "go.mod"}}
	names := run(t, "git", "-C", dir, "ls-files", "-z", "--cached", "--others", "--exclude-standard")
	for name := range strings.SplitSeq(strings.TrimSuffix(names, "\x00"), "\x00") {
		f := file{dir, name}
		if _, err := f.Lstat(); name != "go.mod" && !errors.Is(err, fs.ErrNotExist) {
			files = append(files, f)
		}
	}
	return files
}

// file implements zip.File.
type file struct{ dir, name string }

func (f file) Path() string                 { return f.name }
func (f file) Lstat() (fs.FileInfo, error)  { return os.Lstat(filepath.Join(f.dir, f.name)) }
func (f file) Open() (io.ReadCloser, error) { return os.Open(filepath.Join(f.dir, f.name)) }

// evict removes a version of Cambium from the module cache. The go command must have extracted it
// with -modcacherw.
func evict(t *testing.T, version string) {
	cache := strings.TrimSpace(run(t, "go", "env", "GOMODCACHE"))
	for _, dir := range moduleDirs {
		require.NoError(t, os.RemoveAll(filepath.Join(cache, rootModule, dir)+"@"+version))
		downloads := filepath.Join(cache, "cache", "download", rootModule, dir, "@v")
		for _, extension := range []string{".info", ".lock", ".mod", ".zip", ".ziphash"} {
			require.NoError(t, os.RemoveAll(filepath.Join(downloads, version+extension)))
		}
		list := filepath.Join(downloads, "list")
		if versions, err := os.ReadFile(list); err == nil {
			require.NoError(t, os.WriteFile(list, bytes.ReplaceAll(versions, []byte(version+"\n"), nil), 0o666))
		}
	}
}
