package inspect

import (
	"fmt"
	"math"

	"github.com/cambiumdb/cambium/internal/manifest"
)

// versionBuilder applies the manifest edits of the default column family. Unlike the engine's
// recovery, it records an invalid edit as a problem and continues, so that a damaged manifest can
// still be shown.
type versionBuilder struct {
	levels   [manifest.NumLevels]map[uint64]*manifest.Table
	blobs    map[uint64]*manifest.Blob
	problems []error
}

func newVersionBuilder() *versionBuilder {
	f := &versionBuilder{blobs: map[uint64]*manifest.Blob{}}
	for i := range f.levels {
		f.levels[i] = map[uint64]*manifest.Table{}
	}
	return f
}

func (f *versionBuilder) addProblem(format string, args ...any) {
	f.problems = append(f.problems, fmt.Errorf(format, args...))
}

func (f *versionBuilder) apply(e *manifest.Edit) {
	if e.ColumnFamily != 0 {
		return
	}
	for _, d := range e.Deleted {
		if d.Level < 0 || d.Level >= len(f.levels) || f.levels[d.Level][d.Num] == nil {
			f.addProblem("an edit deletes table %06d from level %d, which does not contain it", d.Num, d.Level)
			continue
		}
		delete(f.levels[d.Level], d.Num)
	}
	for _, a := range e.Added {
		if a.Level < 0 || a.Level >= len(f.levels) {
			f.problems = append(f.problems, &manifest.UnsupportedError{
				Feature: fmt.Sprintf("table %06d is on level %d, but only %d levels are supported (num_levels)", a.Table.Num, a.Level, len(f.levels))})
			continue
		}
		f.levels[a.Level][a.Table.Num] = a.Table
	}
	for i := range e.BlobsAdded {
		f.blobs[e.BlobsAdded[i].Num] = &e.BlobsAdded[i]
	}
	for _, g := range e.BlobGarbage {
		b := f.blobs[g.Num]
		if b == nil {
			f.addProblem("an edit records garbage for blob file %06d, which is not in the manifest", g.Num)
			continue
		}
		b.GarbageCount += g.Count
		b.GarbageBytes += g.Bytes
	}
}

// version returns the tree after all edits. As in RocksDB, it drops a blob file in two cases: the
// file is older than every table's oldest blob file, or it is entirely garbage and is not the
// oldest blob file of any table.
func (f *versionBuilder) version() *manifest.Version {
	var levels [manifest.NumLevels][]*manifest.Table
	first := map[uint64]bool{}
	oldest := uint64(math.MaxUint64)
	for i, tables := range f.levels {
		for _, t := range tables {
			levels[i] = append(levels[i], t)
			if f.blobs[t.OldestBlob] != nil {
				first[t.OldestBlob] = true
				oldest = min(oldest, t.OldestBlob)
			}
		}
	}
	var blobs []*manifest.Blob
	for _, b := range f.blobs {
		if b.Num >= oldest && (first[b.Num] || b.GarbageCount < b.Count) {
			blobs = append(blobs, b)
		}
	}
	return manifest.NewVersion(levels, blobs)
}
