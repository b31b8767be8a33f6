package engine

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"path"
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
// directory. Checkpoint returns ErrInvalidArgument if dir is not empty, and ErrReadOnly if the
// database is read-only.
func (db *DB) Checkpoint(dir string) error {
	if err := db.checkpoint(dir); err != nil {
		return fmt.Errorf("checkpoint %s to %s: %w", db.dir, dir, err)
	}
	return nil
}

func (db *DB) checkpoint(dir string) (err error) {
	if err := db.Flush(); err != nil {
		return err
	}
	if err := db.checkEmptyDir(dir); err != nil {
		return err
	}
	// Build the checkpoint under another name, so that a crash leaves nothing that looks complete.
	partial := strings.TrimRight(dir, "/") + ".partial"
	if err := db.removePartialCheckpoint(partial); err != nil {
		return err
	}
	if err := makeDir(db.fs, partial); err != nil {
		return explainPermission(err, partial)
	}
	defer func() {
		if err != nil {
			db.removeDir(partial)
		}
	}()
	if err := db.fillCheckpoint(partial); err != nil {
		return err
	}
	if err := db.fs.SyncDir(partial); err != nil {
		return err
	}
	_ = db.fs.Remove(dir) // dir may exist as an empty directory
	if err := db.fs.Rename(partial, dir); err != nil {
		return err
	}
	return db.fs.SyncDir(path.Dir(strings.TrimRight(dir, "/")))
}

// checkEmptyDir returns an error if dir exists and is not empty.
func (db *DB) checkEmptyDir(dir string) error {
	names, err := db.fs.List(dir)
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

// removePartialCheckpoint removes the directory left by an interrupted checkpoint. It returns an
// error and removes nothing if the directory contains a file that is not a database file.
func (db *DB) removePartialCheckpoint(partial string) error {
	names, err := db.fs.List(partial)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	for _, n := range names {
		if _, _, ok := filename.Parse(n); !ok {
			return errorf(ErrInvalidArgument, "%s contains %s, which is not part of a checkpoint: remove it or choose another directory", partial, n)
		}
	}
	db.removeDir(partial)
	return nil
}

// removeDir removes dir and the files in it, ignoring errors.
func (db *DB) removeDir(dir string) {
	names, err := db.fs.List(dir)
	for _, n := range names {
		_ = db.fs.Remove(dir + "/" + n)
	}
	if err == nil {
		_ = db.fs.Remove(dir)
	}
}

// fillCheckpoint creates a database with the contents of the current version in the empty directory
// dir.
func (db *DB) fillCheckpoint(dir string) error {
	// Load the version before the sequence number. That guarantees that no entry in the version's
	// tables is newer than lastSeq.
	version := db.set.Current()
	defer version.Unref()
	lastSeq := db.visibleSeq.Load()
	set, err := manifest.Create(db.fs, dir, manifest.Options{Logger: db.log})
	if err != nil {
		return err
	}
	edit := &manifest.Edit{}
	highest := uint64(0)
	for level, tables := range version.Levels {
		for _, t := range tables {
			edit.Added = append(edit.Added, manifest.AddedTable{Level: level, Table: copyOfTable(t)})
			highest = max(highest, t.Num)
			if err := db.linkOrCopyTo(dir, filename.Table, t.Num); err != nil {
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
		if err := db.linkOrCopyTo(dir, filename.Blob, num); err != nil {
			return errors.Join(err, set.Close())
		}
	}
	set.MarkFileNumUsed(highest)
	set.SetLastSeq(lastSeq)
	log := set.NewFileNum() // above every file number, so there is no WAL to replay
	edit.LogNum = &log
	return errors.Join(set.Apply(edit), set.Close())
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

func (db *DB) linkOrCopyTo(dir string, kind filename.Type, num uint64) error {
	_, err := db.linkOrCopy(filename.Path(db.dir, kind, num), filename.Path(dir, kind, num), nil)
	return err
}

// linkOrCopy hard-links from to the path to, or copies the file if linking fails. It syncs a copy,
// but the caller must sync the directory. If onWrite is not nil, it is called with the number of
// bytes in each write. A copy stops with ErrClosed when the database is closed.
func (db *DB) linkOrCopy(from, to string, onWrite func(n int)) (linked bool, err error) {
	if db.fs.Link(from, to) == nil {
		return true, nil
	}
	in, err := db.fs.Open(from, vfs.Buffered)
	if err != nil {
		return false, err
	}
	defer in.Close()
	size, err := in.Size()
	if err != nil {
		return false, err
	}
	out, err := db.fs.Create(to, vfs.Direct)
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
