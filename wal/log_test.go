package wal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"path"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/cambiumdb/cambium/internal/base/invariants"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// bothFormats runs all tests twice: once with plain records, and once with merged and compressed
// records.
type bothFormats struct{ m *testing.M }

var compressed bool

func (b bothFormats) Run() int {
	compressed = false
	code := b.m.Run()
	compressed = true
	return code | b.m.Run()
}

func TestMain(m *testing.M) { goleak.VerifyTestMain(bothFormats{m}) }

const testDir = "db"

func fileName(num uint64) string { return fmt.Sprintf("%06d.log", num) }

func segmentPath(num uint64) string { return path.Join(testDir, fileName(num)) }

func newMem(t testing.TB) *vfs.Mem {
	t.Helper()
	m := vfs.NewMem()
	require.NoError(t, m.MkdirAll(testDir))
	require.NoError(t, m.SyncDir("."))
	return m
}

func testOptions(fs vfs.FS) Options {
	opts := Options{
		FS: fs, Dir: testDir, FileName: fileName, SegmentBytes: 1 << 20, MaxRecycled: 2,
		Padding: batch.Padding, MinPadding: batch.MinPadding,
	}
	if compressed {
		opts.Compress, opts.Merge = true, batch.Merge
	}
	return opts
}

// clock is a fake clock that tests advance manually.
type clock struct {
	mu  sync.Mutex
	now time.Time
}

func newClock() *clock { return &clock{now: time.Unix(1_000_000, 0)} }

func (c *clock) Now() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.now
}

func (c *clock) advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.now = c.now.Add(d)
}

// newManualLog creates a log without the background goroutine. The test calls tick itself.
func newManualLog(t testing.TB, opts Options, num uint64) *Log {
	t.Helper()
	l, err := create(opts, num, nil)
	require.NoError(t, err)
	close(l.bgDone)
	return l
}

// recordOf returns a batch with one operation and the sequence number seq. The batch has exactly
// size bytes, and size must be at least 32.
func recordOf(seq uint64, size int) []byte {
	rep := make([]byte, batch.HeaderLen)
	batch.SetHeader(rep, seq, 1)
	key := binary.BigEndian.AppendUint64(nil, seq)
	for pad := range 3 {
		k := append(key, make([]byte, pad)...)
		n := size - batch.OpLen(ikey.KindSet, len(k), 0) - batch.HeaderLen
		for ; n >= 0 && batch.HeaderLen+batch.OpLen(ikey.KindSet, len(k), n) > size; n-- {
		}
		if n >= 0 && batch.HeaderLen+batch.OpLen(ikey.KindSet, len(k), n) == size {
			value := make([]byte, n)
			rng := rand.New(rand.NewPCG(seq, uint64(size)))
			mask := [3]byte{0xff, 0x03, 0}[seq%3] // vary the compressibility from random bytes to zeros
			for i := range value {
				value[i] = byte(rng.Uint32()) & mask
			}
			return batch.AppendOp(rep, ikey.KindSet, k, value)
		}
	}
	panic(fmt.Sprintf("cannot build a record of exactly %d bytes", size))
}

func seqOf(rec []byte) uint64 {
	seq, _, _ := batch.Header(rec)
	return seq
}

// rounds returns the number of repetitions for a randomized test. It is n, or about a quarter of n
// in builds that check invariants, which are much slower.
func rounds(n uint64) uint64 {
	if invariants.Enabled {
		return (n + 3) / 4
	}
	return n
}

// readSegment returns the records of a segment, except padding, and the error that ended the read.
func readSegment(t testing.TB, fs vfs.FS, num uint64) (recs [][]byte, err error) {
	t.Helper()
	r, err := OpenReader(fs, segmentPath(num), num)
	if err != nil {
		return nil, err
	}
	r.ParseSyncMark = batch.ParseSyncMark
	defer func() { require.NoError(t, r.Close()) }()
	for {
		rec, _, err := r.Next()
		if err != nil {
			return recs, err
		}
		if !batch.IsPadding(rec) {
			recs = append(recs, split(bytes.Clone(rec))...)
		}
	}
}

