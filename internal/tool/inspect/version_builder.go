package inspect

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// familyBuilders holds the versionBuilder of each column family, by ID.
type familyBuilders map[uint32]*versionBuilder

func newFamilyBuilders() familyBuilders {
	return familyBuilders{0: newVersionBuilder(0, manifest.DefaultFamilyName)}
}

func (fs familyBuilders) apply(e *manifest.Edit) {
	id := e.ColumnFamily
	switch exists := fs[id] != nil; {
	case e.ColumnFamilyAdd != nil && exists:
		fs[0].addProblem("column family %d is added twice", id)
	case e.ColumnFamilyAdd != nil:
		fs[id] = newVersionBuilder(id, *e.ColumnFamilyAdd)
	case !exists:
		fs[0].addProblem("an edit refers to column family %d, which does not exist", id)
		return
	case e.ColumnFamilyDrop && id == 0:
		fs[0].addProblem("an edit drops the default column family")
	case e.ColumnFamilyDrop:
		delete(fs, id)
		return
	}
	fs[id].apply(e)
}

// versions returns the trees after all edits, and all their problems. It cannot validate the key
// ranges of a family whose comparator is not built in.
func (fs familyBuilders) versions() (vs manifest.Versions, problems error) {
	for _, id := range slices.Sorted(maps.Keys(fs)) {
		f := fs[id]
		var known bool
		if f.family.Order, known = ikey.FindOrder(f.comparator, nil); !known {
			f.family.Order = ikey.Opaque(f.comparator)
		}
		v := f.version()
		vs, problems = append(vs, v), errors.Join(problems, errors.Join(f.problems...))
		if known {
			problems = errors.Join(problems, v.Check())
		}
	}
	return vs, problems
}

// versionBuilder applies the manifest edits of one column family. Unlike the engine's recovery, it
// records an invalid edit as a problem and continues, so that a damaged manifest can still be
// shown.
type versionBuilder struct {
	family     manifest.Family
	comparator string
	levels     [manifest.NumLevels]map[uint64]*manifest.Table
	blobs      map[uint64]*manifest.Blob
	problems   []error
}

func newVersionBuilder(id uint32, name string) *versionBuilder {
	f := &versionBuilder{family: manifest.Family{ID: id, Name: name}, blobs: map[uint64]*manifest.Blob{}}
	for i := range f.levels {
		f.levels[i] = map[uint64]*manifest.Table{}
	}
	return f
}

func (f *versionBuilder) addProblem(format string, args ...any) {
	f.problems = append(f.problems, fmt.Errorf(format, args...))
}

func (f *versionBuilder) apply(e *manifest.Edit) {
	if e.Comparator != nil {
		f.comparator = *e.Comparator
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
			t.Order = f.family.Order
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
	v := manifest.NewVersion(levels, blobs)
	v.Family = f.family
	return v
}
