package wal

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// maxChunkBlocks is the largest size of a buffer for framed records, in blocks.
const maxChunkBlocks = 8

// zeroAhead is the number of zero bytes that the log writes ahead of synchronous commits, into
// blocks that are preallocated but have never been written. Later syncs of those blocks have no
// file system metadata to commit, which makes them faster (see BenchmarkDevice). With zeroed
// blocks, RWF_DSYNC is no faster on ext4 than a write and fdatasync, so the log does not use it.
const zeroAhead = 256 << 10

var zeros = vfs.AlignedBuffer(zeroAhead)

// segment is one file of the log, together with its records that are still in memory. Until the
// segment is finished, synced and written are multiples of the page size.
//
//	0 ... synced ... written ... tail
//	                 [chunks......]
type segment struct {
	num  uint64
	path string
	file vfs.File // nil until the file is opened and after it is closed

	records int64          // number of records appended, including queued ones
	queue   []queuedRecord // records that are not framed yet

	// Only the owner of the write stage changes the next five fields, except that a group advances
	// synced after its sync.
	tail    int64          // end offset of the framed bytes
	written int64          // end offset of the bytes written to the file
	synced  int64          // end offset of the durable bytes
	chunks  [][]byte       // buffers for [written rounded down to chunkBytes, tail)
	framed  []framedRecord // framed records that are not completely written, except large ones

	// chunkBytes is the size of each chunk. It is a multiple of the block size, so no fragment
	// spans two chunks.
	chunkBytes int64

	allocated   int64 // length of the file
	initialized int64 // blocks below this offset have been written, not just preallocated

	hadSyncWaiter bool // a Commit has waited for a sync of this segment
	sealed        bool // the segment accepts no more records
	finished      bool // the file is written, truncated, synced and closed
	released      bool
}

// framedRecord tracks a framed record for backlog accounting. end is its end offset in the file,
// and bytes is its length before compression.
type framedRecord struct{ end, bytes int64 }

// recycledFile is the file of a released segment that is kept for reuse. Every record after its
// first page has a recyclable header.
type recycledFile struct {
	path string
	size int64
}

// end returns the position just after the last record appended to s.
func (s *segment) end() Position { return Position{Segment: s.num, Records: s.records} }

// newSegment returns a segment without a file. A log with a small backlog gets small chunks,
// because it holds one whenever it has unwritten bytes. Each chunk takes a write of its own.
func (l *Log) newSegment(num uint64) *segment {
	blocks := int64(maxChunkBlocks)
	for limit := l.backlogLimit(); blocks > 1 && blocks*record.BlockSize > limit/2; {
		blocks /= 2 // pooled buffers have a power of two as their size
	}
	return &segment{num: num, path: l.path(num), chunkBytes: blocks * record.BlockSize}
}

// blockSpace returns the unused part of the block that contains the tail. The result is never
// empty.
func (s *segment) blockSpace() []byte {
	i := int(s.tail/s.chunkBytes - s.written/s.chunkBytes)
	if i == len(s.chunks) {
		s.chunks = append(s.chunks, vfs.GetBuffer(int(s.chunkBytes)))
	}
	at := int(s.tail % s.chunkBytes)
	end := at - at%record.BlockSize + record.BlockSize
	return s.chunks[i][at:end:end]
}

// pieces returns the framed bytes in [s.written, to), as one slice per chunk.
func (s *segment) pieces(to int64) [][]byte {
	var list [][]byte
	base := s.written / s.chunkBytes
	for from := s.written; from < to; {
		end := min(to, (from/s.chunkBytes+1)*s.chunkBytes)
		at := from % s.chunkBytes
		list = append(list, s.chunks[from/s.chunkBytes-base][at:at+end-from])
		from = end
	}
	return list
}

// advanceWritten sets s.written to the offset to and frees the chunks below it. It returns the
// total uncompressed length of the records that have become completely written.
func (s *segment) advanceWritten(to int64) (completed int64) {
	n := min(to/s.chunkBytes-s.written/s.chunkBytes, int64(len(s.chunks)))
	if to == s.tail { // an idle log holds no buffer
		n = int64(len(s.chunks))
	}
	for _, c := range s.chunks[:n] {
		vfs.PutBuffer(c)
	}
	s.chunks = append(s.chunks[:0], s.chunks[n:]...)
	s.written = to
	cut := 0
	for cut < len(s.framed) && s.framed[cut].end <= to {
		completed += s.framed[cut].bytes
		cut++
	}
	s.framed = append(s.framed[:0], s.framed[cut:]...)
	return completed
}

