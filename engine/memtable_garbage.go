package engine

import (
	"math/rand/v2"
	"slices"
	"sync"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/diskspace"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// memtableSampleBytes is the mean distance between two samples of a memtable.
const memtableSampleBytes = 256 << 10

// memtableSamples holds keys that were chosen in proportion to the size of their entries. Each
// sample therefore stands for the same share of the memtable, even if values differ widely in size.
type memtableSamples struct {
	// Only the writer uses these fields.
	untilNext int64 // bytes
	random    rand.PCG

	mu   sync.Mutex // guards keys, which only grows
	keys []ikey.Key
}

func (s *memtableSamples) observe(op batch.Op, seq uint64) {
	s.untilNext -= int64(len(op.Key)+len(op.Value)) + diskspace.EntryBytes
	for s.untilNext < 0 {
		// A fixed distance could coincide with the period of the workload.
		s.untilNext += int64(s.random.Uint64() % (2 * memtableSampleBytes))
		s.mu.Lock()
		s.keys = append(s.keys, ikey.Make(slices.Clone(op.Key), seq, op.Kind))
		s.mu.Unlock()
	}
}

func (s *memtableSamples) load() []ikey.Key {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.keys
}

// memtableGarbage estimates the bytes of the memtables that a flush would not write. It ignores
// snapshots, since too high an estimate only starts a flush sooner.
func (db *DB) memtableGarbage() int64 {
	defer db.panicked.recoverAfter()
	garbage := db.loadMemtableGroups().bytes() // includes dropped families
	for _, f := range db.families.all() {
		garbage -= f.liveMemtableBytes()
	}
	return max(0, garbage)
}

func (f *Family) liveMemtableBytes() (live int64) {
	rs, err := f.loadReadState()
	if err != nil {
		return 0
	}
	defer rs.unref()
	now := int64(f.db.nowMillis())
	for m := range rs.memtables() {
		keys := m.samples.load()
		if len(keys) == 0 { // range tombstones are not sampled
			live += m.Bytes()
		}
		for _, k := range keys {
			if rs.survivesFlush(k, now) {
				live += m.Bytes() / int64(len(keys))
			}
		}
	}
	return live
}

// survivesFlush reports whether the memtable entry k is neither overwritten, deleted nor expired.
func (rs *readState) survivesFlush(k ikey.Key, nowMillis int64) bool {
	for m := range rs.memtables() {
		if seq, ok := m.RangeDels().Cover(k.User, ikey.MaxSeq); ok && seq > k.Seq() {
			return false
		}
		newest, value, ok := m.Get(k.User, ikey.MaxSeq)
		switch {
		case !ok:
			continue
		case newest.Seq() > k.Seq():
			return newest.Kind() == ikey.KindMerge
		case newest.Kind() == ikey.KindEntity:
			e, err := entity.Decode(value)
			return err != nil || !e.Expired(nowMillis)
		}
		break
	}
	return true
}
