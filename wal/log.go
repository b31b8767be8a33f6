// Package wal implements the write-ahead log. It stores opaque records in RocksDB's log format in
// numbered segment files, writes them with direct I/O and commits them in groups.
//
// The package is importable but carries no compatibility promise: its API may change in any
// release. Applications should use package engine.
//
//	opts := wal.Options{FS: fs, Dir: dir, FileName: name, Padding: pad, MinPadding: minPad}
//	l, err := wal.Create(opts, 7, nil)
//	pos, err := l.Append(rec, wal.PerWrite) // buffered in memory
//	err = l.Commit(pos, wal.PerWrite)       // durable
//	err = l.Rotate(8, header)               // later records go to segment 8
//	err = l.Release(7)                      // segment 7 is flushed; its file may be recycled
//	err = l.Close()
//
//	r, err := wal.OpenReader(fs, path, 7)
//	for rec, _, err := r.Next(); err == nil; rec, _, err = r.Next() { ... }
//
// # Concurrency
//
// The caller must serialize calls to Append and Rotate. Their order is the order of the log. Any
// number of goroutines may call the other methods, concurrently with each other and with Append or
// Rotate. Close does not wait for other calls, so the caller must call it only after they have all
// returned. One background goroutine writes and syncs the records that no caller is waiting for,
// until Close stops it. The comment at the top of group.go describes group commit.
//
// # Format
//
// A segment is a sequence of 32 KiB blocks in RocksDB's recyclable log format (see package
// internal/lsm/record). A record is stored as one or more fragments, and a fragment never crosses a
// block boundary. Integers are little-endian.
//
//	size  field
//	   4  masked CRC-32C of the type, log number and payload
//	   2  payload length
//	   1  type: 5 whole record, 6 first, 7 middle, 8 last fragment
//	   4  log number: the low 32 bits of the segment number
//	   n  payload
//
// If fewer than 11 bytes remain in a block, they are zeros. With Options.Compress, the segment
// starts with RocksDB's compression record (type 9, a 7-byte header without a log number, and the
// 4-byte payload 7 for zstd), and each later record is a sequence of zstd frames.
//
// The log writes whole pages and writes records to each page only once, so a torn write cannot
// damage records that were synced earlier. A page is 4 KiB, or the device's direct I/O alignment if
// that is larger. If a write would end inside a page, a padding record fills the rest of the page.
// If the gap is too small for a header and the shortest padding payload, the padding also fills the
// next page. Options.Padding supplies the payload, and the code that interprets records must skip
// it. The payload carries a sync mark, which is the offset up to which the segment was durable when
// the padding was written. Reader uses sync marks to distinguish a torn tail from corruption.
//
// Before the log writes the first byte of a segment, it makes the segment's directory entry
// durable, and it finishes the previous segment: it writes, truncates, syncs and closes that file.
// A crash therefore always leaves a prefix of the log.
//
// Segment files are preallocated. A released file may be recycled by renaming it to a later
// segment. Records left from its previous use carry a different log number, and a reader treats
// them as the end of the log. The log starts a new fragment at every multiple of 4 KiB, so the page
// after the last write holds either zeros or an intact old fragment. Anything else there is damage.
// A kill can stop a write between any two pages. The reader then sets TornError.Unfinished.
//
// Records that are committed without a sync are also copied to a small file, from which ReadBacklog
// recovers them if the process is killed. The comment at the top of backlog.go has its format.
//
// # Errors
//
// The first failed write, sync or segment creation is sticky. The log writes nothing more, and
// every later call that needs I/O returns the same error. If Commit fails, a later reader may or
// may not find the record.
package wal

