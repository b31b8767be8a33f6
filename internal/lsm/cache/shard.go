package cache

import "sync"

const (
	maxFreq           = 3
	smallQueueDivisor = 10 // target: the small queue holds 1/10 of the bytes in the small and main queues
)

type queueID uint8

const (
	lowQueue queueID = iota
	smallQueue
	mainQueue
	highQueue
	numQueues
)

// shard is one partition of the uncompressed tier. It has a chained hash table of blocks and four
// eviction queues.
type shard struct {
	mu      sync.Mutex // guards the fields below
	buckets []*Handle
	entries int
	files   map[fileID]*Handle // head of each file's list of blocks, linked through fileNext
	queue   [numQueues]fifo
	ghosts  ghostTable

	hits, evictions uint64
	_               [64]byte
}

func (s *shard) init() {
	s.buckets = make([]*Handle, 64)
	s.ghosts.resize(64)
	s.files = make(map[fileID]*Handle)
}

func (s *shard) bucket(hash uint64) **Handle {
	return &s.buckets[hash>>8&uint64(len(s.buckets)-1)]
}

func (s *shard) find(k Key, hash uint64) *Handle {
	for h := *s.bucket(hash); h != nil; h = h.chain {
		if h.key == k {
			return h
		}
	}
	return nil
}

// insert adds h to the hash table, its file's list and a queue. Its key must not be in the shard.
func (s *shard) insert(h *Handle, p Priority) {
	if s.entries >= len(s.buckets) {
		s.grow()
	}
	b := s.bucket(h.hash)
	h.chain, *b = *b, h
	s.entries++

	first := s.files[h.key.file()]
	h.fileNext = first
	if first != nil {
		first.filePrev = h
	}
	s.files[h.key.file()] = h

	h.freq = 0
	switch {
	case p == High:
		s.push(highQueue, h)
	case p == Low:
		s.push(lowQueue, h)
	case p == Frequent || s.ghosts.has(h.hash, s.entries):
		s.push(mainQueue, h)
	default:
		s.push(smallQueue, h)
	}
}

func (s *shard) push(q queueID, h *Handle) {
	h.queue = q
	s.queue[q].push(h)
}

func (s *shard) grow() {
	old := s.buckets
	s.buckets = make([]*Handle, 2*len(old))
	s.ghosts.resize(len(s.buckets))
	for _, h := range old {
		for h != nil {
			next := h.chain
			b := s.bucket(h.hash)
			h.chain, *b = *b, h
			h = next
		}
	}
}

// remove takes h out of the shard. It returns true if h is not pinned, in which case the caller
// must free it.
func (s *shard) remove(h *Handle) bool {
	b := s.bucket(h.hash)
	for *b != h {
		b = &(*b).chain
	}
	*b, h.chain = h.chain, nil
	s.entries--
	s.queue[h.queue].unlink(h)

	switch {
	case h.filePrev != nil:
		h.filePrev.fileNext = h.fileNext
	case h.fileNext != nil:
		s.files[h.key.file()] = h.fileNext
	default:
		delete(s.files, h.key.file())
	}
	if h.fileNext != nil {
		h.fileNext.filePrev = h.filePrev
	}
	h.fileNext, h.filePrev = nil, nil
	return h.state.Add(-cachedBit) == 0
}

// removeFile removes all blocks of a file. It returns the unpinned ones, linked through chain, for
// the caller to free.
func (s *shard) removeFile(file fileID) (freed *Handle) {
	for h := s.files[file]; h != nil; h = s.files[file] {
		if s.remove(h) {
			h.chain, freed = freed, h
		}
	}
	return freed
}

// evict removes and returns the S3-FIFO victim, or nil if all candidates are pinned. It considers
// High blocks only if high is set.
func (s *shard) evict(high bool) *Handle {
	var pinnedSeen [numQueues]int // number of times a pinned block was skipped, per queue
	for {
		q := s.victimQueue(&pinnedSeen, high)
		if q == numQueues {
			return nil
		}
		h := s.queue[q].oldest
		switch {
		case h.pinned():
			pinnedSeen[q]++
			s.requeue(h, q)
		case h.freq == 0:
			if q == smallQueue || h.isCopy {
				s.ghosts.add(h.hash)
			}
			s.remove(h)
			s.evictions++
			return h
		case q == lowQueue:
			h.freq = 0
			s.requeue(h, smallQueue)
		case q == smallQueue:
			h.freq = 0
			s.requeue(h, mainQueue)
		default:
			h.freq--
			s.requeue(h, q)
		}
	}
}

// victimQueue returns the queue to evict from, or numQueues if there is none. It skips a queue once
// evict has seen enough pinned blocks to have gone around it more than maxFreq+1 times. By then,
// any unpinned block in the queue would have been evicted or promoted.
func (s *shard) victimQueue(pinnedSeen *[numQueues]int, high bool) queueID {
	eligible := func(q queueID) bool {
		n := s.queue[q].n
		return n > 0 && pinnedSeen[q] <= n*(maxFreq+2)
	}
	small, main := &s.queue[smallQueue], &s.queue[mainQueue]
	switch {
	case eligible(lowQueue):
		return lowQueue
	case eligible(smallQueue) && (small.bytes*smallQueueDivisor > small.bytes+main.bytes || !eligible(mainQueue)):
		return smallQueue
	case eligible(mainQueue):
		return mainQueue
	case high && eligible(highQueue):
		return highQueue
	}
	return numQueues
}

func (s *shard) requeue(h *Handle, to queueID) {
	s.queue[h.queue].unlink(h)
	s.push(to, h)
}

// fifo is a doubly linked queue of blocks.
type fifo struct {
	oldest, newest *Handle
	n              int
	bytes          int64
}

func (f *fifo) push(h *Handle) {
	h.newer, h.older = nil, f.newest
	if f.newest != nil {
		f.newest.newer = h
	} else {
		f.oldest = h
	}
	f.newest = h
	f.n++
	f.bytes += h.size
}

func (f *fifo) unlink(h *Handle) {
	if h.older != nil {
		h.older.newer = h.newer
	} else {
		f.oldest = h.newer
	}
	if h.newer != nil {
		h.newer.older = h.older
	} else {
		f.newest = h.older
	}
	h.newer, h.older = nil, nil
	f.n--
	f.bytes -= h.size
}

// ghostTable is the ghost queue of S3-FIFO. It remembers the blocks that were recently evicted
// from the small queue, and the decompressed copies that were evicted from any queue. The table is
// direct-mapped, so a collision overwrites the older entry. Each entry has a fingerprint in its
// upper 32 bits and the eviction's sequence number in its lower 32 bits.
type ghostTable struct {
	table []uint64
	clock uint32
}

func (g *ghostTable) resize(n int) {
	old := g.table
	g.table = make([]uint64, n)
	for i, e := range old {
		if e != 0 { // the new index bit is unknown, so copy the entry to both slots
			g.table[i], g.table[i+len(old)] = e, e
		}
	}
}

func (g *ghostTable) slot(hash uint64) *uint64 { return &g.table[hash>>8&uint64(len(g.table)-1)] }

func (g *ghostTable) add(hash uint64) {
	g.clock++
	*g.slot(hash) = hash&^0xffffffff | uint64(g.clock)
}

// has reports whether the block was among the last max(n, 8) blocks added.
func (g *ghostTable) has(hash uint64, n int) bool {
	e := *g.slot(hash)
	return e>>32 == hash>>32 && g.clock-uint32(e) <= uint32(max(n, 8)) && e != 0
}
