package cache

import (
	"container/list"
	"math/bits"
	"os"
	"sync"

	"github.com/cambiumdb/cambium/internal/base/hugepages"
)

var pageSize = int64(os.Getpagesize())

func roundToPages(n int64) int64 { return (n + pageSize - 1) &^ (pageSize - 1) }

const (
	// An extent has 1/extentsPerCache of the cache's capacity, but at least minExtent bytes.
	extentsPerCache = 64
	minExtent       = 4 << 20

	// maxFitAttempts is the number of free runs that an allocation examines in each bin.
	maxFitAttempts = 8
)

// pagePool allocates runs of whole pages from a few large mappings, called extents. It returns the
// pages of a freed run to the system with madvise, and unmaps only entire extents. Unmapping a run
// would split its mapping, and the kernel limits the mappings of a process (vm.max_map_count).
type pagePool struct {
	mmap func(n int) ([]byte, error)

	mu          sync.Mutex // guards the fields below and all extents
	extentBytes int
	bins        [bits.UintSize]list.List // free runs, by bits.Len of their size
}

// extent is one mapping of a pagePool.
type extent struct {
	pool *pagePool
	mem  []byte
	used int // bytes in allocated runs
	// The free runs, by the offsets of their two ends. No two free runs are adjacent.
	byStart, byEnd map[int]*freeRun
}

// freeRun is the unallocated range [start, end) of an extent.
type freeRun struct {
	extent     *extent
	start, end int
	element    *list.Element // position in its bin
}

// region is a run of pages in an extent, or a Go heap allocation if mmap failed.
type region struct {
	b      []byte
	extent *extent // nil for the Go heap
	start  int     // offset of b in the extent
}

func (p *pagePool) init(capacity int64) {
	p.mmap = mapMemory
	p.extentBytes = int(roundToPages(max(capacity/extentsPerCache, minExtent)))
}

// alloc returns n bytes with undefined contents. n must be a multiple of pageSize.
func (p *pagePool) alloc(n int) region {
	p.mu.Lock()
	defer p.mu.Unlock()
	run := p.findRun(n)
	if run == nil {
		mem, err := p.mmap(max(n, p.extentBytes))
		if err != nil {
			return region{b: make([]byte, n)}
		}
		hugepages.Avoid(mem) // a huge page would make freed runs resident again
		e := &extent{pool: p, mem: mem, byStart: map[int]*freeRun{}, byEnd: map[int]*freeRun{}}
		run = e.addRun(0, len(mem))
	}
	e, end := run.extent, run.start+n
	e.removeRun(run)
	if end < run.end {
		e.addRun(end, run.end)
	}
	e.used += n
	return region{b: e.mem[run.start:end:end], extent: e, start: run.start}
}

// findRun returns one of the smaller free runs that have at least n bytes, or nil.
func (p *pagePool) findRun(n int) *freeRun {
	for i := bits.Len(uint(n)); i < len(p.bins); i++ {
		bin := &p.bins[i]
		for range min(bin.Len(), maxFitAttempts) {
			if run := bin.Front().Value.(*freeRun); run.end-run.start >= n {
				return run
			}
			bin.MoveToBack(bin.Front())
		}
	}
	return nil
}

// free returns the region's memory to the system.
func (r region) free() {
	e := r.extent
	if e == nil {
		return
	}
	discardMemory(r.b)
	e.pool.mu.Lock()
	defer e.pool.mu.Unlock()
	start, end := r.start, r.start+len(r.b)
	if before := e.byEnd[start]; before != nil {
		start = before.start
		e.removeRun(before)
	}
	if after := e.byStart[end]; after != nil {
		end = after.end
		e.removeRun(after)
	}
	e.used -= len(r.b)
	if e.used == 0 {
		unmapMemory(e.mem)
		return
	}
	e.addRun(start, end)
}

func (e *extent) bin(run *freeRun) *list.List {
	return &e.pool.bins[bits.Len(uint(run.end-run.start))]
}

func (e *extent) addRun(start, end int) *freeRun {
	run := &freeRun{extent: e, start: start, end: end}
	run.element = e.bin(run).PushFront(run)
	e.byStart[start], e.byEnd[end] = run, run
	return run
}

func (e *extent) removeRun(run *freeRun) {
	e.bin(run).Remove(run.element)
	delete(e.byStart, run.start)
	delete(e.byEnd, run.end)
}