import (
	"errors"
	"fmt"
	"log/slog"
	"path"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// ErrClosed is returned by calls after Close.
var ErrClosed = errors.New("write-ahead log is closed")

const (
	defaultSegmentBytes = 64 << 20
	minPage             = 4096

	// The backlog is the uncompressed size of the appended records that are not yet completely
	// written to the file. maxBacklog is its default limit. It is large enough that a device pause
	// of 100 ms, which is common, does not stall a writer that appends 50 MB/s.
	maxBacklog = 8 << 20
	// largeRecord is the length at which Append writes a record itself instead of queueing it.
	largeRecord = 256 << 10
	// maxWriteTrigger is the backlog at which the background goroutine starts a write, unless half
	// of the limit is less.
	maxWriteTrigger = 512 << 10

	syncEvery = 450 * time.Millisecond // age at which PerSecond commits are synced
	syncLimit = time.Second            // age at which a PerSecond commit blocks
	writeIdle = 500 * time.Millisecond // age at which None commits are written

	// lastPrefixBytes is the number of leading bytes of the last record that the log keeps for
	// Options.Padding.
	lastPrefixBytes = 64
)

// Log is a write-ahead log. The package comment states which methods may be called concurrently.
type Log struct {
	opts Options
	page int64 // size and alignment of writes, in bytes
	// maxSyncs is the number of groups that may be syncing at once. It is 2 with direct I/O, so
	// that one group can write while the previous one waits for its sync. It is 1 with buffered
	// I/O, because the kernel reports a failed writeback to only one caller of fdatasync.
	maxSyncs int
	backlog  backlogFile
	warnOnce sync.Once // about the backlog file

	currentBytes atomic.Int64 // segment.written of the current segment; changed under mu

	mu        sync.Mutex // guards the fields below and those of segment and group
	stageCond *sync.Cond // broadcast when writing, syncing or err changes

	segs     []*segment     // unreleased or unfinished segments, ascending; the last receives appends
	recycled []recycledFile // files of released segments, available for reuse
	writing  bool           // a goroutine owns the write stage
	syncing  int            // number of groups that hold a sync slot

	pending  *group   // group that new commits join; its leader is waiting for the write stage
	inflight []*group // sync groups that are writing or syncing, oldest first
	synced   Position // all records up to this position are durable
	// concurrent is true if the last group that finished had several commits or overlapped another.
	concurrent bool

	unwritten      int64     // the backlog in bytes; see maxBacklog
	writtenBytes   int64     // total size of the records that have left the backlog
	unwrittenSince time.Time // time of the oldest None commit that may be unwritten, or zero
	unsyncedSince  time.Time // time of the oldest PerSecond commit not in an in-flight group, or zero

	// Only the owner of the write stage may use the following fields.
	last       [lastPrefixBytes]byte // prefix of the last record that was framed
	lastLen    int
	scratch    []byte // buffer for compression output
	backoff    compressionBackoff
	spareQueue []queuedRecord // backing array of a drained queue, kept for reuse

	err     error // first I/O error; never cleared
	closed  bool
	metrics Metrics

	kick   chan struct{} // wakes the background goroutine
	quit   chan struct{}
	bgDone chan struct{}
}

// Create creates segment num and returns a log that appends to it. When Create returns, the file
// exists and its directory entry is durable. If first is not nil, it becomes the first record. Like
// any other record, it is durable only after a Commit.
func Create(opts Options, num uint64, first []byte) (*Log, error) {
	l, err := create(opts, num, first)
	if err != nil {
		return nil, fmt.Errorf("create log %d: %w", num, err)
	}
	go l.background()
	return l, nil
}

// create is like Create, but does not start the background goroutine.
func create(opts Options, num uint64, first []byte) (*Log, error) {
	if opts.FS == nil || opts.FileName == nil || opts.Padding == nil {
		return nil, errors.New("invalid wal.Options: FS, FileName and Padding are required")
	}
	if opts.MinPadding < 0 || opts.MinPadding > minPage/2 {
		return nil, fmt.Errorf("invalid wal.Options: MinPadding is %d, want 0 to %d", opts.MinPadding, minPage/2)
	}
	if opts.SegmentBytes <= 0 {
		opts.SegmentBytes = defaultSegmentBytes
	}
	if opts.Remove == nil {
		opts.Remove = opts.FS.Remove
	}
	if opts.Logger == nil {
		opts.Logger = slog.New(slog.DiscardHandler)
	}
	if opts.Now == nil {
		opts.Now = time.Now
	}
	l := &Log{
		opts:     opts,
		page:     minPage,
		maxSyncs: 1,
		kick:     make(chan struct{}, 1),
		quit:     make(chan struct{}),
		bgDone:   make(chan struct{}),
	}
	l.stageCond = sync.NewCond(&l.mu)
	l.backlog.opts = &l.opts
	s := l.newSegment(num)
	if err := l.makeFile(s, nil); err != nil {
		return nil, err
	}
	if s.file.Direct() {
		l.page, l.maxSyncs = max(minPage, int64(s.file.Alignment())), 2
	}
	if l.page > record.BlockSize {
		_ = s.file.Close() // nothing was written
		return nil, fmt.Errorf("%s: the device requires direct I/O in units of %d bytes, but the log supports at most %d", s.path, l.page, record.BlockSize)
	}
	l.segs = []*segment{s}
	l.metrics.Segments = 1
	l.synced = Position{Segment: num}
	if first != nil {
		l.add(first, PerWrite)
	}
	return l, nil
}

func (l *Log) path(num uint64) string { return path.Join(l.opts.Dir, l.opts.FileName(num)) }

func (l *Log) current() *segment { return l.segs[len(l.segs)-1] }

// Append adds rec to the log and returns the position just after it. p is the strictest policy with
// which the caller will commit the record. Append does not retain rec.
//
// Append normally only buffers the record. It waits for a write if the record has 256 KiB or more,
// if the backlog exceeds its limit, or if the backlog file cannot take the record.
func (l *Log) Append(rec []byte, p Policy) (Position, error) {
	pos, id, written, err := l.append(rec, p)
	if err != nil || p == PerWrite || id <= written || l.opts.BacklogPath == "" {
		return pos, err
	}
	if err := l.backlog.add(rec, pos, id, written); err != nil {
		if !errors.Is(err, errNoFreeSlots) {
			l.warnOnce.Do(func() {
				l.opts.Logger.Warn("cannot use the backlog file, so unsynced writes wait for the disk", "err", err)
			})
		}
		return pos, l.Flush()
	}
	return pos, nil
}

// append is Append without the backlog file. id and written are as in backlogFile.add.
func (l *Log) append(rec []byte, p Policy) (pos Position, id, written int64, err error) {
	limit := l.backlogLimit()
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return pos, 0, 0, err
	}
	if len(rec) < largeRecord {
		l.add(rec, p)
	} else if err := l.appendLarge(rec, p); err != nil {
		return pos, 0, 0, err
	}
	pos, id = l.current().end(), l.writtenBytes+l.unwritten
	if l.unwritten >= writeTrigger(limit) {
		l.wake()
	}
	if l.unwritten > limit {
		err = l.drain(limit)
	}
	return pos, id, l.writtenBytes, err
}

