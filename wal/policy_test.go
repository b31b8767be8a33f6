package wal

import (
	"bytes"
	"io"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/base/zstd"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestPerSecond steps through the PerSecond policy with a fake clock.
func TestPerSecond(t *testing.T) {
	f := vfs.NewFault(newMem(t))
	syncs := f.Add(vfs.Rule{Ops: vfs.OpSync})
	writes := f.Add(vfs.Rule{Ops: vfs.OpWrite})
	c := newClock()
	opts := testOptions(f)
	opts.Now = c.Now
	l := newManualLog(t, opts, 7)

	appendCommit(t, l, recordOf(1, 100), PerSecond)
	require.Equal(t, syncEvery, l.tick(), "the next tick must be scheduled for when the sync is due")
	c.advance(syncEvery - 1)
	l.tick()
	require.Zero(t, writes.Calls())
	c.advance(1)
	require.Zero(t, l.tick(), "after the sync, an idle log needs no further tick")
	require.Equal(t, 1, writes.Calls())
	require.Equal(t, 1, syncs.Calls())

	// If the background goroutine never runs, the first commit past the limit performs the sync.
	appendCommit(t, l, recordOf(2, 100), PerSecond)
	c.advance(syncLimit - 1)
	appendCommit(t, l, recordOf(3, 100), PerSecond)
	require.Equal(t, 1, syncs.Calls())
	c.advance(1)
	appendCommit(t, l, recordOf(4, 100), PerSecond)
	require.Equal(t, 2, syncs.Calls())

	// A sync for a PerWrite commit also covers earlier PerSecond commits.
	c.advance(syncEvery)
	appendCommit(t, l, recordOf(5, 100), PerSecond)
	appendCommit(t, l, recordOf(6, 100), PerWrite)
	require.Equal(t, 3, syncs.Calls())
	c.advance(time.Hour)
	require.Zero(t, l.tick())
	require.Equal(t, 3, syncs.Calls())
	require.NoError(t, l.shutdown())
}

// TestPerSecondWaitsForInflightSync checks that a PerSecond commit blocks if the sync that covers
// the oldest commit takes longer than a second.
func TestPerSecondWaitsForInflightSync(t *testing.T) {
	g := newSyncGate(newMem(t))
	c := newClock()
	opts := testOptions(g)
	opts.Now = c.Now
	l := newManualLog(t, opts, 7)
	appendCommit(t, l, recordOf(1, 100), PerSecond)
	c.advance(syncEvery)
	ticked := make(chan struct{})
	go func() {
		l.tick()
		close(ticked)
	}()
	first := g.await(0)
	appendCommit(t, l, recordOf(2, 100), PerSecond)
	c.advance(syncLimit)
	pos, err := l.Append(recordOf(3, 100), PerWrite)
	require.NoError(t, err)
	done := make(chan error, 1)
	go func() { done <- l.Commit(pos, PerSecond) }()
	time.Sleep(5 * time.Millisecond)
	require.Empty(t, done)
	g.stopBlocking() // record 2 is also overdue by now and needs a second sync
	first <- nil
	require.NoError(t, <-done)
	<-ticked
	require.False(t, Position{7, 2}.After(l.synced), "record 2 must be durable")
	require.NoError(t, l.shutdown())
}

// TestNone checks that the None policy never syncs, and that it writes once the backlog is large
// enough or old enough.
func TestNone(t *testing.T) {
	m := newMem(t)
	f := vfs.NewFault(m)
	syncs := f.Add(vfs.Rule{Ops: vfs.OpSync})
	writes := f.Add(vfs.Rule{Ops: vfs.OpWrite})
	c := newClock()
	opts := testOptions(f)
	opts.Now = c.Now
	l := newManualLog(t, opts, 7)
	want := [][]byte{recordOf(1, 100)}
	appendCommit(t, l, want[0], None)
	require.Equal(t, writeIdle, l.tick())
	require.Zero(t, writes.Calls())
	c.advance(writeIdle)
	require.Zero(t, l.tick())
	require.Equal(t, 1, writes.Calls())
	requireRecords(t, m.CrashKeepAll(), 7, want)

	for seq := uint64(2); l.unwritten < maxWriteTrigger; seq++ {
		want = append(want, recordOf(seq, 10_000))
		appendCommit(t, l, want[len(want)-1], None)
	}
	require.Zero(t, l.tick())
	require.Zero(t, l.Metrics().Backlog, "a kill after a background write must leave no torn record")
	requireRecords(t, m.CrashKeepAll(), 7, want)
	require.Zero(t, syncs.Calls())

	// After a rotation, the background goroutine syncs the sealed segment.
	require.NoError(t, l.Rotate(8, nil))
	require.Zero(t, syncs.Calls())
	l.tick()
	require.Equal(t, 1, syncs.Calls())
	requireRecords(t, m.CrashLoseUnsynced(), 7, want)
	require.NoError(t, l.shutdown())
}

const smallBacklog = 1 << 20

func withSmallBacklog(o Options) Options {
	o.MaxBacklog = func() int64 { return smallBacklog }
	return o
}

// TestBacklogBound checks that Append enforces the backlog limit without the background goroutine.
// The limit counts uncompressed bytes, however well the records compress.
func TestBacklogBound(t *testing.T) {
	for _, noise := range []int{1 << 30, 10_000, 40} {
		m := newMem(t)
		l := newManualLog(t, withSmallBacklog(testOptions(m)), 7)
		var want [][]byte
		rng := rand.New(rand.NewPCG(3, 4))
		for i := range 300 {
			size := 32 + rng.IntN(40_000)
			if i%150 == 149 {
				size = 3 << 20
			}
			rec := recordOf(uint64(i+1), size)
			clear(rec[min(len(rec), noise):])
			want = append(want, rec)
			appendCommit(t, l, rec, None)
			require.LessOrEqual(t, len(l.current().chunks), smallBacklog/int(l.current().chunkBytes)+3)
			if i%10 > 0 {
				continue
			}
			// Only the backlog is missing from the segment.
			lost := int64(0)
			recs, _ := readSegment(t, m.CrashKeepAll(), 7)
			for _, rec := range want[len(recs):] {
				lost += int64(len(rec))
			}
			require.LessOrEqual(t, lost, int64(1<<20), "noise %d, record %d", noise, i)
		}
		require.NotZero(t, l.Metrics().Stalls)
		require.NoError(t, l.shutdown())
		requireRecords(t, m, 7, want)
	}
}

// TestBacklogBoundWhileWriting appends while a write is blocked. The records in that write must
// still count toward the backlog.
func TestBacklogBoundWhileWriting(t *testing.T) {
	fault := vfs.NewFault(newMem(t))
	l := newManualLog(t, withSmallBacklog(testOptions(fault)), 7)
	reached, open := make(chan struct{}, 1000), make(chan struct{})
	fault.SetSleep(func(time.Duration) {
		reached <- struct{}{}
		<-open
	})
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Delay: 1, Forever: true})
	var acked atomic.Int64
	written, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		for seq := uint64(1); seq <= 200; seq++ {
			rec := recordOf(seq, 10_000)
			clear(rec[1000:])
			pos, err := l.Append(rec, None)
			if err == nil {
				err = l.Commit(pos, None)
			}
			if err != nil {
				t.Error(err)
				return
			}
			if n := acked.Add(int64(len(rec))); n >= maxWriteTrigger && n < maxWriteTrigger+10_000 {
				go l.tick()
				<-reached
				close(written)
			}
		}
	}()
	<-written
	await(l, func() bool { return l.metrics.Stalls > 0 })
	require.LessOrEqual(t, acked.Load(), int64(1<<20))
	close(open)
	<-done
	require.NoError(t, l.shutdown())
}

