package engine

import (
	"cmp"
	"errors"
	"hash/crc32"
	"io"
	"io/fs"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// loadGarbageMap loads the dead records of the blob files from the CAMBIUM-DEAD file. It must run
// before Open changes the manifest. Punchable blob files with garbage that the file does not cover
// are marked as unknown and left to rebuildGarbageMap.
func (h *holePuncher) loadGarbageMap() {
	versions := h.set.All()
	defer versions.Unref()
	saved, err := h.readGarbageFile()
	if err != nil {
		h.log.Warn("cannot read the saved map of dead blob records; rebuilding it from the tables", "err", err)
	}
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
	for _, v := range versions {
		for num, b := range v.Blobs {
			if b.GarbageCount == 0 { // it has no dead records, so no table needs a scan
				delete(h.unknown, num)
			}
		}
	}
	for num := range h.files {
		h.recount(num)
	}
	h.publish()
}

// readGarbageFile returns the contents of CAMBIUM-DEAD. It returns nothing if the file does not
// exist or was written for a different state of the manifest.
func (h *holePuncher) readGarbageFile() ([]sidecar.BlobGarbage, error) {
	path := filename.Path(h.dir, filename.GarbageMap, 0)
	b, err := vfs.ReadFile(h.fs, path, math.MaxInt)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	state, err := h.garbageFileState()
	if err != nil {
		return nil, err
	}
	return sidecar.DecodeGarbageMap(path, b, state)
}

// garbageFileState identifies the manifest on disk by its number, size and checksum. CAMBIUM-DEAD
// is valid only for the state that it was written with.
func (h *holePuncher) garbageFileState() (s sidecar.ManifestState, err error) {
	s.DBID, s.Manifest = h.set.DBID(), h.set.ManifestNum()
	f, err := h.fs.Open(filename.Path(h.dir, filename.Manifest, s.Manifest), vfs.Buffered)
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
func (h *holePuncher) saveGarbageMap(versions manifest.Versions) {
	h.syncHoles()
	files := h.snapshot(versions)
	if len(files) == 0 || h.set.InDoubt() {
		return
	}
	state, err := h.garbageFileState()
	if err == nil {
		b := sidecar.EncodeGarbageMap(state, files)
		if err = filename.Publish(h.fs, h.dir, filename.Base(filename.GarbageMap, 0), h.set.NewFileNum(), b); err == nil {
			h.writeStats.add("blob", -1, "dead", int64(len(b)+vfs.HoleUnit-1)/vfs.HoleUnit*vfs.HoleUnit)
		}
	}
	if err != nil {
		h.log.Warn("cannot save the map of dead blob records; the next open will rebuild it", "file", filename.Base(filename.GarbageMap, 0), "err", err)
	}
}

// syncHoles makes the punched holes durable. If a file cannot be synced, syncHoles marks its holes
// as still to be punched.
func (h *holePuncher) syncHoles() {
	h.mu.Lock()
	defer h.mu.Unlock()
	for num, f := range h.files {
		if f.unsynced && syncFile(h.fs, filename.Path(h.dir, filename.Blob, num)) != nil {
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