// close frees the buffers and closes the file. No other goroutine may be using them.
func (s *segment) close() {
	for _, c := range s.chunks {
		vfs.PutBuffer(c)
	}
	for _, q := range s.queue {
		vfs.PutBuffer(q.rec)
	}
	s.chunks, s.queue = nil, nil
	if s.file != nil {
		_ = s.file.Close() // the data is already synced, or the log has already failed
		s.file = nil
	}
}

// makeFile creates the file for s, or renames old to it if old is not nil. It preallocates the file
// and syncs the directory.
func (l *Log) makeFile(s *segment, old *recycledFile) (err error) {
	var f vfs.File
	if old == nil {
		f, err = l.opts.FS.Create(s.path, vfs.Direct)
	} else if err = renameToNew(l.opts.FS, old.path, s.path); err == nil {
		f, err = l.opts.FS.OpenReadWrite(s.path, vfs.Direct)
	}
	if err != nil {
		return err
	}
	if old != nil {
		s.allocated, s.initialized = old.size, old.size-old.size%record.BlockSize
	}
	if minSize := l.opts.allocation(0, 0); s.allocated < minSize {
		s.allocated = minSize
		err = f.Preallocate(s.allocated)
	}
	if err == nil && !mutants.Enabled(mutants.SkipLogDirSync) {
		err = l.opts.FS.SyncDir(l.opts.Dir)
	}
	if err != nil {
		// Remove the file. It holds no records, but it may hold preallocated space, which would
		// accumulate if the caller kept retrying.
		_ = f.Close()
		_ = l.opts.FS.Remove(s.path)
		return err
	}
	s.file = f
	return nil
}

// renameToNew renames a file, unless newName exists. The directory's lock keeps other writers from
// creating that name in between.
func renameToNew(fsys vfs.FS, oldName, newName string) error {
	_, err := fsys.Stat(newName)
	if err == nil {
		return &fs.PathError{Op: "create", Path: newName, Err: fs.ErrExist}
	}
	if !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return fsys.Rename(oldName, newName)
}

// Limits on the size of one preallocation step, in bytes.
const (
	minPreallocStep = 1 << 20
	maxPreallocStep = 8 << 20
)

// allocation returns the size to preallocate for a file that has the size have and is about to be
// written up to the offset to.
func (o *Options) allocation(have, to int64) int64 {
	n := max(have, to) + min(maxPreallocStep, max(minPreallocStep, have/4))
	if to < o.SegmentBytes {
		n = min(n, o.SegmentBytes)
	}
	return n
}

// openFile creates or recycles the file for s before its first write. The caller owns the write
// stage and holds l.mu, which openFile releases during I/O.
func (l *Log) openFile(s *segment) error {
	var old *recycledFile
	if n := len(l.recycled); n > 0 {
		f := l.recycled[n-1]
		l.recycled, old = l.recycled[:n-1], &f
		l.metrics.recycled++
	}
	l.mu.Unlock()
	err := l.makeFile(s, old)
	l.mu.Lock()
	if err != nil {
		return fmt.Errorf("open log %s: %w", s.path, err)
	}
	return nil
}

// finish writes the remaining records of a sealed segment, and then truncates, syncs and closes its
// file. The caller owns the write stage and holds l.mu, which finish releases while it waits or
// performs I/O.
func (l *Log) finish(s *segment) error {
	for l.syncing > 0 {
		l.stageCond.Wait() // in-flight groups are still syncing the file
	}
	if l.err != nil {
		return l.err
	}
	l.frameQueue(s)
	if s.file != nil || s.tail > 0 {
		if err := l.writeOut(s); err != nil {
			return err
		}
	}
	s.synced, s.finished = s.tail, true
	s.close()
	l.synced = s.end()
	if s.released {
		if err := l.retire(s); err != nil {
			l.opts.Logger.Warn("could not remove an obsolete WAL file", "file", s.path, "err", err)
		}
	}
	return nil
}

// needsFinish reports whether s is sealed but not yet finished.
func (s *segment) needsFinish() bool { return s.sealed && !s.finished }

// writeOut writes the last bytes of a sealed segment, truncates the file to its logical end and
// syncs it.
func (l *Log) writeOut(s *segment) error {
	end := s.tail
	padded := (end + l.page - 1) / l.page * l.page
	if padded > end {
		b := s.blockSpace()
		clear(b[:min(int64(len(b)), padded-end)])
	}
	if err := l.write(s, padded, false); err != nil {
		return err
	}
	s.written = min(s.written, end)
	l.mu.Unlock()
	began := time.Now()
	err := s.file.Truncate(end)
	if err == nil {
		err = s.file.Sync()
	}
	took := time.Since(began)
	l.mu.Lock()
	l.metrics.Syncs++
	l.metrics.SyncTime += took
	if err != nil {
		return fmt.Errorf("truncate and sync log %s: %w", s.path, err)
	}
	return nil
}