// TestStoppedDevice checks that PerSecond commits continue while the device is unresponsive, until
// the backlog reaches maxBacklog.
func TestStoppedDevice(t *testing.T) {
	fault := vfs.NewFault(newMem(t))
	c := newClock()
	opts := testOptions(fault)
	opts.Now = c.Now
	l := newManualLog(t, opts, 7)
	reached, open := make(chan struct{}, 1000), make(chan struct{})
	fault.SetSleep(func(time.Duration) {
		reached <- struct{}{}
		<-open
	})
	fault.Add(vfs.Rule{Ops: vfs.OpWrite, Delay: 1, Forever: true})
	var want [][]byte
	add := func() {
		want = append(want, recordOf(uint64(len(want)+1), 10_000))
		appendCommit(t, l, want[len(want)-1], PerSecond)
	}
	for l.Metrics().Backlog < maxWriteTrigger {
		add()
	}
	ticked := make(chan struct{})
	go func() {
		l.tick()
		close(ticked)
	}()
	<-reached
	for l.Metrics().Backlog < maxBacklog-20_000 {
		add()
	}
	require.Zero(t, l.Metrics().Stalls)
	appended := make(chan struct{})
	go func() {
		defer close(appended)
		for range 4 {
			add()
		}
	}()
	await(l, func() bool { return l.metrics.Stalls == 1 })
	close(open)
	<-appended
	<-ticked
	require.NoError(t, l.shutdown())
	requireRecords(t, fault, 7, want)
}

