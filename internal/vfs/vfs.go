// Package vfs is the file system interface through which the engine does all file I/O. It has three
// implementations: OS uses the operating system and supports direct I/O, Mem is an in-memory file
// system that simulates crashes, and Fault wraps another FS to inject errors and delays.
//
//	fs := vfs.OS(nil)
//	f, err := fs.Create("db/000004.sst", vfs.Direct)
//	w := vfs.NewSequentialWriter(f, vfs.WriterOptions{})
//	w.Write(p)       // buffers p and writes full, aligned chunks
//	err = w.Finish() // writes the tail, truncates the padding, syncs and closes
//	err = fs.SyncDir("db")
//
// Package engine exports FS, File, Lock and Mode through type aliases, so they are public API.
//
// # Durability contract
//
// Callers may rely on these rules and no others:
//
//   - Written data and the file's size are durable only after File.Sync returns nil. A crash may
//     keep any subset of the pages written since the last Sync. Each page is kept or lost as a
//     whole, and a lost page reads as its earlier contents or as zeros.
//   - Creating, renaming or removing a file is durable only after FS.SyncDir of its directory
//     returns nil. Until then, a crash may keep or lose each such change independently.
//   - If Sync fails, the state of every page written since the last successful Sync is unknown. The
//     caller must not call Sync on that file again.
//   - Punching a hole counts as a write. Until the next Sync, a crash may leave each page of the
//     hole either zeroed or unchanged. Bytes outside the hole are never affected.
//
// # Concurrency
//
// An FS is safe for concurrent use. A File allows any number of ReadAt calls concurrently with one
// writer.
package vfs

import (
	"errors"
	"io"
	"io/fs"
)

// Mode selects buffered or direct I/O for a file.
type Mode uint8

const (
	// Buffered reads and writes through the kernel's page cache. It suits small files, and is the
	// fallback if direct I/O is unavailable.
	Buffered Mode = iota
	// Direct requests O_DIRECT. If File.Direct then returns true, the offsets, lengths and buffer
	// addresses passed to ReadAt and WriteAt must be aligned; see File.Alignment. ReadFullAt and
	// SequentialWriter handle the alignment for the caller. If the file system does not support
	// O_DIRECT, the file is opened as Buffered instead.
	Direct
)

// HoleUnit is the alignment in bytes that File.PunchHole requires. It is the block size of most
// file systems. A file system with larger blocks frees only the blocks that lie entirely within the
// hole.
const HoleUnit = 4096

// ErrNoSpace matches (using errors.Is) every error caused by a full disk or an exhausted quota.
var ErrNoSpace = errors.New("no space left on device")

// ErrLocked matches (using errors.Is) the error that FS.Lock returns if the file is already locked.
var ErrLocked = errors.New("locked")

// File is an open file. It allows any number of ReadAt calls concurrently with one writer.
//
// ReadAt and WriteAt follow io.ReaderAt and io.WriterAt: a short count always comes with an error.
// ReadAt returns io.EOF only at the end of the file.
type File interface {
	io.ReaderAt
	io.WriterAt
	io.Closer

	// Name returns the path that the file was opened with.
	Name() string
	// Size returns the current size of the file in bytes.
	Size() (int64, error)
	// Truncate sets the size of the file in bytes. The size need not be aligned, even for direct
	// I/O.
	Truncate(size int64) error
	// Preallocate reserves disk space for [0, size). If the file is shorter than size, Preallocate
	// extends it with zeros. A file system that cannot reserve space only extends the file.
	Preallocate(size int64) error
	// PunchHole frees the disk space of [off, off+n). The range then reads as zeros, and the file's
	// size does not change. off and n must be multiples of HoleUnit (4096), n must be positive, and
	// the range must lie within the file's size rounded up to HoleUnit. The hole is visible through
	// every hard link to the file.
	//
	// If the file system cannot punch holes, PunchHole changes nothing and returns an error that
	// matches errors.ErrUnsupported.
	PunchHole(off, n int64) error
	// IsLastReference reports whether this handle is the only remaining way to reach the file: all
	// of its hard links have been removed, and no other handle in any process has it open. If so,
	// the caller can truncate the file without affecting a reader. An implementation that cannot
	// determine this must return false.
	IsLastReference() bool
	// Sync makes the file's contents and size durable, like fdatasync. After Sync has returned an
	// error, the caller must not call it again.
	Sync() error
	// Direct reports whether the file uses direct I/O, in which case reads and writes must be
	// aligned.
	Direct() bool
	// Alignment returns the required alignment in bytes of offsets and lengths for direct I/O. It
	// is a power of two and at least 512. Buffer addresses must be aligned to the smaller of this
	// value and 4096. The value is the device's minimum, often 512, even if the file system writes
	// 4096-byte blocks.
	//
	// For a buffered file, Alignment returns 4096, which is only a hint.
	Alignment() int
}

// Lock is an exclusive lock on a file. Close releases it.
type Lock interface{ io.Closer }

// Allocated returns the disk space in bytes that a file uses, which is less than its size if the
// file has holes. info must come from FS.Stat. If the file system does not report the space,
// Allocated returns the file's size.
func Allocated(info fs.FileInfo) int64 {
	if n, _, ok := usage(info); ok {
		return n
	}
	return info.Size()
}

// Links returns the number of hard links to a file, or 0 if the file system does not report it.
func Links(info fs.FileInfo) int {
	_, n, _ := usage(info)
	return n
}

func usage(info fs.FileInfo) (allocated int64, links int, ok bool) {
	if m, is := info.(memInfo); is {
		return m.allocated, m.links, true
	}
	return osUsage(info)
}

// FS is a file system. It is safe for concurrent use.
//
// Paths are slash-separated, and callers do not necessarily clean them. An error names the
// operation and the path. It matches fs.ErrNotExist, fs.ErrExist, fs.ErrPermission or ErrNoSpace
// (using errors.Is) if that condition applies.
type FS interface {
	// Create creates a file, or truncates an existing one, and opens it for reading and writing.
	Create(name string, mode Mode) (File, error)
	// Open opens an existing file read-only.
	Open(name string, mode Mode) (File, error)
	// OpenReadWrite opens an existing file for reading and writing without truncating it, for
	// example to recycle a WAL file.
	OpenReadWrite(name string, mode Mode) (File, error)
	// Remove removes a file or an empty directory. Open handles to a removed file stay usable.
	Remove(name string) error
	// Rename atomically renames a file, replacing any existing file called newName.
	Rename(oldName, newName string) error
	// Link creates newName as a hard link to oldName, following symbolic links in oldName. It
	// returns an error if newName exists or the file system does not support hard links.
	Link(oldName, newName string) error
	// MkdirAll creates a directory and any missing parents. It returns nil if the directory already
	// exists.
	MkdirAll(dir string) error
	// List returns the base names of the entries in dir, sorted.
	List(dir string) ([]string, error)
	// Stat returns information about a file or directory. See also Allocated and Links.
	Stat(name string) (fs.FileInfo, error)
	// SyncDir makes all earlier creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock on a file, creating the file if necessary. It does not wait. If
	// any process, including this one, already holds the lock, the error matches ErrLocked.
	Lock(name string) (Lock, error)
	// Free returns the number of bytes available on the file system that contains dir.
	Free(dir string) (int64, error)
}
