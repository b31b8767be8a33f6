package cache

import (
	"encoding/binary"
	"slices"
	"sync"
)

// A compressedShard is one partition of the compressed tier. It appends blocks to segments, so it
// needs no size classes and no heap object for a block. A reader copies a block out under the
// mutex, so segments are never pinned.
//
// The segments form the small and the main queue of S3-FIFO. The shard evicts a whole segment at a
// time. It first moves the blocks that have been read to the end of the main queue.
type compressedShard struct {
	mu       sync.Mutex                     // guards the fields below and the shard's segments
	files    map[fileID]map[uint64]location // by file and block offset
	segments []*segment                     // by segment.id; nil if the ID is unused
	queue    [numQueues][]*segment          // oldest first; only smallQueue and mainQueue are used
	ghosts   ghostTable
	entries  int

	hits, misses, evictions uint64
	_                       [64]byte
}

// location is the position of an entry. It has no pointer, so the garbage collector skips the
// index.
type location struct{ segment, at uint32 }

// segment is a fixed-size buffer of consecutive entries.
type segment struct {
	mem    region
	id     uint32
	queue  queueID
	used   int   // bytes appended
	live   int   // bytes of the entries that the index refers to
	charge int64 // bytes charged against the capacity
}

// entry is a compressed block in a segment:
//
//	file (8 bytes), offset (8), owner (8), block length (4), read count (1), block
type entry []byte

const (
	entryFreqOffset = 28
	entryHeaderLen  = 29
)

func (s *segment) entry(at int) entry {
	return s.mem.b[at : at+entryHeaderLen+int(binary.LittleEndian.Uint32(s.mem.b[at+24:]))]
}

func (e entry) key() Key {
	return Key{File: binary.LittleEndian.Uint64(e), Offset: binary.LittleEndian.Uint64(e[8:]), owner: binary.LittleEndian.Uint64(e[16:])}
}

func (s *compressedShard) init() {
	s.files = make(map[fileID]map[uint64]location)
	s.ghosts.resize(64)
}

// get returns a private copy of the block k, or nil.
func (s *compressedShard) get(k Key) *Handle {
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.read(k)
	if e == nil {
		s.misses++
		return nil
	}
	s.hits++
	h := newScratch(len(e) - entryHeaderLen)
	h.compressed = true
	copy(h.buf, e[entryHeaderLen:])
	return h
}

// markRead counts a read of the block k, if it is cached.
func (s *compressedShard) markRead(k Key) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.read(k)
}

// read counts a read of the block k and returns its entry, or nil. The caller must hold s.mu.
func (s *compressedShard) read(k Key) entry {
	l, ok := s.files[k.file()][k.Offset]
	if !ok {
		return nil
	}
	e := s.segments[l.segment].entry(int(l.at))
	e[entryFreqOffset] = min(e[entryFreqOffset]+1, maxFreq)
	return e
}

// evictedRecently reports whether k was among the last n blocks evicted.
func (s *compressedShard) evictedRecently(k Key, n int) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.ghosts.has(k.hash(), n)
}

// insert adds a copy of the block b, unless k is cached already. If the block needs a new segment,
// insert takes *spare and sets it to nil. It returns false if there is no spare.
func (s *compressedShard) insert(k Key, b []byte, p Priority, spare **segment) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if _, ok := s.files[k.file()][k.Offset]; ok {
		return true
	}
	q := smallQueue
	if p == Frequent || (p != Low && s.ghosts.has(k.hash(), s.entries)) {
		q = mainQueue
	}
	if !s.fits(q, len(b)) {
		if *spare == nil {
			return false
		}
		s.push(q, *spare)
		*spare = nil
	}
	if s.files[k.file()] == nil {
		s.files[k.file()] = make(map[uint64]location)
	}
	s.entries++
	if s.entries > len(s.ghosts.table) {
		s.ghosts.resize(2 * len(s.ghosts.table))
	}
	s.append(q, k, b, 0)
	return true
}

// fits reports whether the newest segment of q has room for a block of n bytes.
func (s *compressedShard) fits(q queueID, n int) bool {
	if len(s.queue[q]) == 0 {
		return false
	}
	newest := s.queue[q][len(s.queue[q])-1]
	return newest.used+entryHeaderLen+n <= len(newest.mem.b)
}