// TestBackground checks that the real background goroutine eventually writes or syncs a record. It
// does not check the timing.
func TestBackground(t *testing.T) {
	for _, p := range []Policy{PerSecond, None} {
		m := newMem(t)
		l, err := Create(testOptions(m), 7, nil)
		require.NoError(t, err)
		appendCommit(t, l, recordOf(1, 100), p)
		require.Eventually(t, func() bool {
			after := m.CrashKeepAll()
			if p == PerSecond {
				after = m.CrashLoseUnsynced()
			}
			recs, _ := readSegment(t, after, 7)
			return len(recs) == 1
		}, time.Minute, 10*time.Millisecond)
		require.NoError(t, l.Close())
		require.ErrorIs(t, l.Close(), ErrClosed)
	}
}

// TestManyWriters appends and commits from 16 goroutines while the log rotates, and then reads all
// records back.
func TestManyWriters(t *testing.T) {
	m := newMem(t)
	opts := testOptions(m)
	opts.MaxRecycled = 0
	l, err := Create(opts, 7, nil)
	require.NoError(t, err)
	var mu sync.Mutex
	var order [][]byte
	first := map[uint64]int{7: 0}
	segment := uint64(7)
	var wg sync.WaitGroup
	for g := range 16 {
		rng := rand.New(rand.NewPCG(uint64(g), 1))
		wg.Go(func() {
			for i := range 60 {
				mu.Lock()
				rec := recordOf(uint64(len(order)+1), 32+rng.IntN(3000))
				pos, err := l.Append(rec, PerWrite)
				order = append(order, rec)
				if err == nil && g == 0 && i%20 == 19 {
					segment++
					first[segment] = len(order)
					err = l.Rotate(segment, nil)
				}
				mu.Unlock()
				if err == nil {
					err = l.Commit(pos, Policy(rng.IntN(3)))
				}
				if err != nil {
					t.Errorf("writer %d: %v", g, err)
					return
				}
				_ = l.Metrics()
			}
		})
	}
	wg.Wait()
	require.NoError(t, l.Close())
	for num := uint64(7); num <= segment; num++ {
		end, ok := first[num+1]
		if !ok {
			end = len(order)
		}
		if first[num] < end {
			requireRecords(t, m, num, order[first[num]:end])
		}
	}
	met := l.Metrics()
	require.EqualValues(t, len(order), met.Records)
	require.Greater(t, met.GroupedCommits, uint64(0))
}

