package meta

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// VersionFile is the file DIR/VERSION. It holds, as a decimal number, the latest version whose
// formats may occur anywhere in a node's directory: in records, registers, hints, the etcd member
// or the cached topology.
type VersionFile struct {
	path string

	mu     sync.Mutex // guards stored and the file
	stored uint32     // 0 if the file has yet to be written
}

// CheckDirectory returns an error that matches version.ErrIncompatible if this release cannot use
// the node directory dir, whose topology is cached at cachePath. It modifies nothing. The cached
// topology has a version too, which is used if the file is missing or damaged.
func CheckDirectory(dir, cachePath string) (*VersionFile, error) {
	f, cached := &VersionFile{path: filepath.Join(dir, "VERSION")}, cachedVersion(cachePath)
	b, err := os.ReadFile(f.path)
	if err == nil {
		var n uint64
		if n, err = strconv.ParseUint(strings.TrimSpace(string(b)), 10, 32); err == nil {
			f.stored = uint32(n)
		} else if cached == 0 {
			return nil, fmt.Errorf("%s is damaged: write the cluster version from kvctl cluster status into it", f.path)
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	if v := max(f.stored, cached); v != 0 {
		return f, version.Supported().Check("directory "+dir, v)
	}
	return f, nil
}

// Raise durably records version v, unless the file already has it or a later one. Call it before
// storing anything in the formats of v.
func (f *VersionFile) Raise(v uint32) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if v <= f.stored {
		return nil
	}
	if err := vfs.WriteFileAtomic(f.path, fmt.Appendf(nil, "%d\n", v)); err != nil {
		return fmt.Errorf("record version %d of the directory: %w", v, err)
	}
	f.stored = v
	return nil
}
