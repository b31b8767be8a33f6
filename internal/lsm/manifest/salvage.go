package manifest

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// Salvaged is the state that the intact records at the start of a manifest describe.
type Salvaged struct {
	// Set has that state. It is nil if the records do not describe a valid tree, and the other
	// fields except Damage are then zero. Its ManifestNum is 0 if it was read from the mirror.
	Set *Set
	// State is that state. See Install.
	State State
	// Damage is the reason why reading stopped before the end of the file, or nil.
	Damage error
	// UnknownOrders has an error for each family whose comparator is unknown, by ID. The caller
	// must not use the tree of such a family. It may continue if the family has been dropped since.
	UnknownOrders map[uint32]error
	// FirstFileNum was the lowest unused file number when the manifest was started. It is the same
	// for a manifest and its mirror.
	FirstFileNum uint64
	// Deleted holds the tables that an edit has removed from a level.
	Deleted map[uint64]bool
}

// Salvage reads the manifest or mirror dir/base up to its first damaged record. It returns an error
// only for a failed read or an unsupported feature. orders is as in Options.
func Salvage(fs vfs.FS, dir, base string, orders ...*ikey.Order) (*Salvaged, error) {
	name := filename.Join(dir, base)
	r := newReplay(name, orders)
	r.anyOrder = true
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
	vs, err := r.finish()
	if _, damaged := corrupt.As(err); damaged {
		if out.Damage != nil {
			err = out.Damage
		}
		return &Salvaged{Damage: err}, nil
	}
	if err != nil {
		return nil, err
	}
	s := newSet(fs, dir, Options{}, vs)
	s.edits = r.edits
	if t, num, ok := filename.Parse(base); ok && t == filename.Manifest {
		s.manifestNum.Store(num)
	}
	s.initFromReplay(r)
	out.UnknownOrders = r.unknownOrders
	out.Set, out.State = s, s.snapshot()
	return out, s.readDirectory()
}

// Empty returns a Set without tables for the directory dir, whose manifest is lost. The Set
// allocates file numbers that dir does not use yet. order is that of the default family.
func Empty(fs vfs.FS, dir string, order *ikey.Order) (*Set, error) {
	s := newSet(fs, dir, Options{}, emptyVersions(order))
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
// The files of state must be durable in dir. If state has no DBID, the ID comes from IDENTITY or is
// generated. If it has no LogNum, no existing WAL belongs to the database. Install validates the
// trees whose comparators are built in or in orders.
//
// Install does not modify or retain state. The Set that it returns is closed.
func Install(fs vfs.FS, dir string, state State, orders ...*ikey.Order) (*Set, error) {
	s, err := Empty(fs, dir, nil)
	if err != nil {
		return nil, err
	}
	edits := make([]*Edit, len(state))
	for i, e := range state {
		edits[i] = e.withOwnTables()
		s.fillCounters(edits[i])
	}
	logNum := s.NewFileNum()
	r := newReplay(filename.Join(dir, "new manifest"), orders)
	r.anyOrder = true
	for _, e := range slices.Backward(edits) { // the default family's LogExists must come last
		if state[0].LogNum == nil || e.LogNum == nil {
			e.LogNum, e.LogExists = cmp.Or(state[0].LogNum, &logNum), false
		}
		if err := r.apply(e); err != nil {
			return nil, fmt.Errorf("write a new manifest: %w", err)
		}
	}
	vs, err := r.finish()
	if err != nil {
		return nil, fmt.Errorf("write a new manifest: %w", err)
	}
	s = newSet(fs, dir, Options{}, vs)
	s.initFromReplay(r)
	if err := s.readDirectory(); err != nil {
		return nil, err
	}
	if err := s.rotate(nil); err != nil {
		return nil, err
	}
	return s, s.Close()
}

// withOwnTables returns a copy of e whose Table values belong to no Set.
func (e *Edit) withOwnTables() *Edit {
	out := *e
	out.Added = make([]AddedTable, len(e.Added))
	for i, a := range e.Added {
		t := *a.Table
		t.refs = nil
		out.Added[i] = AddedTable{Level: a.Level, Table: &t}
	}
	return &out
}

// Snapshot returns an edit that creates the version's family with its tables and blob files.
// The edit shares the Table values with the version.
func (v *Version) Snapshot() *Edit {
	e := v.AddEdit()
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
