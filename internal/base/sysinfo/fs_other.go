//go:build !linux

package sysinfo

import (
	"errors"
	"os"
)

// FileSystem checks that dir exists. On this system it reports the type "unknown" and practically
// unlimited free space.
func FileSystem(dir string) (name string, free int64, err error) {
	if _, err := os.Stat(dir); err != nil {
		return "", 0, err
	}
	return "unknown", 1 << 62, nil
}

// DiskSpace is not supported on this system.
func DiskSpace(string) (free, total int64, err error) { return 0, 0, errors.ErrUnsupported }
