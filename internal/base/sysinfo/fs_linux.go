package sysinfo

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// fileSystemNames maps the magic numbers of statfs(2) to names.
var fileSystemNames = map[uint32]string{
	unix.EXT4_SUPER_MAGIC:      "ext4",
	unix.XFS_SUPER_MAGIC:       "xfs",
	unix.BTRFS_SUPER_MAGIC:     "btrfs",
	unix.F2FS_SUPER_MAGIC:      "f2fs",
	unix.TMPFS_MAGIC:           "tmpfs",
	unix.RAMFS_MAGIC:           "ramfs",
	unix.OVERLAYFS_SUPER_MAGIC: "overlay",
	unix.NFS_SUPER_MAGIC:       "nfs",
	unix.FUSE_SUPER_MAGIC:      "fuse",
	unix.V9FS_MAGIC:            "9p",
	0x2fc12fc1:                 "zfs",
	0xca451a4e:                 "bcachefs",
}

// FileSystem returns the type of the file system that contains dir, and the number of bytes that
// are available there to unprivileged users.
func FileSystem(dir string) (name string, free int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return "", 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	name, ok := fileSystemNames[uint32(st.Type)]
	if !ok {
		name = "0x" + strconv.FormatUint(uint64(uint32(st.Type)), 16)
	}
	return name, int64(st.Bavail) * int64(st.Frsize), nil
}

// DiskSpace returns the bytes that are available to unprivileged users on the file system that
// contains dir, and its size.
func DiskSpace(dir string) (free, total int64, err error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return 0, 0, &os.PathError{Op: "statfs", Path: dir, Err: err}
	}
	return int64(st.Bavail) * int64(st.Frsize), int64(st.Blocks) * int64(st.Frsize), nil
}