// split reverses batch.Merge for batches that had one operation each.
func split(rec []byte) (recs [][]byte) {
	seq, count, ok := batch.Header(rec)
	if !ok || count < 2 {
		return [][]byte{rec}
	}
	r, err := batch.NewReader(rec)
	for err == nil {
		var op batch.Op
		var more bool
		if op, more, err = r.Next(); err == nil && !more {
			return recs
		}
		one := make([]byte, batch.HeaderLen)
		batch.SetHeader(one, seq+uint64(len(recs)), 1)
		recs = append(recs, batch.AppendOp(one, op.Kind, op.Key, op.Value))
	}
	panic(err)
}

// requireRecords checks that a segment holds exactly want and ends cleanly.
func requireRecords(t testing.TB, fs vfs.FS, num uint64, want [][]byte) {
	t.Helper()
	recs, err := readSegment(t, fs, num)
	require.Equal(t, io.EOF, err)
	require.Equal(t, len(want), len(recs), "segment %d", num)
	for i := range want {
		if !bytes.Equal(want[i], recs[i]) {
			t.Fatalf("segment %d record %d: %d bytes, want %d", num, i, len(recs[i]), len(want[i]))
		}
	}
}

func appendCommit(t testing.TB, l *Log, rec []byte, p Policy) Position {
	t.Helper()
	pos, err := l.Append(rec, p)
	require.NoError(t, err)
	require.NoError(t, l.Commit(pos, p))
	return pos
}

func TestWriteAndRead(t *testing.T) {
	m := newMem(t)
	l, err := Create(testOptions(m), 7, batch.AppendLogHeader(nil, 1, 3, 0))
	require.NoError(t, err)
	want := [][]byte{batch.AppendLogHeader(nil, 1, 3, 0)}
	for i, size := range []int{32, 100, 4000, 40_000, 200_000, 700_000, 3_000_000, 10 << 20, 33} {
		rec := recordOf(uint64(i+1), size)
		want = append(want, rec)
		appendCommit(t, l, rec, Policy(i%3))
	}
	require.NoError(t, l.Flush())
	requireRecords(t, m.CrashKeepAll(), 7, want)
	require.NoError(t, l.Close())
	requireRecords(t, m, 7, want)
	requireRecords(t, m.CrashLoseUnsynced(), 7, want)
	met := l.Metrics()
	require.EqualValues(t, len(want), met.Records)
	require.Zero(t, met.Backlog)
}

// TestCloseTruncatesFile checks that a closed segment ends exactly after its last record.
func TestCloseTruncatesFile(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	pos, err := l.Append(recordOf(1, 100), PerWrite)
	require.NoError(t, err)
	s := l.current()
	require.NoError(t, l.shutdown())
	info, err := m.Stat(segmentPath(7))
	require.NoError(t, err)
	require.Equal(t, s.tail, info.Size())
	require.EqualValues(t, framedLen(0, 100), info.Size())
	_, err = l.Append(nil, PerWrite)
	require.ErrorIs(t, err, ErrClosed)
	require.ErrorIs(t, l.Rotate(8, nil), ErrClosed)
	require.ErrorIs(t, l.Flush(), ErrClosed)
	require.NoError(t, l.Commit(pos, PerWrite), "Close made the record durable")
}

// framedLen returns the number of file bytes that a record of the given size occupies at offset at,
// if the log skips compression for it.
func framedLen(at, size int) (n int) {
	if compressed {
		size = zstd.StoredLen(size)
		if at == 0 {
			n = record.CompressionHeaderLen
		}
	}
	return n + fragmentsLen(at+n, size)
}

// fragmentsLen returns the length of the fragments for size bytes at offset at.
func fragmentsLen(at, size int) int {
	end := at
	for size > 0 {
		end += record.TrailerLen(end%record.BlockSize, true)
		n := fragmentPayloadLen(end, size)
		end += record.RecyclableHeaderLen + n
		size -= n
	}
	return end - at
}

