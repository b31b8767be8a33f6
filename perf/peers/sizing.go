package peers

import (
	"fmt"
	"runtime"

	"github.com/cambiumdb/cambium/perf/internal/workload"
)

// defaultBudget is a peer's memory budget without --memory. It equals Cambium's default on a
// machine with at least 4 GiB.
const defaultBudget = 1 << 30

// defaultMemtable is Cambium's default memtable size.
const defaultMemtable = 64 << 20

// sizing holds the memory split and the LSM sizes that a Config implies for every peer. All sizes
// are in bytes.
type sizing struct {
	budget      int64 // total, including the peer's other buffers
	memtable    int64 // size of one memtable
	memtables   int   // maximum number of memtables, including the active one
	perFlush    int   // immutable memtables that are flushed into one table
	cache       int64 // block cache, including indexes and filters
	firstLevel  int64 // target size of the first level below L0
	compactions int   // concurrent compactions, in addition to one flush
}

// defaultSizing gives at most half of the budget to memtables, an eighth to the buffers of
// background work, and the rest to the cache. A memtable takes at most a quarter of the budget.
// There are at most four memtables, as in CockroachDB, and the base level is as large as four.
func defaultSizing(cfg workload.Config) sizing {
	s := sizing{budget: cfg.EngineBudget(), memtable: int64(cfg.Memtable), perFlush: 1}
	if s.budget == 0 {
		s.budget = defaultBudget
	}
	if s.memtable == 0 {
		s.memtable = defaultMemtable
	}
	s.memtable = min(s.memtable, s.budget/4)
	s.memtables = int(min(4, max(2, s.budget/2/s.memtable)))
	s.compactions = min(4, runtime.GOMAXPROCS(0))
	s.deriveSizes()
	return s
}

// sameMemorySizing sizes the memtables as Cambium does with a budget of 224 MiB or more. There are
// more of them if they are small, and several are flushed into one L0 table, which also makes the
// base level larger.
func sameMemorySizing(cfg workload.Config) sizing {
	s := defaultSizing(cfg)
	half, quarter := s.budget/2/s.memtable-1, s.budget/4/s.memtable-1
	immutable := max(1, min(8, half), min(32, quarter))
	s.memtables = int(1 + immutable)
	s.perFlush = int(max(1, min(16, (1+immutable)*5/8, 128<<20/s.memtable)))
	s.deriveSizes()
	return s
}

// deriveSizes computes the cache size and the base level size from the memtable settings.
func (s *sizing) deriveSizes() {
	s.cache = max(1<<20, s.budget-s.memtableBytes()-s.budget/8)
	s.firstLevel = min(256<<20, max(4<<20, 4*s.flushBytes()))
}

// chooseCache applies --peer-cache. Without that flag, it shrinks the block cache of a peer that
// uses the page cache if the data exceeds the block cache and the memory is limited. The page cache
// holds blocks compressed, so it makes better use of the memory. The block cache then keeps an
// eighth of the budget, plus room for filters and indexes.
func (s *sizing) chooseCache(cfg workload.Config, pageCache bool) {
	switch {
	case cfg.PeerCache > 0:
		s.cache = int64(cfg.PeerCache)
	case pageCache && cfg.Memory > 0 && cfg.LiveBytes() > s.cache:
		filters := cfg.Keys * 10 / 8
		indexes := min(cfg.Keys, cfg.LiveBytes()/4096) * int64(cfg.KeySize+8)
		s.cache = min(s.cache, s.budget/8+filters+indexes)
	}
}

// memtableBytes returns the maximum total size of the memtables.
func (s sizing) memtableBytes() int64 { return int64(s.memtables) * s.memtable }

// flushBytes returns the memtable bytes per flush.
func (s sizing) flushBytes() int64 { return int64(s.perFlush) * s.memtable }

// needOneOf returns an error unless got is one of the flag values that the engine supports.
func needOneOf(engine, flag, got string, has ...string) error {
	for _, h := range has {
		if got == h {
			return nil
		}
	}
	return fmt.Errorf("%s does not support %s %q: want one of %q", engine, flag, got, has)
}
