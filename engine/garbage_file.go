package engine

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"slices"

	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/manifest"
	"github.com/cambiumdb/cambium/internal/sidecar"
	"github.com/cambiumdb/cambium/internal/vfs"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// loadGarbageMap loads the dead records of the blob files from the CAMBIUM-DEAD file. It must run
// before Open changes the manifest. Punchable blob files that the file does not cover are marked as
// unknown and left to rebuildGarbageMap.
func (db *DB) loadGarbageMap() {
	versions := db.set.All()
	defer versions.Unref()
	saved, err := db.readGarbageFile()
	if err != nil {
		db.log.Warn("cannot read the saved map of dead blob records; rebuilding it from the tables", "err", err)
	}
	h := &db.puncher
	h.mu.Lock()
	defer h.mu.Unlock()
	h.unknown = punchableBlobFiles(versions...)
	for _, s := range saved {
		if !h.unknown[s.Num] {
			continue
		}
		delete(h.unknown, s.Num)
		f := h.file(s.Num)
		if s.Punched {
			f.punched = s.Dead
		} else {
			f.ready = s.Dead
		}
	}
	for num := range h.files {
		h.recount(num)
	}
	h.publish()
}

// readGarbageFile returns the contents of CAMBIUM-DEAD. It returns nothing if the file does not
// exist or was written for a different state of the manifest.
func (db *DB) readGarbageFile() ([]sidecar.BlobGarbage, error) {
	path := filename.Path(db.dir, filename.GarbageMap, 0)
	f, err := db.fs.Open(path, vfs.Buffered)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return nil, err
	}
	b := make([]byte, size)
	if err := vfs.ReadFullAt(f, b, 0); err != nil {
		return nil, err
	}
	state, err := db.garbageFileState()
	if err != nil {
		return nil, err
	}
	return sidecar.DecodeGarbageMap(path, b, state)
}

// garbageFileState identifies the manifest on disk by its number, size and checksum. CAMBIUM-DEAD
// is valid only for the state that it was written with.
func (db *DB) garbageFileState() (s sidecar.ManifestState, err error) {
	s.DBID, s.Manifest = db.set.DBID(), db.set.ManifestNum()
	f, err := db.fs.Open(filename.Path(db.dir, filename.Manifest, s.Manifest), vfs.Buffered)
	if err != nil {
		return s, err
	}
	defer f.Close()
	size, err := f.Size()
	if err != nil {
		return s, err
	}
	sum := crc32.New(crc32.MakeTable(crc32.Castagnoli))
	_, err = io.Copy(sum, vfs.NewReader(f, size))
	s.ManifestBytes, s.ManifestCRC = uint64(size), sum.Sum32()
	return s, err
}

// saveGarbageMap writes the dead records of the blob files to CAMBIUM-DEAD for the next Open.
// versions must be the final ones, with the manifest closed. A failure is only logged, because
// the next Open can rebuild the map from the tables.
func (db *DB) saveGarbageMap(versions manifest.Versions) {
	db.syncHoles()
	files := db.puncher.snapshot(versions)
	if len(files) == 0 || db.set.InDoubt() {
		return
	}
	state, err := db.garbageFileState()
	if err == nil {
		b := sidecar.EncodeGarbageMap(state, files)
		if err = filename.Publish(db.fs, db.dir, filename.Base(filename.GarbageMap, 0), db.set.NewFileNum(), b); err == nil {
			db.writeStats.add("blob", -1, "dead", int64(len(b)+vfs.HoleUnit-1)/vfs.HoleUnit*vfs.HoleUnit)
		}
	}
	if err != nil {
		db.log.Warn("cannot save the map of dead blob records; the next open will rebuild it", "file", filename.Base(filename.GarbageMap, 0), "err", err)
	}
}

// syncHoles makes the punched holes durable. If a file cannot be synced, syncHoles marks its holes
// as still to be punched.
func (db *DB) syncHoles() {
	h := &db.puncher
	h.mu.Lock()
	defer h.mu.Unlock()
	for num, f := range h.files {
		if f.unsynced && syncFile(db.fs, filename.Path(db.dir, filename.Blob, num)) != nil {
			f.ready.Union(f.punched)
			f.punched = &blob.DeadSet{}
		}
	}
}

func syncFile(fsys vfs.FS, path string) error {
	f, err := fsys.OpenReadWrite(path, vfs.Direct)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// snapshot returns the dead records of those blob files in versions whose dead records are fully
// known.
func (h *holePuncher) snapshot(versions manifest.Versions) (files []sidecar.BlobGarbage) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for num, f := range h.files {
		if b := findBlob(versions, num); b == nil || b.GarbageCount == 0 || h.unknown[num] {
			continue
		}
		all := h.allDead(num)
		punched := all.HoleBytes(vfs.HoleUnit) == f.punched.HoleBytes(vfs.HoleUnit)
		files = append(files, sidecar.BlobGarbage{Num: num, Punched: punched, Dead: all})
	}
	slices.SortFunc(files, func(a, b sidecar.BlobGarbage) int { return cmp.Compare(a.Num, b.Num) })
	return files
}
