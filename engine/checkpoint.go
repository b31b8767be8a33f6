package engine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// Checkpoint creates a consistent, independent copy of the database in dir, which must be empty or
// not exist. The copy contains every write that returned before the call, and can be opened with
// Open. Reads and writes may continue during the call.
//
// Checkpoint flushes the memtables and then hard-links the tables and blob files, so it takes
// little time and space. It copies the files if it cannot link them. While a blob file is shared
// with a checkpoint, the database does not punch holes in it to reclaim space.
//
// The checkpoint is built in dir + ".partial" and renamed when it is durable, so a crash never
// leaves an incomplete dir. The next Checkpoint to the same dir removes a leftover partial
// directory. Checkpoint returns ErrInvalidArgument if dir is not empty, ErrLocked if the partial
// directory is in use, and ErrReadOnly if the database is read-only.
//
// A relative dir is resolved from the working directory at the time of the call.
func (db *DB) Checkpoint(dir string) error {
	if err := db.checkpoint(dir); err != nil {
		if db.closed.Load() && errors.Is(err, fs.ErrClosed) {
			err = ErrClosed
		}
		return fmt.Errorf("checkpoint %s to %s: %w", db.dir, dir, err)
	}
	return nil
}

func (db *DB) checkpoint(dir string) (err error) {
	callerFS, release := db.callerFS()
	defer release()
	if err := db.Flush(); err != nil {
		return err
	}
	if err := checkEmptyDir(callerFS, dir); err != nil {
		return err
	}
	parent, err := bindDir(callerFS, parentDir(dir), false)
	if err != nil {
		return err
	}
	defer parent.Close()
	// Build the checkpoint under another name, so that a crash leaves nothing that looks complete.
	partial := strings.TrimRight(dir, "/") + ".partial"
	lock, err := claimPartialCheckpoint(parent, partial)
	if err != nil {
		return err
	}
	defer lock.Close()
	defer func() {
		if err != nil {
			removeDir(parent, partial)
		}
	}()
	if err := db.fillCheckpoint(parent, partial); err != nil {
		return err
	}
	if err := parent.SyncDir(partial); err != nil {
		return err
	}
	_ = parent.Remove(dir) // dir may exist as an empty directory
	if err := parent.Rename(partial, dir); err != nil {
		return err
	}
	return parent.SyncDir(parentDir(dir))
}

// checkEmptyDir returns an error if dir exists and is not empty.
func checkEmptyDir(fsys vfs.FS, dir string) error {
	names, err := fsys.List(dir)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return err
	case len(names) > 0:
		return errorf(ErrInvalidArgument, "%s is not empty (%s, ...): choose a new directory or remove this one", dir, names[0])
	}
	return nil
}

// claimPartialCheckpoint creates and locks the directory partial, and removes the files of an
// interrupted checkpoint from it. The lock protects a running checkpoint, or an open database with
// that name. If the directory contains a file that is not a database file, nothing is changed.
func claimPartialCheckpoint(fsys vfs.FS, partial string) (vfs.Lock, error) {
	if err := fsys.MkdirAll(partial); err != nil {
		return nil, explainPermission(err, partial)
	}
	names, err := fsys.List(partial)
	if err != nil {
		return nil, err
	}
	for _, n := range names {
		if _, _, ok := filename.Parse(n); !ok {
			return nil, errorf(ErrInvalidArgument, "%s contains %s, which is not part of a checkpoint: remove it or choose another directory", partial, n)
		}
	}
	lock, err := fsys.Lock(filename.Path(partial, filename.LockFile, 0))
	if err != nil {
		return nil, err
	}
	for _, n := range names {
		if n == filename.Base(filename.LockFile, 0) {
			continue
		}
		if err := fsys.Remove(partial + "/" + n); err != nil {
			return nil, errors.Join(err, lock.Close())
		}
	}
	return lock, nil
}

// removeDir removes dir and the files in it, ignoring errors.
func removeDir(fsys vfs.FS, dir string) {
	names, err := fsys.List(dir)
	for _, n := range names {
		_ = fsys.Remove(dir + "/" + n)
	}
	if err == nil {
		_ = fsys.Remove(dir)
	}
}