// add queues a record that is shorter than largeRecord and updates the metrics.
func (l *Log) add(rec []byte, p Policy) {
	l.metrics.Records++
	l.metrics.RecordBytes += uint64(len(rec))
	l.enqueue(l.current(), rec, p)
}

// drain writes records until the backlog is within limit. The caller holds l.mu, which drain
// releases during I/O.
func (l *Log) drain(limit int64) error {
	l.metrics.Stalls++
	start := l.opts.Now()
	for l.unwritten > limit {
		g := &group{}
		l.runGroup(g)
		if g.err != nil {
			return g.err
		}
	}
	d := l.opts.Now().Sub(start)
	l.metrics.StallTime += d
	l.metrics.LongestStall = max(l.metrics.LongestStall, d)
	return nil
}

// backlogLimit returns the backlog above which Append blocks.
func (l *Log) backlogLimit() int64 {
	if l.opts.MaxBacklog == nil {
		return maxBacklog
	}
	return min(maxBacklog, l.opts.MaxBacklog())
}

// writeTrigger returns the backlog at which a background write starts.
func writeTrigger(limit int64) int64 { return min(maxWriteTrigger, limit/2) }

// appendLarge frames and writes a large record incrementally, because the record may exceed the
// backlog limit. It owns the write stage throughout, so that no other goroutine can insert padding
// between the record's fragments.
func (l *Log) appendLarge(rec []byte, p Policy) error {
	if err := l.acquireWriteStage(false); err != nil {
		return err
	}
	defer l.releaseWriteStage()
	l.metrics.Records++
	l.metrics.RecordBytes += uint64(len(rec))
	s := l.current()
	l.frameQueue(s)
	err := l.frame(s, rec, p == PerWrite, func() error {
		if s.tail-s.written < maxWriteTrigger {
			return nil
		}
		return l.write(s, s.tail-s.tail%l.page, false)
	})
	if err == nil {
		s.records++
		l.pad(s)
		err = l.write(s, s.tail, false)
	}
	if err != nil {
		return l.fail(err)
	}
	return nil
}

