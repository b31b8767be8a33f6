package wal

import (
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// Appended records wait in their segment's queue until the owner of the write stage frames them.
// The queue lets the log merge small records into one that is worth compressing, and it keeps
// compression out of Append.
//
//	Append -> queue -> [merge] -> frameQueue -> [compress] -> fragments in chunks -> write

const (
	// mergeBytes is the maximum length of a record that Options.Merge produces.
	mergeBytes = 64 << 10
	// pieceBytes is the maximum number of bytes of a record that go into one zstd frame.
	pieceBytes = 256 << 10
)

// queuedRecord is a record that has been appended but not yet framed.
type queuedRecord struct {
	rec          []byte
	uncompressed bool // skip compression, because a caller will wait for the record
}

// enqueue adds a copy of rec to the queue of s. It merges rec into the previous record if possible.
func (l *Log) enqueue(s *segment, rec []byte, p Policy) {
	s.records++
	uncompressed := p == PerWrite
	if n := len(s.queue); n > 0 && l.opts.Merge != nil && len(s.queue[n-1].rec)+len(rec) <= min(mergeBytes, cap(s.queue[n-1].rec)) {
		last := &s.queue[n-1]
		if merged, ok := l.opts.Merge(last.rec, rec); ok {
			l.unwritten += int64(len(merged) - len(last.rec))
			last.rec, last.uncompressed = merged, last.uncompressed || uncompressed
			return
		}
	}
	l.unwritten += int64(len(rec))
	size := len(rec)
	if l.opts.Merge != nil {
		size = max(size, int(min(mergeBytes, l.backlogLimit()/4))) // a small backlog gets small buffers
	}
	buf := vfs.GetBuffer(max(size, 1))
	s.queue = append(s.queue, queuedRecord{append(buf[:0], rec...), uncompressed})
}

// frameQueue frames the queued records of s. The caller owns the write stage and holds l.mu, which
// frameQueue releases while it works.
func (l *Log) frameQueue(s *segment) {
	taken := s.queue
	if len(taken) == 0 {
		return
	}
	s.queue = l.spareQueue[:0]
	l.mu.Unlock()
	for i := range taken {
		_ = l.frame(s, taken[i].rec, taken[i].uncompressed, nil) // cannot fail if spill is nil
		s.framed = append(s.framed, framedRecord{end: s.tail, bytes: int64(len(taken[i].rec))})
		vfs.PutBuffer(taken[i].rec)
	}
	clear(taken)
	l.mu.Lock()
	l.spareQueue = taken
}

// frame appends rec to the chunks of s as fragments, first encoding it as zstd frames if the log is
// compressed. If spill is not nil, frame calls it after each fragment and returns its first error.
// The caller owns the write stage.
func (l *Log) frame(s *segment, rec []byte, uncompressed bool, spill func() error) error {
	l.lastLen = copy(l.last[:], rec)
	for first, more := true, true; more; {
		piece := rec
		if l.opts.Compress {
			piece = rec[:min(len(rec), pieceBytes)]
		}
		rec = rec[len(piece):]
		more = len(rec) > 0
		for out, rest := l.encode(piece, uncompressed), true; rest; first = false {
			out, rest = l.fragment(s, first, !more, out)
			if spill == nil {
				continue
			}
			if err := spill(); err != nil {
				return err
			}
		}
	}
	if n := cap(l.scratch); n > record.BlockSize && int64(n) > l.backlogLimit() {
		l.scratch = nil
	}
	return nil
}

// encode returns the stored form of one piece of a record. The result is valid until the next call.
func (l *Log) encode(piece []byte, uncompressed bool) []byte {
	if !l.opts.Compress {
		return piece
	}
	if !uncompressed && l.backoff.shouldTry() {
		out, err := zstd.Compress(l.scratch[:0], piece, zstdLevel, nil)
		l.scratch = out[:0]
		if l.backoff.observe(err == nil && len(out) < len(piece)-len(piece)/16) {
			return out
		}
	}
	l.scratch = zstd.AppendStored(l.scratch[:0], piece)
	return l.scratch
}

// compressionBackoff avoids spending CPU on incompressible data. After a piece fails to shrink, the
// following pieces are stored without an attempt. The number of skipped pieces doubles with each
// consecutive failure, up to maxSkippedPieces.
type compressionBackoff struct{ remaining, interval int }

const maxSkippedPieces = 32

func (f *compressionBackoff) shouldTry() bool {
	f.remaining--
	return f.remaining < 0
}

// observe records whether a compression attempt saved enough space, and returns its argument.
func (f *compressionBackoff) observe(shrank bool) bool {
	if shrank {
		*f = compressionBackoff{}
		return true
	}
	f.interval = min(max(1, 2*f.interval), maxSkippedPieces)
	f.remaining = f.interval
	return false
}

// zstdLevel is the fastest of zstd's standard levels. At this level, compressing the log costs a
// small fraction of the CPU time that flushing the same data does.
const zstdLevel = 1

// fragment appends one fragment to s, with as much of rec as fits in the current page, and returns
// the remainder. first and last indicate whether rec is the start and the end of its record.
func (l *Log) fragment(s *segment, first, last bool, rec []byte) (rest []byte, more bool) {
	if s.tail == 0 && l.opts.Compress {
		s.tail += int64(len(record.AppendCompression(s.blockSpace()[:0])))
	}
	space := s.blockSpace()
	if n := record.TrailerLen(record.BlockSize-len(space), true); n > 0 {
		clear(space)
		s.tail += int64(n)
		space = s.blockSpace()
	}
	n := fragmentPayloadLen(record.BlockSize-len(space), len(rec))
	out := record.AppendFragment(space[:0], uint32(s.num), true, first, last && n == len(rec), rec[:n])
	s.tail += int64(len(out))
	return rec[n:], n < len(rec)
}

// fragmentCapacity returns the payload length of a fragment that starts at the offset at and ends
// at the next possible multiple of minPage.
func fragmentCapacity(at int) int {
	return (minPage - (at+record.RecyclableHeaderLen)%minPage) % minPage
}

// fragmentPayloadLen returns how many of n bytes go into a fragment at the offset at. It shortens a
// fragment that would leave less room than a header in its page, so that the next one can fill the
// page. Only a payload that is shorter than any engine batch is too short to be split that way.
func fragmentPayloadLen(at, n int) int {
	const header = record.RecyclableHeaderLen
	capacity := fragmentCapacity(at)
	if left := capacity - n; left > 0 && left < header && capacity > header+1 {
		return capacity - header - 1
	}
	return min(n, capacity)
}

// pad advances the tail of s to a page boundary. It writes zeros if the block has no room for
// another header, and a padding record otherwise. The caller owns the write stage and holds l.mu.
func (l *Log) pad(s *segment) {
	gap := int((l.page - s.tail%l.page) % l.page)
	if gap == 0 {
		return
	}
	at := int(s.tail % record.BlockSize)
	before := s.tail
	if record.TrailerLen(at, true) == gap {
		clear(s.blockSpace())
		s.tail += int64(gap)
	} else {
		overhead := 0
		if l.opts.Compress {
			overhead = zstd.StoredLen(0)
		}
		size := paddingPayloadLen(at, int(l.page), l.opts.MinPadding+overhead) - overhead
		padding := l.encode(l.opts.Padding(size, l.last[:l.lastLen], s.synced), true)
		for first, more := true, true; more; first = false {
			padding, more = l.fragment(s, first, true, padding)
		}
	}
	l.metrics.paddingBytes += uint64(s.tail - before)
}

// paddingPayloadLen returns the shortest payload length, of at least minLen, for a record that
// starts at the offset at and ends at a multiple of page.
func paddingPayloadLen(at, page, minLen int) (n int) {
	for at%page != 0 || n < minLen {
		capacity := fragmentCapacity(at)
		n += capacity
		at += record.RecyclableHeaderLen + capacity
	}
	return n
}