// fillCheckpoint creates a database with the contents of the current version in the empty directory
// dir of fsys.
func (db *DB) fillCheckpoint(fsys vfs.FS, dir string) error {
	// Load the version before the sequence number. That guarantees that no entry in the version's
	// tables is newer than lastSeq.
	version := db.set.Current()
	defer version.Unref()
	lastSeq := db.visibleSeq.Load()
	set, err := manifest.Create(fsys, dir, manifest.Options{Logger: db.log})
	if err != nil {
		return err
	}
	edit := &manifest.Edit{}
	highest := uint64(0)
	for level, tables := range version.Levels {
		for _, t := range tables {
			edit.Added = append(edit.Added, manifest.AddedTable{Level: level, Table: copyOfTable(t)})
			highest = max(highest, t.Num)
			if err := db.linkOrCopyTo(fsys, dir, filename.Table, t.Num); err != nil {
				return errors.Join(err, set.Close())
			}
		}
	}
	for num, b := range version.Blobs {
		edit.BlobsAdded = append(edit.BlobsAdded, manifest.Blob{Num: num, Count: b.Count, Bytes: b.Bytes, ChecksumMethod: b.ChecksumMethod, ChecksumValue: b.ChecksumValue})
		if b.GarbageCount > 0 {
			edit.BlobGarbage = append(edit.BlobGarbage, manifest.BlobGarbage{Num: num, Count: b.GarbageCount, Bytes: b.GarbageBytes})
		}
		highest = max(highest, num)
		if err := db.linkOrCopyTo(fsys, dir, filename.Blob, num); err != nil {
			return errors.Join(err, set.Close())
		}
	}
	set.MarkFileNumUsed(highest)
	set.SetLastSeq(lastSeq)
	log := set.NewFileNum() // above every file number, so there is no WAL to replay
	edit.LogNum = &log
	if err := errors.Join(set.Apply(edit), set.Close()); err != nil {
		return err
	}
	return writeCloseRecord(fsys, dir, set, 0, 0)
}

// copyOfTable copies t's metadata for use in another manifest, because a manifest.Table cannot be
// shared between two.
func copyOfTable(t *manifest.Table) *manifest.Table {
	return &manifest.Table{
		Num: t.Num, Size: t.Size, Smallest: t.Smallest, Largest: t.Largest,
		SmallestSeq: t.SmallestSeq, LargestSeq: t.LargestSeq, OldestBlob: t.OldestBlob,
		OldestAncestorTime: t.OldestAncestorTime, CreationTime: t.CreationTime,
		MarkedForCompaction: t.MarkedForCompaction, Extra: t.Extra, Stats: t.Stats,
	}
}

func (db *DB) linkOrCopyTo(fsys vfs.FS, dir string, kind filename.Type, num uint64) error {
	_, err := db.linkOrCopy(db.fs, filename.Path(db.dir, kind, num), fsys, filename.Path(dir, kind, num), nil)
	return err
}

// linkOrCopy hard-links the file from in src to the new name to in dst, or copies the file if
// linking fails. It syncs a copy, but the caller must sync the directory. If onWrite is not nil, it
// is called with the number of bytes in each write. A copy stops with ErrClosed when the database
// is closed.
func (db *DB) linkOrCopy(src vfs.FS, from string, dst vfs.FS, to string, onWrite func(n int)) (linked bool, err error) {
	if vfs.Link(src, from, dst, to) == nil {
		return true, nil
	}
	in, err := src.Open(from, vfs.Buffered)
	if err != nil {
		return false, err
	}
	defer in.Close()
	size, err := in.Size()
	if err != nil {
		return false, err
	}
	out, err := dst.Create(to, vfs.Direct)
	if err != nil {
		return false, err
	}
	w := vfs.NewSequentialWriter(out, vfs.WriterOptions{Preallocate: size, OnWrite: onWrite})
	const chunk = 4 << 20
	for off := int64(0); off < size; off += chunk {
		if db.ctx.Err() != nil {
			err = ErrClosed
		} else {
			_, err = io.Copy(w, io.NewSectionReader(in, off, min(chunk, size-off)))
		}
		if err != nil {
			w.Abort()
			return false, err
		}
	}
	return false, w.Finish()
}