// sizeForGap returns the size of a record at offset at whose first fragment would leave gap bytes
// in its page. If gap is too large for that, it is the second fragment.
func sizeForGap(at, gap int) int {
	const minSize = 32
	size := minSize + minPage - gap - framedLen(at, minSize)
	if size < minSize {
		size += minPage - record.RecyclableHeaderLen
	}
	return size
}

// TestPaddingPayloadLen checks every offset in a block. The padding must end at a page boundary and
// exceed the gap by at most one page.
func TestPaddingPayloadLen(t *testing.T) {
	for _, page := range []int{4096, 8192, 32768} {
		for at := range record.BlockSize {
			gap := (page - at%page) % page
			if gap == 0 || record.TrailerLen(at, true) == gap {
				continue
			}
			n := paddingPayloadLen(at, page, batch.MinPadding)
			framed := fragmentsLen(at, n)
			if (at+framed)%page != 0 || framed > gap+page || n < batch.MinPadding {
				t.Fatalf("page %d at %d gap %d: payload %d framed %d", page, at, gap, n, framed)
			}
		}
	}
}

// TestEveryGap ends a sync at every possible offset within a page, across all pages of a block, and
// reads the records back.
func TestEveryGap(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	var want [][]byte
	for gap := range 4096 {
		at := int(l.current().tail)
		require.Zero(t, at%4096)
		size := sizeForGap(at, gap)
		rec := recordOf(uint64(gap+1), size)
		want = append(want, rec)
		before := l.Metrics().paddingBytes
		appendCommit(t, l, rec, PerWrite)
		require.EqualValues(t, int(l.current().tail)-at-framedLen(at, size), l.Metrics().paddingBytes-before)
	}
	requireRecords(t, m, 7, want)
	requireRecords(t, m.CrashLoseUnsynced(), 7, want)
	require.NoError(t, l.shutdown())
	requireRecords(t, m, 7, want)
}

// blockPayload is the number of bytes of a record that fill a block.
const blockPayload = record.BlockSize / minPage * (minPage - record.RecyclableHeaderLen)

// TestEveryBlockGap ends a sync at each of the last 60 and the first 40 offsets of a block. At
// these offsets a header does not fit, or the padding spans two blocks.
func TestEveryBlockGap(t *testing.T) {
	for off := -60; off < 40; off++ {
		m := newMem(t)
		l := newManualLog(t, testOptions(m), 7)
		size := blockPayload + off
		want := [][]byte{recordOf(1, size), recordOf(2, 500)}
		appendCommit(t, l, want[0], PerWrite)
		requireRecords(t, m.CrashLoseUnsynced(), 7, want[:1])
		appendCommit(t, l, want[1], PerWrite)
		requireRecords(t, m.CrashLoseUnsynced(), 7, want)
		require.NoError(t, l.shutdown())
	}
}

// TestPagesAreWrittenOnce checks that no page is written with records twice, under any mix of
// policies.
func TestPagesAreWrittenOnce(t *testing.T) {
	m := newMem(t)
	w := &pageTracker{FS: m, pages: map[string]int{}}
	l := newManualLog(t, testOptions(w), 7)
	rng := rand.New(rand.NewPCG(1, 2))
	seq := uint64(0)
	for n := uint64(7); n < 10; n++ {
		for range 300 {
			seq++
			appendCommit(t, l, recordOf(seq, 32+rng.IntN(9000)), Policy(rng.IntN(3)))
			switch rng.IntN(10) {
			case 0:
				require.NoError(t, l.Flush())
			case 1:
				require.NoError(t, l.SyncAll())
			}
		}
		require.NoError(t, l.Rotate(n+1, nil))
	}
	require.NoError(t, l.shutdown())
	require.Empty(t, w.twice)
	require.NotEmpty(t, w.pages)
}

// pageTracker is a file system that records which pages are written with nonzero data more than
// once.
type pageTracker struct {
	vfs.FS
	mu    sync.Mutex
	pages map[string]int
	twice []string
}

func (w *pageTracker) Create(name string, mode vfs.Mode) (vfs.File, error) {
	f, err := w.FS.Create(name, mode)
	return &trackedFile{f, w}, err
}

type trackedFile struct {
	vfs.File
	w *pageTracker
}

