package engine

import (
	"io"
	"io/fs"
	"log/slog"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// FS is the file system that holds a database; see Options.FS. The engine does all of its file I/O
// through it. An implementation must be safe for concurrent use. The easiest way to write one is to
// embed the result of NewOSFS or NewMemFS in a struct and override some of its methods.
//
// Errors must match fs.ErrNotExist, fs.ErrExist, fs.ErrPermission, ErrNoSpace and ErrLocked
// (using errors.Is) when those conditions apply.
//
// The engine assumes that a file's contents and size are durable only after File.Sync returns nil,
// and that creating, renaming or removing a file is durable only after SyncDir returns nil.
//
// Paths are slash-separated and not necessarily clean, so use path.Clean or path.Base to compare
// them. A wrapper of NewOSFS or NewMemFS receives paths such as "data/.//000007.sst", whose
// spelling identifies the directory that the database opened, even after it has been renamed. To
// keep that protection, the wrapper must pass on paths, and the results of Stat, unchanged. Any
// other FS receives plain paths, and must itself ensure that they keep their meaning.
type FS = interface {
	// Create creates a file and opens it for reading and writing. If the name exists, Create
	// changes nothing and returns an error that matches fs.ErrExist.
	Create(name string, mode IOMode) (File, error)
	// Open opens an existing file read-only.
	Open(name string, mode IOMode) (File, error)
	// OpenReadWrite opens an existing file for reading and writing without truncating it, for
	// example to recycle a WAL file.
	OpenReadWrite(name string, mode IOMode) (File, error)
	// Remove removes a file or an empty directory. Open handles to a removed file stay usable.
	Remove(name string) error
	// Rename atomically renames a file or a directory. It replaces any file called newName.
	Rename(oldName, newName string) error
	// Link creates newName as a hard link to oldName, following symbolic links in oldName. It
	// returns an error if newName exists or the file system does not support hard links. The
	// engine then copies the file.
	Link(oldName, newName string) error
	// MkdirAll creates a directory and any missing parents. It returns nil if the directory already
	// exists.
	MkdirAll(dir string) error
	// List returns the base names of the entries in dir, sorted.
	List(dir string) ([]string, error)
	// Stat returns information about a file or directory. It follows symbolic links.
	Stat(name string) (fs.FileInfo, error)
	// SyncDir makes all earlier creations, renames and removals in dir durable.
	SyncDir(dir string) error
	// Lock takes an exclusive lock on a file, creating the file if necessary. It does not wait. If
	// any process, including this one, already holds the lock, the error matches ErrLocked.
	Lock(name string) (FileLock, error)
	// Free returns the number of bytes available on the file system that contains dir.
	Free(dir string) (int64, error)
}

// File is a file opened by an FS. It must allow any number of ReadAt calls concurrently with one
// writer, and stay usable after the file has been renamed or removed.
//
// ReadAt and WriteAt follow io.ReaderAt and io.WriterAt: a short count always comes with an error.
// ReadAt returns io.EOF only at the end of the file. A write past the end fills the gap with zeros.
type File = interface {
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
	// size does not change. off and n are multiples of 4096, n is positive, and the range lies
	// within the file's size rounded up to 4096. The hole is visible through every hard link to the
	// file.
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
	// error, the engine does not call it again.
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

// FileLock is a lock returned by FS.Lock. When Close returns, the lock must be free.
type FileLock = interface{ io.Closer }

// IOMode selects how an FS opens a file. It is an integer type with the values BufferedIO and
// DirectIO.
type IOMode = vfs.Mode

const (
	// BufferedIO reads and writes through the operating system's page cache.
	BufferedIO IOMode = vfs.Buffered
	// DirectIO asks the FS to bypass the page cache (O_DIRECT). An FS may use buffered I/O anyway,
	// in which case File.Direct returns false.
	DirectIO IOMode = vfs.Direct
)

// NewMemFS returns an empty in-memory file system, which is useful in tests. A database in it can
// be closed and reopened for as long as the caller keeps the FS. The files live on the Go heap and
// do not count against Options.MemoryBudget. The working directory is always the root, so "db" and
// "/db" are the same directory.
func NewMemFS() FS { return vfs.NewVolatileMem() }

// NewOSFS returns the operating system's file system, which is the default for Options.FS. If it
// has to fall back from direct to buffered I/O, it reports that once to logger, which may be nil.
func NewOSFS(logger *slog.Logger) FS { return vfs.OS(logger) }
