package host

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/cambiumdb/cambium/internal/base/sysinfo"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/tool/cli"
)

// markerFile is the name of the empty file that marks a directory as created by kvbench.
const markerFile = ".kvbench"

// WorkDir returns the directory to measure in and a function that the caller must call afterwards.
//
// If dir is not empty, WorkDir creates it if necessary, and it is kept afterwards. WorkDir rejects
// a directory that has entries but no kvbench marker file. If dir is "", WorkDir creates a
// temporary directory in tempParent, and done removes it.
func WorkDir(dir string) (path string, done func() error, err error) {
	if dir != "" {
		mark := filepath.Join(dir, markerFile)
		if err := claimDir(dir, mark); err != nil {
			return "", nil, err
		}
		// The marker is written last, because engines create a database only in an empty directory.
		return dir, func() error { return os.WriteFile(mark, nil, 0o666) }, nil
	}
	path, err = os.MkdirTemp(tempParent(), "kvbench-")
	if err != nil {
		return "", nil, fmt.Errorf("create a temporary directory (use --dir to choose another location): %w", err)
	}
	return path, func() error { return os.RemoveAll(path) }, nil
}

// claimDir creates dir if necessary. It returns an error if dir has entries but no marker file.
func claimDir(dir, mark string) error {
	if err := os.MkdirAll(dir, 0o777); err != nil {
		return fmt.Errorf("--dir: %w", err)
	}
	entries, err := os.ReadDir(dir)
	if err != nil {
		return fmt.Errorf("--dir: %w", err)
	}
	if _, err := os.Lstat(mark); err != nil && len(entries) > 0 {
		return cli.Usagef("--dir %s contains %s and was not created by kvbench: use a new or empty directory", dir, entries[0].Name())
	}
	return nil
}

// tempParent returns the parent of kvbench's temporary directories. It is $TMPDIR if that is set.
// Otherwise it is the system's temporary directory or, if that is memory-backed and so has no
// device to measure, the current directory.
func tempParent() string {
	parent := os.TempDir()
	if os.Getenv("TMPDIR") != "" {
		return parent
	}
	if name, _, err := sysinfo.FileSystem(parent); err != nil || name == "tmpfs" || name == "ramfs" {
		return "."
	}
	return parent
}

// CheckSpace returns an error if the file system of dir is too small for live bytes of keys and
// values. It requires 2.5 times that size, to allow for compaction, plus 256 MiB for WAL files.
func CheckSpace(dir string, live int64) error {
	name, free, err := sysinfo.FileSystem(dir)
	if err != nil {
		return err
	}
	need := live/2*5 + 256<<20
	if have := free + DiskUsage(dir); have < need {
		return cli.Usagef("%s (%s) has %s free, but %s of keys and values need about %s during compaction: use fewer --keys, smaller values or another --dir",
			dir, name, cli.Bytes(free), cli.Bytes(live), cli.Bytes(need))
	}
	return nil
}

// DiskUsage returns the disk space allocated to the files under dir. It skips files that are
// deleted during the walk.
func DiskUsage(dir string) int64 {
	var total int64
	_ = filepath.WalkDir(dir, func(_ string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return nil
		}
		if info, err := d.Info(); err == nil {
			total += vfs.Allocated(info)
		}
		return nil
	})
	return total
}