// append writes an entry to the newest segment of q and points the index at it. b may alias a later
// part of the same segment.
func (s *compressedShard) append(q queueID, k Key, b []byte, freq uint8) {
	newest := s.queue[q][len(s.queue[q])-1]
	e := newest.mem.b[newest.used:][:entryHeaderLen+len(b)]
	binary.LittleEndian.PutUint64(e, k.File)
	binary.LittleEndian.PutUint64(e[8:], k.Offset)
	binary.LittleEndian.PutUint64(e[16:], k.owner)
	binary.LittleEndian.PutUint32(e[24:], uint32(len(b)))
	e[entryFreqOffset] = freq
	copy(e[entryHeaderLen:], b)
	s.files[k.file()][k.Offset] = location{segment: newest.id, at: uint32(newest.used)}
	newest.used, newest.live = newest.used+len(e), newest.live+len(e)
}

// push makes seg the newest segment of q and discards its contents.
func (s *compressedShard) push(q queueID, seg *segment) {
	id := slices.Index(s.segments, seg)
	if id < 0 {
		if id = slices.Index(s.segments, nil); id < 0 {
			id, s.segments = len(s.segments), append(s.segments, nil)
		}
	}
	s.segments[id], s.queue[q] = seg, append(s.queue[q], seg)
	seg.id, seg.queue, seg.used, seg.live = uint32(id), q, 0, 0
}

// clean empties seg. It moves the blocks for which keep returns true to the end of the queue to,
// and evicts the others. keep may change the block's read count. If the moved blocks need a new
// segment, clean reuses seg and returns false. Otherwise seg no longer belongs to the shard.
func (s *compressedShard) clean(seg *segment, to queueID, keep func(freq *uint8) bool) (freed bool) {
	i := slices.Index(s.queue[seg.queue], seg)
	s.queue[seg.queue] = slices.Delete(s.queue[seg.queue], i, i+1)
	freed = true
	for at, end := 0, seg.used; at < end; {
		e := seg.entry(at)
		k, here := e.key(), location{segment: seg.id, at: uint32(at)}
		at += len(e)
		switch l, ok := s.files[k.file()][k.Offset]; {
		case !ok || l != here:
		case keep(&e[entryFreqOffset]):
			if !s.fits(to, len(e)-entryHeaderLen) {
				s.push(to, seg)
				freed = false
			}
			s.append(to, k, e[entryHeaderLen:], e[entryFreqOffset])
		default:
			s.evictBlock(k)
		}
	}
	if freed {
		s.segments[seg.id] = nil
	}
	return freed
}

func (s *compressedShard) evictBlock(k Key) {
	delete(s.files[k.file()], k.Offset)
	if len(s.files[k.file()]) == 0 {
		delete(s.files, k.file())
	}
	s.ghosts.add(k.hash())
	s.entries--
	s.evictions++
}

// maxCleanedSegments bounds the time for which an eviction holds the mutex. If this many segments
// have too many blocks worth keeping, one segment is evicted entirely. If possible, that is the
// newest one of the small queue, whose blocks are the least likely to have been read.
const maxCleanedSegments = 8

// evict frees one segment and returns it, or returns nil if the shard has none.
func (s *compressedShard) evict() *segment {
	s.mu.Lock()
	defer s.mu.Unlock()
	for cleaned := 0; ; cleaned++ {
		// The newest segment of the small queue may be nearly empty, so it does not count.
		small, main := s.queue[smallQueue], s.queue[mainQueue]
		from := main
		if len(main) == 0 || (len(small)-1)*smallQueueDivisor > len(small)+len(main) {
			from = small
		}
		if len(from) == 0 {
			return nil
		}
		seg := from[0]
		if cleaned >= maxCleanedSegments && len(small) > 0 {
			seg = small[len(small)-1]
		}
		if s.clean(seg, mainQueue, func(freq *uint8) bool {
			if *freq == 0 || cleaned >= maxCleanedSegments {
				return false
			}
			*freq--
			return true
		}) {
			return seg
		}
	}
}

// removeFile removes the blocks of a file from the index. It reports whether there were any.
func (s *compressedShard) removeFile(file fileID) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	blocks := s.files[file]
	for _, l := range blocks {
		seg := s.segments[l.segment]
		seg.live -= len(seg.entry(int(l.at)))
	}
	s.entries -= len(blocks)
	delete(s.files, file)
	return len(blocks) > 0
}

// compact rewrites one segment in which removed blocks take more than an eighth of the space. found
// is false if there is none. freed is the segment if it no longer belongs to the shard.
func (s *compressedShard) compact() (freed *segment, found bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	i := slices.IndexFunc(s.segments, func(seg *segment) bool { return seg != nil && seg.used-seg.live > seg.used/8 })
	if i < 0 {
		return nil, false
	}
	if seg := s.segments[i]; s.clean(seg, seg.queue, func(*uint8) bool { return true }) {
		return seg, true
	}
	return nil, true
}