// Rotate seals the current segment and starts segment num, which must be greater than the current
// number. If first is not nil, it becomes the new segment's first record.
//
// Rotate performs no I/O. The next goroutine that writes, at the latest the background goroutine,
// syncs the old segment and creates the new file. An error from that work is sticky.
func (l *Log) Rotate(num uint64, first []byte) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	cur := l.current()
	if num <= cur.num {
		return fmt.Errorf("rotate log %d to %d: the new segment number must be greater than the current one", cur.num, num)
	}
	cur.sealed = true
	l.currentBytes.Store(0)
	l.segs = append(l.segs, l.newSegment(num))
	l.metrics.Segments++
	if first != nil {
		l.add(first, PerWrite)
	}
	l.wake()
	return nil
}

// Segments returns the numbers of the unreleased segments in ascending order. The last is the
// current segment.
func (l *Log) Segments() []uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	nums := make([]uint64, 0, len(l.segs))
	for _, s := range l.segs {
		if !s.released {
			nums = append(nums, s.num)
		}
	}
	return nums
}

// Err returns the sticky error, or nil if the log has not failed.
func (l *Log) Err() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.err
}

// Metrics returns a snapshot of the log's counters.
func (l *Log) Metrics() Metrics {
	l.mu.Lock()
	defer l.mu.Unlock()
	m := l.metrics
	m.Backlog = l.unwritten
	return m
}

// Flush writes all records appended before the call to the file, so that a Reader can find them. It
// does not sync them.
func (l *Log) Flush() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := l.checkUsable(); err != nil {
		return err
	}
	g := &group{}
	l.runGroup(g)
	return g.err
}

// End returns the position just after the last appended record.
func (l *Log) End() Position {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current().end()
}

// Tail returns the number of the last segment and the length of its file in bytes. The caller may
// use it only after Close has returned nil.
func (l *Log) Tail() (segment uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.current().num, l.current().tail
}

// Synced returns the last segment that has durable records, and the file offset at which they end,
// including their padding. The offset is 0 if that segment has been removed.
func (l *Log) Synced() (segment uint64, bytes int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, s := range l.segs {
		if s.num == l.synced.Segment {
			bytes = s.synced
		}
	}
	return l.synced.Segment, bytes
}

// SyncAll makes all records appended before the call durable.
func (l *Log) SyncAll() error {
	l.mu.Lock()
	pos := l.current().end()
	if err := l.checkUsable(); err != nil {
		l.mu.Unlock()
		return err
	}
	return l.syncTo(pos)
}

// Close writes and syncs all records, truncates each file to its logical end, stops the background
// goroutine, and removes the backlog file and the files kept for recycling. If the log has failed,
// Close writes nothing, keeps a backlog file that is still needed, and returns the sticky error.
func (l *Log) Close() error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return ErrClosed
	}
	l.closed = true
	l.mu.Unlock()
	close(l.quit)
	<-l.bgDone
	return l.shutdown()
}

// shutdown is the part of Close that runs after the background goroutine has exited.
func (l *Log) shutdown() error {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	l.current().sealed = true
	if err := l.acquireWriteStage(false); err == nil {
		l.releaseWriteStage()
	}
	for l.writing || l.syncing > 0 {
		l.stageCond.Wait()
	}
	for _, s := range l.segs {
		s.close()
	}
	for _, f := range l.recycled {
		if err := l.opts.Remove(f.path); err != nil {
			l.opts.Logger.Warn("could not remove a WAL file that was kept for recycling", "file", f.path, "err", err)
		}
	}
	l.recycled = nil
	if err := l.backlog.close(l.writtenBytes, false); err != nil {
		l.opts.Logger.Warn("could not remove the backlog file", "err", err)
	}
	return l.err
}

// checkUsable returns the sticky error if the log has failed, ErrClosed if it is closed, and nil
// otherwise.
func (l *Log) checkUsable() error {
	if l.err != nil {
		return l.err
	}
	if l.closed {
		return ErrClosed
	}
	return nil
}

// fail records err as the sticky error unless one is already set. It returns the sticky error.
func (l *Log) fail(err error) error {
	if l.err == nil {
		l.err = err
		l.opts.Logger.Error("write-ahead log failed", "err", err)
		if l.opts.OnFail != nil {
			go l.opts.OnFail()
		}
		l.stageCond.Broadcast()
	}
	return l.err
}

// wake signals the background goroutine to run tick. It does not block.
func (l *Log) wake() {
	select {
	case l.kick <- struct{}{}:
	default:
	}
}