// Adopt adds a segment of an earlier log, so that Segments, Space and Release cover it. Its file
// must be durable and have the given size. num must be lower than that of the current segment.
func (l *Log) Adopt(num uint64, size int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	i := slices.IndexFunc(l.segs, func(s *segment) bool { return s.num > num })
	l.segs = slices.Insert(l.segs, i, &segment{num: num, path: l.path(num), tail: size, written: size, synced: size, sealed: true, finished: true})
}

// Release declares that the records of segment num are no longer needed. The log keeps the file for
// reuse if a Commit waited for a sync of it and fewer than MaxRecycled files are kept already.
// Otherwise it removes the file. If the segment is still being written, this happens when the
// segment is finished. The current segment cannot be released.
func (l *Log) Release(num uint64) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segs {
		switch {
		case s.num != num || s.released:
			continue
		case !s.sealed:
			return fmt.Errorf("release log %d: it is the current segment; call Rotate first", num)
		}
		s.released = true
		if s.finished || l.err != nil {
			return l.retire(s)
		}
		return nil
	}
	return fmt.Errorf("release log %d: no such segment", num)
}

// retire removes a released segment from l.segs, and recycles or removes its file. A segment that
// is unfinished because the log failed stays in l.segs, since its file may still be open. The
// caller holds l.mu, which retire releases while it removes the file.
func (l *Log) retire(s *segment) error {
	if s.finished {
		i := slices.Index(l.segs, s)
		l.segs = slices.Delete(l.segs, i, i+1)
		if s.tail == 0 {
			return nil // the segment is empty and never had a file
		}
		// Recycling only speeds up syncs, so it is worth the space only if commits wait for them.
		if s.hadSyncWaiter && l.err == nil && !l.closed && len(l.recycled) < l.opts.MaxRecycled {
			l.recycled = append(l.recycled, recycledFile{path: s.path, size: s.tail})
			return nil
		}
	}
	l.mu.Unlock()
	err := l.opts.Remove(s.path)
	l.mu.Lock()
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return fmt.Errorf("release log %d: %w", s.num, err)
}

// CurrentBytes returns the bytes of records and padding that have been written to the current
// segment. It takes no lock.
func (l *Log) CurrentBytes() int64 { return l.currentBytes.Load() }

// Space is the disk space of a log, in bytes.
type Space struct {
	Live  int64 // records and padding, which Release frees
	Spare int64 // space for future writes, which Trim frees
}

// Space returns the disk space that the log occupies.
func (l *Log) Space() Space {
	space := Space{Spare: l.backlog.size()}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segs {
		space.Live += s.written
	}
	if s := l.current(); s.written > 0 { // before that, makeFile changes allocated without the lock
		space.Spare += s.allocated - s.written
	}
	for _, f := range l.recycled {
		space.Spare += f.size
	}
	return space
}

// Trim frees the disk space that is held for future writes. It removes the files kept for recycling
// and an unused backlog file, and truncates the preallocated space of the current segment. Later
// writes preallocate again, so Trim is not for a busy log. If a removal or the truncation fails,
// Trim returns the error, and the log remains usable.
func (l *Log) Trim() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	if err := l.acquireWriteStage(false); err != nil {
		return err
	}
	defer l.releaseWriteStage()
	if err := errors.Join(l.removeRecycled(), l.backlog.close(l.writtenBytes, true)); err != nil {
		return err
	}
	s := l.current()
	if s.file == nil || s.allocated == s.written {
		return nil
	}
	l.mu.Unlock()
	err := s.file.Truncate(s.written)
	l.mu.Lock()
	if err != nil {
		return fmt.Errorf("truncate log %s: %w", s.path, err)
	}
	s.allocated, s.initialized = s.written, min(s.initialized, s.written)
	return nil
}

// removeRecycled removes the files kept for recycling. The caller holds l.mu, which removeRecycled
// releases during I/O.
func (l *Log) removeRecycled() (err error) {
	for len(l.recycled) > 0 && err == nil {
		f := l.recycled[len(l.recycled)-1]
		l.recycled = l.recycled[:len(l.recycled)-1]
		l.mu.Unlock()
		err = l.opts.Remove(f.path)
		l.mu.Lock()
	}
	if err != nil {
		return fmt.Errorf("remove recycled log: %w", err)
	}
	return nil
}
