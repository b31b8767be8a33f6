package filename

import (
	"errors"
	"fmt"
	"os"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// Publish atomically and durably replaces the contents of dir/base. It writes and syncs a temporary
// file with the number tmpNum, renames it to base, and syncs the directory. If a file with that
// number exists, Publish fails and leaves it alone.
//
// After a crash or an error, the file has either all of content or its previous state, which may be
// that it does not exist. On error, Publish tries to remove the temporary file.
func Publish(fs vfs.FS, dir, base string, tmpNum uint64, content []byte) error {
	tmp := Path(dir, Temp, tmpNum)
	if err := writeSynced(fs, tmp, content); err != nil {
		if !errors.Is(err, os.ErrExist) { // otherwise the file is not ours
			fs.Remove(tmp)
		}
		return fmt.Errorf("replace %s: %w", base, err)
	}
	if err := fs.Rename(tmp, Join(dir, base)); err != nil {
		fs.Remove(tmp)
		return fmt.Errorf("replace %s: %w", base, err)
	}
	if err := fs.SyncDir(dir); err != nil {
		return fmt.Errorf("replace %s: %w", base, err)
	}
	return nil
}

func writeSynced(fs vfs.FS, name string, content []byte) error {
	f, err := fs.Create(name, vfs.Buffered)
	if err != nil {
		return err
	}
	if _, err := f.WriteAt(content, 0); err != nil {
		f.Close()
		return err
	}
	if err := f.Sync(); err != nil {
		f.Close()
		return err
	}
	return f.Close()
}

// SetCurrent atomically points CURRENT to the given manifest, which must already be durable.
func SetCurrent(fs vfs.FS, dir string, manifestNum uint64) error {
	return Publish(fs, dir, Base(Current, 0), manifestNum, []byte(Base(Manifest, manifestNum)+"\n"))
}

// ReadCurrent returns the number of the manifest that CURRENT points to. If CURRENT is missing, the
// error matches fs.ErrNotExist. If it does not contain a manifest name and a newline, the error is
// a *corrupt.Error.
func ReadCurrent(fs vfs.FS, dir string) (manifestNum uint64, err error) {
	p := Path(dir, Current, 0)
	content, err := vfs.ReadFile(fs, p, maxCurrentBytes)
	if err != nil {
		return 0, fmt.Errorf("read CURRENT: %w", err)
	}
	base, found := strings.CutSuffix(string(content), "\n")
	t, num, ok := Parse(base)
	if !found || !ok || t != Manifest {
		return 0, corrupt.Errorf(p, 0, "want \"MANIFEST-NNNNNN\\n\", got %q", content)
	}
	return num, nil
}

// maxCurrentBytes limits how much ReadCurrent reads. The longest valid CURRENT is 30 bytes.
const maxCurrentBytes = 256
