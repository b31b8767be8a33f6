package block

import (
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
)

// These are readahead sizes in bytes.
const (
	// CompactionReadahead is the size for a scan that reads the whole file.
	CompactionReadahead = 1 << 20
	// minReadahead is the initial size of adaptive readahead.
	minReadahead = 32 << 10
	// maxReadahead is the size at which adaptive readahead stops doubling.
	maxReadahead = 256 << 10
)

// longScanBlocks is the number of consecutive blocks after which a scan counts as long.
const longScanBlocks = 32

// Readahead buffers a range of a file, so that consecutive blocks need only one read. The zero
// value reads one block at a time, and SetSize or SetAdaptive enables readahead. A Readahead must
// be used with only one Source, and is not safe for concurrent use. The caller must Close it to
// release the buffer.
type Readahead struct {
	buf  []byte // holds file bytes [off, off+len(buf))
	off  int64
	size int // minimum size of a read; 0 reads only the requested block
	// Limit, if positive, is the file offset at which readahead stops. Floor is the offset at which
	// it stops in a backward scan.
	Limit, Floor int64

	adaptive bool
	last     Handle // the most recently requested block
	backward bool   // last directly precedes the block that was requested before it
	streak   int    // number of consecutive sequential requests

	cache    *cache.Cache // the cache in which an adaptive buffer is reserved, or nil
	reserved int
}

// SetSize makes every read fetch at least size bytes, up to Limit or the end of the file.
func (r *Readahead) SetSize(size int) { r.size, r.adaptive = size, false }

// SetAdaptive makes the read size double from 32 KiB to 256 KiB while the blocks passed to Observe
// are sequential, in either direction. A jump resets the size. The size stays at 32 KiB if the
// scans that share the Source's cache hold too much memory.
func (r *Readahead) SetAdaptive() { r.size, r.adaptive = 0, true }

// Close returns the buffer to its pool. The Readahead may be used again afterward.
func (r *Readahead) Close() {
	r.release()
	r.streak = 0
	r.last = Handle{}
	r.backward = false
	if r.adaptive {
		r.size = 0
	}
}

func (r *Readahead) release() {
	if r.buf != nil {
		vfs.PutBuffer(r.buf)
		r.buf = nil
	}
	r.cache.ReleaseReadahead(r.reserved)
	r.cache = nil
}

// Observe records a request for the block at h, so that adaptive readahead can detect sequential
// access. The caller must also report blocks that it finds in the cache.
func (r *Readahead) Observe(h Handle) {
	if !r.adaptive || h == r.last { // a scan may seek within its current block
		return
	}
	r.backward = h.End() == r.last.Offset
	if r.backward || h.Offset == r.last.End() {
		r.streak++
	} else {
		r.streak = 0
		r.size = 0
	}
	r.last = h
}

// grow increases the size of adaptive readahead if recent requests were sequential.
func (r *Readahead) grow() {
	if !r.adaptive || r.streak == 0 {
		return
	}
	r.size = min(max(2*r.size, minReadahead), maxReadahead)
}

// Load reads [off, off+n) into the buffer, so that the blocks in that range need no further I/O.
func (r *Readahead) Load(s *Source, off int64, n int) error { return r.fill(s, off, n) }

// Contains reports whether the block at h is in the buffer.
func (r *Readahead) Contains(h Handle) bool {
	end := h.End()
	return h.Offset >= uint64(r.off) && end > h.Offset && end <= uint64(r.off)+uint64(len(r.buf))
}

// Covers reports whether the block at h is in the buffer, or is part of a long or a backward scan.
// In those cases the caller need not prefetch the blocks that follow it.
func (r *Readahead) Covers(h Handle) bool {
	return r.backward || r.streak >= longScanBlocks || r.Contains(h)
}

// Bytes returns the n bytes at file offset off, or nil unless they are all in the buffer.
func (r *Readahead) Bytes(off int64, n int) []byte {
	if off < r.off || off+int64(n) > r.off+int64(len(r.buf)) {
		return nil
	}
	at := int(off - r.off)
	return r.buf[at : at+n]
}

// readPhysical returns the payload and the trailer of the block at h. The result is valid until the
// next read.
func (r *Readahead) readPhysical(s *Source, h Handle) ([]byte, error) {
	if err := s.checkHandle(h); err != nil {
		return nil, err
	}
	if s.Counters != nil {
		s.Counters.BlockReads.Add(1)
		s.Counters.BlockBytes.Add(h.Size + TrailerLen)
	}
	off, need := int64(h.Offset), int(h.Size)+TrailerLen
	if off < r.off || off+int64(need) > r.off+int64(len(r.buf)) {
		r.grow()
		if err := r.fill(s, off, need); err != nil {
			return nil, err
		}
	}
	at := int(off - r.off)
	return r.buf[at : at+need], nil
}

// fill replaces the buffer with at least need bytes from file offset off, plus readahead.
func (r *Readahead) fill(s *Source, off int64, need int) error {
	r.release()
	if r.adaptive && r.size > minReadahead {
		if s.Cache.ReserveReadahead(r.size) {
			r.cache, r.reserved = s.Cache, r.size
		} else {
			r.size = minReadahead
		}
	}
	unit := int64(1)
	if s.File.Direct() {
		unit = int64(s.File.Alignment())
	}
	// Count the readahead from an aligned offset. A slightly longer read would need a buffer of the
	// next size class, which is twice as large.
	start := off &^ (unit - 1)
	end := (off + int64(need) + unit - 1) &^ (unit - 1)
	if r.backward {
		start = min(start, max(end-int64(r.size), r.Floor, 0)&^(unit-1))
	} else if ahead := start + int64(r.size); ahead > end {
		limit := s.Size
		if r.Limit > 0 && r.Limit < limit {
			limit = r.Limit
		}
		end = max(end, min(ahead, limit))
	}
	end = (end + unit - 1) &^ (unit - 1)
	buf := vfs.GetBuffer(int(end - start))
	n, err := s.readAt(buf, start, int(off-start)+need)
	if err != nil {
		vfs.PutBuffer(buf)
		return err
	}
	r.buf, r.off = buf[:n], start
	return nil
}
