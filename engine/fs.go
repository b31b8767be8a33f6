package engine

import (
	"log/slog"

	"github.com/cambiumdb/cambium/internal/vfs"
)

// FS is the file system that holds a database; see Options.FS. An implementation must be safe for
// concurrent use. Paths are slash-separated. The interface has these methods:
//
//	Create(name string, mode IOMode) (File, error)        // create or truncate
//	Open(name string, mode IOMode) (File, error)          // existing file, read-only
//	OpenReadWrite(name string, mode IOMode) (File, error) // existing file, contents kept
//	Remove(name string) error
//	Rename(oldName, newName string) error
//	Link(oldName, newName string) error // hard link; on error the engine copies instead
//	MkdirAll(dir string) error
//	List(dir string) ([]string, error) // base names, sorted
//	Stat(name string) (fs.FileInfo, error)
//	SyncDir(dir string) error           // make the directory's entries durable
//	Lock(name string) (FileLock, error) // exclusive; creates the file if needed
//	Free(dir string) (int64, error)     // available bytes
//
// Errors must match fs.ErrNotExist, fs.ErrExist, fs.ErrPermission, ErrNoSpace and ErrLocked
// (using errors.Is) when those conditions apply.
//
// The engine assumes that a file's contents and size are durable only after File.Sync returns nil,
// and that creating, renaming or removing a file is durable only after SyncDir returns nil.
//
// The easiest way to write an FS is to embed the result of NewOSFS or NewMemFS in a struct and
// override some of its methods.
type FS = vfs.FS

// File is a file opened by an FS. It must allow any number of ReadAt calls concurrently with one
// writer. In addition to io.ReaderAt, io.WriterAt and io.Closer, the interface has these methods:
//
//	Name() string
//	Size() (int64, error)
//	Truncate(size int64) error
//	Preallocate(size int64) error // reserve [0, size) and extend the file with zeros
//	PunchHole(off, n int64) error // free whole 4 KiB pages; may return errors.ErrUnsupported
//	IsLastReference() bool        // unlinked and not open elsewhere; false if unknown
//	Sync() error                  // make the contents and the size durable
//	Direct() bool                 // whether reads and writes must be aligned
//	Alignment() int               // a power of two, at least 512; 4096 for buffered files
type File = vfs.File

// FileLock is a lock returned by FS.Lock. Its only method is Close, which releases the lock.
type FileLock = vfs.Lock

// IOMode selects whether an FS opens a file for buffered or for direct I/O.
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
// do not count against Options.MemoryBudget.
func NewMemFS() FS { return vfs.NewMem() }

// NewOSFS returns the operating system's file system, which is the default for Options.FS. If it
// has to fall back from direct to buffered I/O, it reports that once to logger, which may be nil.
func NewOSFS(logger *slog.Logger) FS { return vfs.OS(logger) }