func (f *trackedFile) WriteAt(p []byte, off int64) (int, error) {
	f.w.mu.Lock()
	for at := 0; at < len(p); at += 4096 {
		if bytes.Count(p[at:at+4096], []byte{0}) == 4096 {
			continue // zeros written ahead of the log
		}
		key := fmt.Sprintf("%s@%d", f.Name(), off+int64(at))
		f.w.pages[key]++
		if f.w.pages[key] > 1 {
			f.w.twice = append(f.w.twice, key)
		}
	}
	f.w.mu.Unlock()
	return f.File.WriteAt(p, off)
}

// TestUncontendedCost checks that an uncontended commit costs one write and one sync. A new file
// needs one extra write of zeros per 64 pages, and a recycled file needs none.
func TestUncontendedCost(t *testing.T) {
	f := vfs.NewFault(newMem(t))
	opts := testOptions(f)
	opts.SegmentBytes = 4 << 20
	l := newManualLog(t, opts, 7)
	writes := f.Add(vfs.Rule{Ops: vfs.OpWrite})
	syncs := f.Add(vfs.Rule{Ops: vfs.OpSync})
	const n = 512
	for i := range n {
		appendCommit(t, l, recordOf(uint64(i+1), 1000), PerWrite)
	}
	require.Equal(t, n, syncs.Calls())
	require.Equal(t, n+n/65+1, writes.Calls())
	require.NoError(t, l.Rotate(8, nil))
	appendCommit(t, l, recordOf(n+1, 1000), PerWrite)
	require.NoError(t, l.Release(7))
	require.NoError(t, l.Rotate(9, nil))
	appendCommit(t, l, recordOf(n+2, 1000), PerWrite)
	w, s := writes.Calls(), syncs.Calls()
	for i := range 400 {
		appendCommit(t, l, recordOf(uint64(n+3+i), 1000), PerWrite)
	}
	require.Equal(t, 400, writes.Calls()-w)
	require.Equal(t, 400, syncs.Calls()-s)
	met := l.Metrics()
	require.EqualValues(t, 1, met.recycled)
	require.EqualValues(t, writes.Calls(), met.writes)
	require.EqualValues(t, syncs.Calls(), met.Syncs)
	require.NoError(t, l.shutdown())
}

// TestOnWrite checks that Options.OnWrite reports every byte written.
func TestOnWrite(t *testing.T) {
	var reported uint64
	opts := testOptions(newMem(t))
	opts.OnWrite = func(n int64) { reported += uint64(n) }
	l := newManualLog(t, opts, 7)
	for i := range 100 {
		appendCommit(t, l, recordOf(uint64(i+1), 5000), Policy(i%3))
	}
	require.NoError(t, l.shutdown())
	met := l.Metrics()
	require.Equal(t, met.Bytes, reported)
	require.Greater(t, met.Bytes, met.RecordBytes+met.paddingBytes+met.zeroBytes)
	require.Less(t, met.Bytes, met.RecordBytes+met.paddingBytes+met.zeroBytes+100*30+4096)
}

// TestOnlySyncedSegmentsAreRecycled checks that the log keeps a released file only if a commit
// waited for a sync of it.
func TestOnlySyncedSegmentsAreRecycled(t *testing.T) {
	for _, p := range []Policy{PerWrite, PerSecond, None} {
		m := newMem(t)
		l := newManualLog(t, testOptions(m), 7)
		appendCommit(t, l, recordOf(1, 100), p)
		require.NoError(t, l.Rotate(8, nil))
		appendCommit(t, l, recordOf(2, 100), p)
		require.NoError(t, l.SyncAll())
		require.NoError(t, l.Release(7))
		names, err := m.List(testDir)
		require.NoError(t, err)
		require.Equal(t, p == PerWrite, len(names) == 2, "%s: %v", p, names)
		require.NoError(t, l.shutdown())
	}
}

