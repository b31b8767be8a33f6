package manifest

import (
	"maps"
	"slices"

	"github.com/cambiumdb/cambium/internal/base/invariants"
)

// obsoleteFiles lists the tables and blob files that no live version references any more.
type obsoleteFiles struct {
	tables, blobs []uint64
	retired       bool // a version lost its last reference
}

// addOutputs adds the files that were written for e, as opposed to those that it moves.
func (n *obsoleteFiles) addOutputs(e *Edit) {
	tables, blobs := e.Outputs()
	n.tables, n.blobs = append(n.tables, tables...), append(n.blobs, blobs...)
}

// report calls the OnObsolete and OnRetire callbacks. The caller must not hold any of the Set's
// locks.
func (n obsoleteFiles) report(s *Set) {
	if s.closed.Load() {
		return
	}
	if s.opts.OnObsolete != nil && len(n.tables)+len(n.blobs) > 0 {
		slices.Sort(n.tables)
		slices.Sort(n.blobs)
		s.opts.OnObsolete(n.tables, n.blobs)
	}
	if s.opts.OnRetire != nil && n.retired {
		s.opts.OnRetire()
	}
}

// inDoubtFiles holds the files added by edits whose write failed. Such an edit may have reached the
// disk and may reappear after a crash, so its files must be kept until a new manifest has replaced
// the old one.
type inDoubtFiles struct {
	tables, blobs map[uint64]struct{}
}

// markInDoubt records the files added by edits whose write failed.
func (s *Set) markInDoubt(edits []*Edit) {
	s.liveMu.Lock()
	defer s.liveMu.Unlock()
	if s.inDoubt == nil {
		s.inDoubt = &inDoubtFiles{tables: make(map[uint64]struct{}), blobs: make(map[uint64]struct{})}
	}
	for _, e := range edits {
		for _, a := range e.Added {
			s.inDoubt.tables[a.Table.Num] = struct{}{}
		}
		for i := range e.BlobsAdded {
			s.inDoubt.blobs[e.BlobsAdded[i].Num] = struct{}{}
		}
	}
}

// resolveInDoubt clears the in-doubt files after a successful write to a new manifest. It returns
// the ones that no live version references. The caller must hold liveMu.
func (s *Set) resolveInDoubt() (orphans obsoleteFiles) {
	if s.inDoubt == nil {
		return obsoleteFiles{}
	}
	tables, blobs := s.inDoubt.tables, s.inDoubt.blobs
	s.inDoubt = nil
	// A failed edit may have moved a table that live versions still reference. That table is
	// reported when the last of those versions is released.
	for v := range s.live {
		for _, level := range v.Levels {
			for _, t := range level {
				delete(tables, t.Num)
			}
		}
		for num := range v.Blobs {
			delete(blobs, num)
		}
	}
	return obsoleteFiles{tables: slices.Collect(maps.Keys(tables)), blobs: slices.Collect(maps.Keys(blobs))}
}

// addLiveVersion registers v as a live version with one reference, which the Set owns.
func (s *Set) addLiveVersion(v *Version) {
	v.set = s
	v.refs.Store(1)
	for _, tables := range v.Levels {
		for _, t := range tables {
			t.refs.Add(1)
		}
	}
	for _, b := range v.Blobs {
		b.refs.Add(1)
	}
	s.liveMu.Lock()
	s.versions++
	v.generation = s.versions
	s.live[v] = struct{}{}
	s.liveMu.Unlock()
}

// OldestGeneration returns the lowest generation among the live versions of a column family. Data
// that generation g and all later versions no longer reference can be reclaimed once the result is
// at least g.
func (s *Set) OldestGeneration(family uint32) uint64 {
	s.liveMu.Lock()
	defer s.liveMu.Unlock()
	oldest := s.versions
	for v := range s.live {
		if v.ID == family {
			oldest = min(oldest, v.generation)
		}
	}
	return oldest
}

// install replaces the current versions old with next and returns the files that become obsolete.
// The caller must hold mu.
func (s *Set) install(next, old Versions) (obsolete obsoleteFiles) {
	for _, v := range next {
		if v.set == nil {
			s.addLiveVersion(v)
		}
	}
	s.liveMu.Lock()
	obsolete = s.resolveInDoubt()
	s.liveMu.Unlock()
	s.current.Store(&next)
	rest := next // both lists are sorted by ID
	for _, v := range old {
		for len(rest) > 0 && rest[0] != v && rest[0].ID <= v.ID {
			rest = rest[1:]
		}
		if len(rest) > 0 && rest[0] == v {
			rest = rest[1:]
			continue
		}
		v.replaced.Store(true)
		if v.refs.Add(-1) == 0 {
			more := s.release(v)
			obsolete.tables = append(obsolete.tables, more.tables...)
			obsolete.blobs = append(obsolete.blobs, more.blobs...)
			obsolete.retired = true
		}
	}
	return obsolete
}

// retire releases a version that has lost its last reference, and runs the callbacks.
func (s *Set) retire(v *Version) { s.release(v).report(s) }

// release removes v from the live versions and drops its file references. It returns the files that
// no other version references.
func (s *Set) release(v *Version) (obsolete obsoleteFiles) {
	obsolete.retired = true
	s.liveMu.Lock()
	defer s.liveMu.Unlock()
	delete(s.live, v)
	for _, tables := range v.Levels {
		for _, t := range tables {
			n := t.refs.Add(-1)
			invariants.Check(n >= 0, "table %06d has the negative reference count %d", t.Num, n)
			if n == 0 {
				obsolete.tables = append(obsolete.tables, t.Num)
			}
		}
	}
	for num, b := range v.Blobs {
		n := b.refs.Add(-1)
		invariants.Check(n >= 0, "blob file %06d has the negative reference count %d", num, n)
		if n == 0 {
			obsolete.blobs = append(obsolete.blobs, num)
		}
	}
	return obsolete
}

// Live calls fn once with the sorted numbers of the tables and blob files that must not be deleted.
// These are the files of all live versions, and the files of failed edits that may reappear after a
// crash. Files that are still being written for a future edit are not included, so the caller must
// track those itself.
func (s *Set) Live(fn func(tables, blobs []uint64)) {
	tables, blobs := make(map[uint64]struct{}), make(map[uint64]struct{})
	s.liveMu.Lock()
	for v := range s.live {
		for _, level := range v.Levels {
			for _, t := range level {
				tables[t.Num] = struct{}{}
			}
		}
		for num := range v.Blobs {
			blobs[num] = struct{}{}
		}
	}
	if s.inDoubt != nil {
		maps.Copy(tables, s.inDoubt.tables)
		maps.Copy(blobs, s.inDoubt.blobs)
	}
	s.liveMu.Unlock()
	fn(slices.Sorted(maps.Keys(tables)), slices.Sorted(maps.Keys(blobs)))
}
