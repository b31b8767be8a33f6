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
	"syscall"

	"github.com/cambiumdb/cambium/distrib/internal/base/version"
	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// VersionFile is the file DIR/VERSION. It holds, as a decimal number, the latest version whose
// formats may occur anywhere in a node's directory: in records, registers, hints, the etcd member
// or the cached topology.
//
// The number is followed by that many newlines, which reveal any flipped bit. Release 0.3.0 accepts
// only white space there, so a checksum is not possible. That release writes a single newline.
type VersionFile struct {
	path string

	mu      sync.Mutex // guards the fields below and the file
	version uint32     // in the file or in the cached topology; 0 in a new directory
	current bool       // the file holds formatVersionFile(version)
}

func formatVersionFile(v uint32) string { return fmt.Sprint(v) + strings.Repeat("\n", int(v)) }

// parseVersionFile returns the version in text, or 0 if text is damaged. checked means that the
// newlines confirm the number. Release 0.3.0 or an operator may also have written a plain number.
// A plain number that is too high for this release is damage, because later releases write none.
func parseVersionFile(text string) (v uint32, checked bool) {
	number, rest, _ := strings.Cut(text, "\n")
	n, err := strconv.ParseUint(strings.TrimSpace(number), 10, 16)
	v = uint32(n)
	switch {
	case err != nil:
		return 0, false
	case text == formatVersionFile(v):
		return v, true
	case rest == "" && v <= version.Supported().Max:
		return v, false
	}
	return 0, false
}

// CheckDirectory returns an error that matches version.ErrIncompatible if this release cannot use
// the node directory dir, whose topology is cached at cachePath. It modifies nothing. The cached
// topology has a version too, which is used if the file is missing or damaged. It also overrides a
// plain number, in which damage does not show.
func CheckDirectory(dir, cachePath string) (*VersionFile, error) {
	path := filepath.Join(dir, "VERSION")
	b, err := os.ReadFile(path)
	missing := errors.Is(err, fs.ErrNotExist)
	if err != nil && !missing && !errors.Is(err, syscall.EIO) {
		return nil, err
	}
	stored, checked := parseVersionFile(string(b))
	cached := cachedVersion(cachePath)
	if !checked && cached >= version.Supported().Min {
		stored = 0 // one flipped bit turns a plain 14 into 15, which would prevent a rollback
	}
	v := max(stored, cached)
	f := &VersionFile{path: path, version: v, current: checked && stored == v}
	switch {
	case v != 0:
		return f, version.Supported().Check("directory "+dir, v)
	case !missing:
		return nil, fmt.Errorf("%s is damaged: write the cluster version from kvctl cluster status into it", path)
	}
	return f, nil
}

// Raise durably records version v, unless the directory already has a later one. Call it before
// storing anything in the formats of v. It also replaces a damaged file.
func (f *VersionFile) Raise(v uint32) error {
	f.mu.Lock()
	defer f.mu.Unlock()
	if v <= f.version && f.current {
		return nil
	}
	err := vfs.WriteFileAtomic(f.path, []byte(formatVersionFile(max(v, f.version))))
	if err != nil && v > f.version { // otherwise v is recorded, and a full disk must not stop the node
		return fmt.Errorf("record version %d of the directory: %w", v, err)
	}
	f.version = max(v, f.version)
	f.current = err == nil
	return nil
}
