package engine

import (
	"sync"
	"time"

	"github.com/cambiumdb/cambium/compaction"
	"github.com/cambiumdb/cambium/internal/manifest"
)

// PinnedMetrics describes the space and memory that the database would free if the application
// closed its iterators and snapshots. A large age usually means that a Close call is missing.
type PinnedMetrics struct {
	// FileBytes is the disk space that only open iterators and running reads need: obsolete tables
	// and blob files, and dead values that cannot be punched out of live blob files yet.
	FileBytes int64
	// MemtableBytes is the memory of the flushed memtables that they keep alive. It comes on top of
	// Options.MemoryBudget.
	MemtableBytes int64
	// Age is the time for which the oldest of them has been keeping such files or memtables alive.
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
func (db *DB) pinnedMetrics(current *readState) (m PinnedMetrics) {
	m.FileBytes, m.MemtableBytes, m.Age = db.oldReadStates.beyond(current)
	db.snaps.mu.Lock()
	open := len(db.snaps.created)
	for _, at := range db.snaps.created {
		m.SnapshotAge = max(m.SnapshotAge, time.Since(at))
	}
	db.snaps.mu.Unlock()
	if open > 0 {
		m.SnapshotBytes = hiddenBytes(current.version)
	}
	return m
}

// beyond returns the sizes of the files and memtables that the registered states have in addition
// to those of current, and the age of the oldest state that has any.
func (o *oldReadStates) beyond(current *readState) (fileBytes, memtableBytes int64, age time.Duration) {
	o.mu.Lock()
	defer o.mu.Unlock()
	if len(o.replacedAt) == 0 {
		return 0, 0, 0
	}
	liveFiles, liveMemtables := current.contents()
	files, memtables := make(map[uint64]int64), make(map[*memTable]int64)
	for rs, at := range o.replacedAt {
		if rs.version.Generation() >= current.version.Generation() {
			continue // only an edit makes files and memtables obsolete
		}
		pins := false
		sizes, mems := rs.contents()
		for num, size := range sizes {
			if _, live := liveFiles[num]; live {
				size = unpunchedSince(rs.version.Blobs[num], current.version.Blobs[num])
			}
			files[num], pins = max(files[num], size), pins || size > 0
		}
		for m := range mems {
			if !liveMemtables[m] {
				memtables[m], pins = m.Bytes(), true
			}
		}
		if pins {
			age = max(age, time.Since(at))
		}
	}
	for _, n := range files {
		fileBytes += n
	}
	for _, n := range memtables {
		memtableBytes += n
	}
	return fileBytes, memtableBytes, age
}

// contents returns the disk space of each file of rs by number, and its memtables.
func (rs *readState) contents() (files map[uint64]int64, memtables map[*memTable]bool) {
	files, memtables = make(map[uint64]int64), map[*memTable]bool{rs.mem: true}
	for _, m := range rs.immutable {
		memtables[m] = true
	}
	for _, tables := range rs.version.Levels {
		for _, t := range tables {
			files[t.Num] = int64(t.Size)
		}
	}
	reclaimed := rs.db.puncher.reclaimedBytes()
	for num, b := range rs.version.Blobs {
		files[num] = int64(b.Bytes - min(b.Bytes, reclaimed[num].Punched))
	}
	return files, memtables
}

// unpunchedSince returns the bytes that hole punching would free in a blob file if its older state
// was not referenced. Both states are nil for a table.
func unpunchedSince(older, now *manifest.Blob) int64 {
	if !compaction.ShouldPunchHoles(now) {
		return 0
	}
	return int64(now.GarbageBytes - older.GarbageBytes)
}

// hiddenBytes estimates the size of the entries that a newer entry in the same table shadows.
func hiddenBytes(v *manifest.Version) (n int64) {
	for _, tables := range v.Levels {
		for _, t := range tables {
			size := t.Size
			for _, r := range t.Stats.BlobRefs {
				size += r.Bytes
			}
			n += int64(float64(size) * float64(t.Stats.Hidden) / float64(max(1, t.Stats.Entries)))
		}
	}
	return n
}