// TestRecycledStaleRecords checks that a reader ignores stale records in a recycled file. They
// remain intact after the new records, and some start exactly at the offset that the reader tries
// next. The segment must end cleanly for any number of new records. To show that the test covers
// this case, it also reads the stale data with the old log number.
func TestRecycledStaleRecords(t *testing.T) {
	stale, garbage := 0, 0
	for n := range 40 {
		m := newMem(t)
		l := newManualLog(t, testOptions(m), 7)
		for i := range 60 {
			appendCommit(t, l, recordOf(uint64(i+1), 3000), []Policy{PerWrite, None}[n/2%2])
		}
		l.current().hadSyncWaiter = true // required for recycling
		require.NoError(t, l.Rotate(8, nil))
		appendCommit(t, l, recordOf(100, 100), PerWrite)
		require.NoError(t, l.Release(7))
		require.NoError(t, l.Rotate(9, nil))
		var want [][]byte
		for i := range n {
			want = append(want, recordOf(uint64(200+i), 3000))
			appendCommit(t, l, want[i], []Policy{PerWrite, None}[n%2])
		}
		require.NoError(t, l.Flush())
		if n > 0 {
			require.EqualValues(t, 1, l.Metrics().recycled)
			after := m.CrashKeepAll()
			requireRecords(t, after, 9, want)
			state := classifyTail(t, after, 9)
			stale, garbage = stale+state[0], garbage+state[1]
		}
		require.NoError(t, l.shutdown())
	}
	require.NotZero(t, stale, "no segment ended at the start of a stale record, so that case was not tested")
	require.NotZero(t, garbage, "no segment ended in the middle of a stale record, so that case was not tested")
}

// classifyTail inspects the bytes after the last record of an unfinished, recycled segment. It
// returns {1, 0} for an intact stale record, {0, 1} for other nonzero data and {0, 0} for zeros.
func classifyTail(t *testing.T, m vfs.FS, num uint64) (stale [2]int) {
	r, err := OpenReader(m, segmentPath(num), num)
	require.NoError(t, err)
	for err == nil {
		_, _, err = r.Next()
	}
	require.Equal(t, io.EOF, err)
	require.NoError(t, r.Close())
	f, err := m.Open(segmentPath(num), vfs.Direct)
	require.NoError(t, err)
	defer f.Close()
	end := r.End() + int64(record.TrailerLen(int(r.End()%record.BlockSize), true))
	b := make([]byte, record.BlockSize-end%record.BlockSize)
	require.NoError(t, vfs.ReadFullAt(f, b, end))
	old, err := record.NewLogReader(bytes.NewReader(b), "", 7).Next()
	if err == nil && compressed {
		old, err = zstd.DecompressFrames(nil, old, 1<<20)
	}
	if err == nil && seqOf(old) < 100 {
		return [2]int{1, 0}
	}
	if bytes.Count(b, []byte{0}) < len(b) {
		return [2]int{0, 1}
	}
	return [2]int{}
}

// TestRecycledTornRename crashes while a file is being recycled. The old records then survive under
// either the old or the new name. A reader must return them only under the old name.
func TestRecycledTornRename(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	appendCommit(t, l, recordOf(1, 3000), PerWrite)
	require.NoError(t, l.Rotate(8, nil))
	appendCommit(t, l, recordOf(2, 3000), PerWrite)
	require.NoError(t, l.Release(7))
	require.NoError(t, l.Rotate(9, batch.AppendLogHeader(nil, 3, 8, 2)))
	sawNew, sawOld := false, false
	m.SetSyncHook(func(op, name string) {
		if op != "syncdir" && op != "syncdir done" {
			return
		}
		for seed := range testenv.Seeds(t, uint64(10)) {
			after := m.Crash(rand.New(rand.NewPCG(seed, 0)))
			if recs, err := readSegment(t, after, 9); err == io.EOF {
				require.Empty(t, recs)
				sawNew = true
			} else {
				recs, err := readSegment(t, after, 7)
				require.Equal(t, io.EOF, err)
				require.Len(t, recs, 1)
				sawOld = true
			}
		}
	})
	appendCommit(t, l, recordOf(3, 3000), PerWrite)
	require.True(t, sawNew && sawOld)
	require.NoError(t, l.shutdown())
}
