package engine

import (
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/lsm/filename"
	"github.com/cambiumdb/cambium/internal/lsm/manifest"
)

// PinnedMetrics describes the space and memory that the database would free if the application
// closed its iterators and snapshots. A large age usually means that a Close call is missing.
type PinnedMetrics struct {
	// FileBytes is the disk space that only open iterators and running reads need: obsolete tables
	// and blob files, and dead values that cannot be punched out of live blob files yet.
	FileBytes int64
	// MemtableBytes is the memory of the flushed memtables that open iterators and running reads
	// keep alive. It is in addition to Options.MemoryBudget.
	MemtableBytes int64
	// Age is the time for which the oldest iterator or read has been keeping such files or
	// memtables alive.
	Age time.Duration
	// SnapshotBytes estimates the disk space of the old versions that flushes and compactions have
	// kept for snapshots. It is part of SpaceMetrics.Tables and Blobs, and 0 without open
	// snapshots.
	SnapshotBytes int64
	// SnapshotAge is the age of the oldest open snapshot.
	SnapshotAge time.Duration
}

// oldReadStates tracks the read states that have been replaced but still have references.
type oldReadStates struct {
	mu         sync.Mutex // guards replacedAt; a state keeps its memtables while it is in the map
	replacedAt map[*readState]time.Time
}

// add registers rs. The caller must hold a reference to it.
func (o *oldReadStates) add(rs *readState) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.replacedAt == nil {
		o.replacedAt = make(map[*readState]time.Time)
	}
	o.replacedAt[rs] = time.Now()
}

func (o *oldReadStates) remove(rs *readState) {
	o.mu.Lock()
	defer o.mu.Unlock()
	delete(o.replacedAt, rs)
}

// pinnedMetrics measures the data that older read states hold and current does not.
func (db *DB) pinnedMetrics(current readStates) (m PinnedMetrics) {
	m.FileBytes, m.MemtableBytes, m.Age = db.heldByOldStates(current)
	db.snaps.mu.Lock()
	open := len(db.snaps.created)
	for _, at := range db.snaps.created {
		m.SnapshotAge = max(m.SnapshotAge, time.Since(at))
	}
	db.snaps.mu.Unlock()
	if open > 0 {
		m.SnapshotBytes = hiddenBytes(current.versions())
	}
	return m
}

// oldReadState is a copy of the facts about a read state that stay valid after its last unref.
type oldReadState struct {
	version   *manifest.Version
	memtables map[*memTable]int64 // memory in bytes
	age       time.Duration
}

// before returns the registered states whose version is older than its family's in vs, or whose
// family has been dropped. Only a manifest edit makes files and memtables obsolete, so no other
// state holds any.
func (o *oldReadStates) before(vs manifest.Versions) (out []oldReadState) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for rs, at := range o.replacedAt {
		if v := vs.Find(rs.version.ID); rs.family.dropped.Load() || (v != nil && rs.version.Generation() < v.Generation()) {
			s := oldReadState{rs.version, map[*memTable]int64{rs.mem: rs.mem.Bytes()}, time.Since(at)}
			for _, m := range rs.immutable {
				s.memtables[m] = m.Bytes()
			}
			out = append(out, s)
		}
	}
	return out
}

// heldByOldStates returns the sizes of the files and memtables that older read states have in
// addition to those of current, and the age of the oldest state that has any.
func (db *DB) heldByOldStates(current readStates) (fileBytes, memtableBytes int64, age time.Duration) {
	versions := current.versions()
	states := db.oldReadStates.before(versions)
	if len(states) == 0 {
		return 0, 0, 0
	}
	live, reclaimed, inUse := liveFiles(versions), db.puncher.reclaimedBytes(), make(map[*memTable]bool)
	for _, rs := range current {
		for m := range rs.memtables() {
			inUse[m] = true
		}
	}
	held := make(map[any]int64) // by file number or memtable, since several states may share one
	for _, s := range states {
		hold := func(id any, bytes int64, total *int64) {
			if bytes > 0 {
				*total += max(0, bytes-held[id])
				held[id], age = max(held[id], bytes), max(age, s.age)
			}
		}
		for _, t := range slices.Concat(s.version.Levels[:]...) {
			if !live[obsoleteFile{filename.Table, t.Num}] {
				hold(t.Num, int64(t.Size), &fileBytes)
			}
		}
		for num, b := range s.version.Blobs {
			if now := findBlob(versions, num); now == nil {
				hold(num, int64(b.Bytes)-int64(reclaimed[num].Punched), &fileBytes)
			} else if compaction.ShouldPunchHoles(now) {
				hold(num, int64(now.GarbageBytes-b.GarbageBytes), &fileBytes)
			}
		}
		for m, bytes := range s.memtables {
			if !inUse[m] {
				hold(m, bytes, &memtableBytes)
			}
		}
	}
	return fileBytes, memtableBytes, age
}

// hiddenBytes estimates the size of the entries that a newer entry in the same table shadows.
func hiddenBytes(vs manifest.Versions) (n int64) {
	for _, t := range vs.Tables() {
		size := t.Size
		for _, r := range t.Stats.BlobRefs {
			size += r.Bytes
		}
		n += int64(float64(size) * float64(t.Stats.Hidden) / float64(max(1, t.Stats.Entries)))
	}
	return n
}

// findBlob returns the blob file of vs with the given file number, or nil.
func findBlob(vs manifest.Versions, num uint64) *manifest.Blob {
	for _, v := range vs {
		if b := v.Blobs[num]; b != nil {
			return b
		}
	}
	return nil
}