func TestSegmentsAndRelease(t *testing.T) {
	m := newMem(t)
	opts := testOptions(m)
	opts.MaxRecycled = 1
	l := newManualLog(t, opts, 7)
	appendCommit(t, l, recordOf(1, 100), None)
	require.NoError(t, l.Rotate(8, nil))
	appendCommit(t, l, recordOf(2, 100), None)
	require.NoError(t, l.Rotate(9, nil))
	l.segs[0].hadSyncWaiter, l.segs[1].hadSyncWaiter = true, true
	require.Equal(t, []uint64{7, 8, 9}, l.Segments())
	require.Error(t, l.Release(9), "the current segment cannot be released")
	require.Error(t, l.Release(5))
	require.Error(t, l.Rotate(9, nil))

	// Segment 7 is not durable yet. It disappears from Segments immediately, but its file is
	// recycled only after it is finished.
	require.NoError(t, l.Release(7))
	require.Error(t, l.Release(7))
	require.Equal(t, []uint64{8, 9}, l.Segments())
	appendCommit(t, l, recordOf(3, 100), PerWrite)
	require.NoError(t, l.Release(8))
	names, err := m.List(testDir)
	require.NoError(t, err)
	require.Equal(t, []string{"000008.log", "000009.log"}, names, "segment 9 must reuse the file of segment 7")
	require.NoError(t, l.Rotate(10, nil))
	appendCommit(t, l, recordOf(4, 100), PerWrite)
	require.NoError(t, l.Release(9))
	require.NoError(t, l.Rotate(11, nil))
	require.NoError(t, l.Rotate(12, nil))
	require.NoError(t, l.SyncAll())
	require.NoError(t, l.Release(11), "segment 11 is empty and never had a file")
	require.NoError(t, l.shutdown())
	names, err = m.List(testDir)
	require.NoError(t, err)
	require.Equal(t, []string{"000010.log"}, names)
}

func TestOptionErrors(t *testing.T) {
	for _, breakIt := range []func(*Options){
		func(o *Options) { o.FS = nil },
		func(o *Options) { o.FileName = nil },
		func(o *Options) { o.Padding = nil },
		func(o *Options) { o.MinPadding = 5000 },
		func(o *Options) { o.Dir = "missing" },
	} {
		opts := testOptions(newMem(t))
		breakIt(&opts)
		_, err := Create(opts, 7, nil)
		require.Error(t, err)
	}
	m := newMem(t)
	m.SetDirect(65536)
	_, err := Create(testOptions(m), 7, nil)
	require.ErrorContains(t, err, "units of 65536 bytes")
}

// TestAlignments runs the log with various direct I/O alignments, and without direct I/O.
func TestAlignments(t *testing.T) {
	for _, unit := range []int{0, 512, 4096, 16384, 32768} {
		m := newMem(t)
		m.SetDirect(unit)
		l := newManualLog(t, testOptions(m), 7)
		var want [][]byte
		for i := range 200 {
			rec := recordOf(uint64(i+1), 32+i*97%9000)
			want = append(want, rec)
			appendCommit(t, l, rec, Policy(i%3))
		}
		require.NoError(t, l.SyncAll())
		requireRecords(t, m.CrashLoseUnsynced(), 7, want)
		require.NoError(t, l.shutdown())
		requireRecords(t, m, 7, want)
	}
}

func TestCommitBeyondEnd(t *testing.T) {
	l := newManualLog(t, testOptions(newMem(t)), 7)
	require.ErrorContains(t, l.Commit(Position{7, 100}, PerWrite), "record 100 of log 7: the position is past the last appended record, which is record 0")
	require.NoError(t, l.Commit(Position{7, 0}, PerWrite))
	require.NoError(t, l.shutdown())
}

func TestNoSpace(t *testing.T) {
	m := newMem(t)
	m.SetCapacity(3 << 20)
	l := newManualLog(t, testOptions(m), 7)
	var err error
	for i := 0; err == nil; i++ {
		var pos Position
		if pos, err = l.Append(recordOf(uint64(i+1), 50_000), PerWrite); err == nil {
			err = l.Commit(pos, PerWrite)
		}
	}
	require.ErrorIs(t, err, vfs.ErrNoSpace)
	require.ErrorIs(t, l.Err(), vfs.ErrNoSpace)
	require.True(t, errors.Is(l.shutdown(), vfs.ErrNoSpace))
}
