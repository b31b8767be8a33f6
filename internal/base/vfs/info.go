package vfs

import (
	"io/fs"
	"syscall"
	"time"
)

// fileInfo is the result of Stat for OS and Mem.
type fileInfo struct {
	name    string
	size    int64
	mode    fs.FileMode
	modTime time.Time
	sys     any // a *syscall.Stat_t or a memStat
	// pin pins the directory at the path that was passed to Stat; see pinTable.add.
	pin func() (marker string, unpin func(), err error)
}

// memStat is the counterpart of syscall.Stat_t for Mem.
type memStat struct {
	node      *memNode
	allocated int64
	links     int
}

func (i *fileInfo) Name() string       { return i.name }
func (i *fileInfo) Size() int64        { return i.size }
func (i *fileInfo) Mode() fs.FileMode  { return i.mode }
func (i *fileInfo) ModTime() time.Time { return i.modTime }
func (i *fileInfo) IsDir() bool        { return i.mode.IsDir() }
func (i *fileInfo) Sys() any           { return i.sys }

// Allocated returns the disk space in bytes that a file uses, which is less than its size if the
// file has holes. info must come from FS.Stat. If the file system does not report the space,
// Allocated returns the file's size.
func Allocated(info fs.FileInfo) int64 {
	switch st := info.Sys().(type) {
	case *syscall.Stat_t:
		return st.Blocks * 512
	case memStat:
		return st.allocated
	}
	return info.Size()
}

// Links returns the number of hard links to a file, or 0 if the file system does not report it.
func Links(info fs.FileInfo) int {
	switch st := info.Sys().(type) {
	case *syscall.Stat_t:
		return int(st.Nlink)
	case memStat:
		return st.links
	}
	return 0
}

// SameFile reports whether a and b describe the same file or directory. It returns false if the
// file system does not identify its files. os.SameFile does not work on the results of FS.Stat.
func SameFile(a, b fs.FileInfo) bool {
	switch x := a.Sys().(type) {
	case *syscall.Stat_t:
		y, ok := b.Sys().(*syscall.Stat_t)
		return ok && x.Dev == y.Dev && x.Ino == y.Ino
	case memStat:
		y, ok := b.Sys().(memStat)
		return ok && x.node == y.node
	}
	return false
}
