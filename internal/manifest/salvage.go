package manifest

import (
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/internal/filename"
	"github.com/cambiumdb/cambium/internal/record"
	"github.com/cambiumdb/cambium/internal/vfs"
)

// Salvaged is the state that the intact records at the start of a manifest describe.
type Salvaged struct {
	// Set has that state. It is nil if the records do not describe a valid tree, and the other
	// fields except Damage are then zero. Its ManifestNum is 0 if it was read from the mirror.
	Set *Set
	// State recreates the state from an empty tree. See Install.
	State *Edit
	// Damage is the reason why reading stopped before the end of the file, or nil.
	Damage error
	// FirstFileNum was the lowest unused file number when the manifest was started. It is the same
	// for a manifest and its mirror.
	FirstFileNum uint64
	// Deleted holds the tables that an edit has removed from a level.
	Deleted map[uint64]bool
}

// Salvage reads the manifest or mirror dir/base up to its first damaged record. It returns an error
// only for a failed read or an unsupported feature.
func Salvage(fs vfs.FS, dir, base string) (*Salvaged, error) {
	name := filename.Join(dir, base)
	r := newReplay(name)
	out := &Salvaged{Deleted: make(map[uint64]bool)}
	var rejected error
	err := Read(fs, name, func(e *Edit, offset int64) error {
		if out.FirstFileNum == 0 && e.NextFileNum != nil {
			out.FirstFileNum = *e.NextFileNum
		}
		for _, d := range e.Deleted {
			out.Deleted[d.Num] = true
		}
		rejected = r.addEdit(e, offset)
		return rejected
	})
	var torn *record.TornError
	if _, damaged := corrupt.As(err); err != nil && !damaged && !errors.As(err, &torn) {
		return nil, err
	}
	if rejected != nil { // the edit may have been applied in part
		return &Salvaged{Damage: err}, nil
	}
	out.Damage = err
	v, err := r.finish()
	if _, damaged := corrupt.As(err); damaged {
		if out.Damage != nil {
			err = out.Damage
		}
		return &Salvaged{Damage: err}, nil
	}
	if err != nil {
		return nil, err
	}
	s := newSet(fs, dir, Options{}, v)
	s.edits = r.edits
	if t, num, ok := filename.Parse(base); ok && t == filename.Manifest {
		s.manifestNum.Store(num)
	}
	s.initFromReplay(r)
	out.Set, out.State = s, s.snapshot()
	return out, s.readDirectory()
}

// Empty returns a Set without tables for the directory dir, whose manifest is lost. The Set
// allocates file numbers that dir does not use yet.
func Empty(fs vfs.FS, dir string) (*Set, error) {
	s := newSet(fs, dir, Options{}, &Version{})
	return s, s.readDirectory()
}

// readDirectory takes the used file numbers and the database ID from the directory.
func (s *Set) readDirectory() error {
	if err := s.markExistingFileNums(); err != nil {
		return err
	}
	return s.readIdentity()
}

// Install writes a new manifest that holds the given state, and atomically points CURRENT to it.
// state must describe a whole tree, as the result of Version.Snapshot does, and its files must be
// durable in dir. If state has no DBID, the ID comes from IDENTITY or is generated. If it has no
// LogNum, no existing WAL belongs to the database.
//
// Install does not modify or retain state. The Set that it returns is closed.
func Install(fs vfs.FS, dir string, state *Edit) (*Set, error) {
	e := *state
	e.Added = make([]AddedTable, len(state.Added))
	for i, a := range state.Added {
		t := *a.Table
		t.refs = nil // the count belongs to the table's own Set
		e.Added[i] = AddedTable{Level: a.Level, Table: &t}
	}
	b := newBuilder(&Version{})
	if err := b.apply(&e); err != nil {
		return nil, fmt.Errorf("write a new manifest: %w", err)
	}
	v, _, err := b.build()
	if err != nil {
		return nil, fmt.Errorf("write a new manifest: %w", err)
	}
	s := newSet(fs, dir, Options{}, v)
	s.dbID = e.DBID
	if err := s.readDirectory(); err != nil {
		return nil, err
	}
	s.fillCounters(&e)
	if e.LogNum == nil {
		e.LogNum, e.LogExists = ptr(s.NewFileNum()), false
	}
	s.logNum.Store(*e.LogNum)
	s.logExists.Store(e.LogExists)
	if e.MinLogToKeep != nil {
		s.minLog.Store(*e.MinLogToKeep)
	}
	if e.MaxColumnFamily != nil {
		s.maxCF = *e.MaxColumnFamily
	}
	if err := s.rotate(nil); err != nil {
		return nil, err
	}
	return s, s.Close()
}

// Snapshot returns an edit that adds the version's tables and blob files to an empty tree. The edit
// shares the Table values with the version.
func (v *Version) Snapshot() *Edit {
	e := &Edit{}
	for level, tables := range v.Levels {
		for _, t := range tables {
			e.Added = append(e.Added, AddedTable{Level: level, Table: t})
		}
	}
	for _, num := range v.blobNums() {
		b := *v.Blobs[num]
		if b.GarbageCount > 0 || b.GarbageBytes > 0 {
			e.BlobGarbage = append(e.BlobGarbage, BlobGarbage{Num: num, Count: b.GarbageCount, Bytes: b.GarbageBytes})
		}
		b.GarbageCount, b.GarbageBytes = 0, 0
		e.BlobsAdded = append(e.BlobsAdded, b)
	}
	return e
}
