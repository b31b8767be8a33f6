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
// Bind ties an FS to a directory, so that paths keep their meaning when the directory is renamed.
//
// FS, File, Lock and Mode are public API. Package engine declares the three interfaces again, with
// the contract of each method, so that users can read it. Both declarations are aliases of
// interface literals and therefore denote the same types.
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
	"os"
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

// File is an open file. See engine.File for the contract.
type File = interface {
	io.ReaderAt
	io.WriterAt
	io.Closer
	Name() string
	Size() (int64, error)
	Truncate(size int64) error
	Preallocate(size int64) error
	PunchHole(off, n int64) error
	IsLastReference() bool
	Sync() error
	Direct() bool
	Alignment() int
}

// Lock is an exclusive lock on a file. Close releases it.
type Lock = interface{ io.Closer }

// FS is a file system. See engine.FS for the contract.
type FS = interface {
	Create(name string, mode Mode) (File, error)
	Open(name string, mode Mode) (File, error)
	OpenReadWrite(name string, mode Mode) (File, error)
	Remove(name string) error
	Rename(oldName, newName string) error
	Link(oldName, newName string) error
	MkdirAll(dir string) error
	List(dir string) ([]string, error)
	Stat(name string) (fs.FileInfo, error)
	SyncDir(dir string) error
	Lock(name string) (Lock, error)
	Free(dir string) (int64, error)
}

// pathError adds the operation and the path to err, unless err is nil.
func pathError(op, name string, err error) error {
	if err == nil {
		return nil
	}
	return &fs.PathError{Op: op, Path: unmarked(name), Err: err}
}

// linkError is like pathError, for an operation on two paths.
func linkError(op, oldName, newName string, err error) error {
	if err == nil {
		return nil
	}
	return &os.LinkError{Op: op, Old: unmarked(oldName), New: unmarked(newName), Err: err}
}
