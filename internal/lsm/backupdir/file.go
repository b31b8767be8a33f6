package backupdir

import (
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"io/fs"
	"slices"
	"strings"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
)

// parseStoredName is the inverse of File.storedName. It does not set the size.
func parseStoredName(stored string) (f File, ok bool) {
	i := len(stored) - 2*sha256.Size - 1
	if i < 0 || stored[i] != '.' {
		return f, false
	}
	f = File{Name: stored[:i], SHA256: stored[i+1:]}
	_, _, ok = filename.Parse(f.Name)
	return f, ok
}

// Store makes sure that backup-files has an intact copy of src, which is the database's file name
// and must have the given size. verify checks the contents of a copy, and closes it.
//
// Names do not identify files, because databases reuse each other's file numbers. store therefore
// compares src with each stored file of that name. If punched is true, src may have holes in the
// place of dead records, and a copy from before the holes is as good as a new one.
func (d *Dir) Store(ctx context.Context, src vfs.File, name string, size int64, punched bool, verify func(vfs.File) error) (File, error) {
	verifyFile := func(path string) error {
		f, err := d.FS.Open(path, vfs.Direct)
		if err != nil {
			return err
		}
		return verify(f)
	}
	if actual, err := src.Size(); err != nil {
		return File{}, err
	} else if actual != size {
		return File{}, dberr.WrongFileSize(name, actual, size)
	}
	i, _ := slices.BinarySearch(d.files, name+".")
	for ; i < len(d.files) && strings.HasPrefix(d.files[i], name+"."); i++ {
		f, ok := parseStoredName(d.files[i])
		if !ok {
			continue
		}
		f.Size = size
		sparse, err := d.compare(ctx, f, src, punched)
		if err == nil && sparse { // the copy may have holes where this version has live records
			err = verifyFile(d.path(backupFilesDir, f.storedName()))
		}
		if !errors.Is(err, errDiffers) && !errors.Is(dberr.Classify(err), dberr.ErrCorruption) {
			return f, err
		}
	}
	temp := d.path(backupTempDir, name+".copy")
	sum, err := copySparse(ctx, src, size, d.FS, temp)
	if err == nil {
		err = verifyFile(temp)
	}
	f := File{Name: name, Size: size, SHA256: sum, copied: true}
	if err == nil { // this also replaces a damaged copy
		err = d.FS.Rename(temp, d.path(backupFilesDir, f.storedName()))
	}
	if err != nil {
		_ = d.FS.Remove(temp) // the next backup would remove it too
	}
	return f, err
}

var errDiffers = errors.New("the files differ")

// compare returns nil if the stored file f is intact and has the contents of src. If punched is
// true, it ignores the pages that are zero in src. sparse reports whether f has a page of zeros.
func (d *Dir) compare(ctx context.Context, f File, src vfs.File, punched bool) (sparse bool, err error) {
	buf := vfs.GetBuffer(copyChunk)
	defer vfs.PutBuffer(buf)
	err = d.read(f, func(stored vfs.File) (string, error) {
		return hashChunks(ctx, stored, f.Size, func(chunk []byte, off int64) error {
			if err := vfs.ReadFullAt(src, buf[:len(chunk)], off); err != nil {
				return err
			}
			for at := 0; at < len(chunk); at += vfs.HoleUnit {
				page := buf[at:min(at+vfs.HoleUnit, len(chunk))]
				equal, zero := bytes.HasPrefix(chunk[at:], page), allZero(page)
				if !equal && !(punched && zero) {
					return errDiffers
				}
				sparse = sparse || (equal && zero)
			}
			return nil
		})
	})
	return sparse, err
}

// read opens the stored file f and calls fn, which must return the hash of its contents. It returns
// ErrCorruption if the file is missing or has the wrong size or hash.
func (d *Dir) read(f File, fn func(vfs.File) (sum string, err error)) error {
	damaged := func(problem string) error {
		return dberr.Errorf(dberr.ErrCorruption, "corruption: %s/%s %s: use another backup", backupFilesDir, f.storedName(), problem)
	}
	stored, err := d.FS.Open(d.path(backupFilesDir, f.storedName()), vfs.Direct)
	if errors.Is(err, fs.ErrNotExist) {
		return damaged("is missing")
	}
	if err != nil {
		return err
	}
	defer stored.Close()
	if size, err := stored.Size(); err != nil {
		return err
	} else if size != f.Size {
		return damaged("has the wrong size")
	}
	sum, err := fn(stored)
	if err == nil && sum != f.SHA256 {
		return damaged("does not match its checksum")
	}
	return err
}

// copyChunk is the size of each read and write of a backup or a restore.
const copyChunk = 1 << 20

// hashChunks returns the SHA-256 hash of the first size bytes of f. It calls fn with each chunk,
// which is aligned for direct I/O and has a capacity of at least copyChunk.
func hashChunks(ctx context.Context, f vfs.File, size int64, fn func(chunk []byte, off int64) error) (sum string, err error) {
	buf := vfs.GetBuffer(copyChunk)
	defer vfs.PutBuffer(buf)
	h := sha256.New()
	for off := int64(0); off < size; off += copyChunk {
		if err := ctx.Err(); err != nil {
			return "", err
		}
		chunk := buf[:min(copyChunk, size-off)]
		if err := vfs.ReadFullAt(f, chunk, off); err != nil {
			return "", err
		}
		h.Write(chunk)
		if err := fn(chunk, off); err != nil {
			return "", err
		}
	}
	return hex.EncodeToString(h.Sum(nil)), nil
}

// copySparse copies size bytes of src to the new file name, syncs it and returns its SHA-256 hash.
// It does not write pages of zeros, so the holes of a blob file remain holes.
func copySparse(ctx context.Context, src vfs.File, size int64, fsys vfs.FS, name string) (sum string, err error) {
	out, err := fsys.Create(name, vfs.Direct)
	if err != nil {
		return "", err
	}
	page := max(vfs.HoleUnit, out.Alignment())
	sum, err = hashChunks(ctx, src, size, func(chunk []byte, off int64) error {
		n := len(chunk)
		chunk = chunk[:(n+page-1)/page*page]
		clear(chunk[n:])
		for start, end := 0, 0; start < len(chunk); start = end + page {
			for end = start; end < len(chunk) && !allZero(chunk[end:end+page]); end += page {
			}
			if end == start {
				continue
			}
			if _, err := out.WriteAt(chunk[start:end], off+int64(start)); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = out.Truncate(size)
	}
	if err == nil {
		err = out.Sync()
	}
	return sum, errors.Join(err, out.Close())
}

func allZero(b []byte) bool { return len(b) == 0 || (b[0] == 0 && bytes.Equal(b[1:], b[:len(b)-1])) }
