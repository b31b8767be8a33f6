package wal

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/record"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// crashModel drives a log in a crash test. It tracks which segment holds each record and which
// records the log has guaranteed to be durable.
type crashModel struct {
	mu       sync.Mutex
	seq      uint64            // sequence number of the last appended record
	first    map[uint64]uint64 // segment -> sequence number of its first record
	oldest   uint64            // oldest unreleased segment
	promised atomic.Uint64     // highest sequence number that must survive a crash
	acks     []ack             // PerSecond commits that are less than a second old
	policies []Policy          // policies that step chooses from
	clock    *clock
	rng      *rand.Rand
	next     uint64 // number of the next segment
	maxSize  int
	log      *Log
	errs     []error // failures of checks, which may run on any goroutine
	checks   int
	torn     int               // number of torn tails that the checks found
	outcomes map[[2]uint64]int // counts of (last recovered, last appended), to verify that crashes lose data
}

type ack struct {
	seq uint64
	at  time.Time
}

func newCrashModel(seed uint64, policies ...Policy) *crashModel {
	return &crashModel{
		first: map[uint64]uint64{7: 1}, oldest: 7, next: 8, policies: policies, clock: newClock(),
		rng: rand.New(rand.NewPCG(seed, 99)), maxSize: 6000, outcomes: map[[2]uint64]int{},
	}
}

// step performs one random operation on the log.
func (w *crashModel) step() error {
	switch w.rng.IntN(40) {
	case 0:
		return w.rotate()
	case 1:
		return w.log.Flush()
	case 2:
		return w.release()
	case 3:
		w.clock.advance(time.Duration(w.rng.IntN(700)) * time.Millisecond)
		w.log.tick()
		return w.log.Err()
	case 4:
		return w.log.Trim()
	}
	size := 32 + w.rng.IntN(200)
	if w.rng.IntN(4) == 0 {
		size = 32 + w.rng.IntN(w.maxSize)
	}
	policy := w.policies[w.rng.IntN(len(w.policies))]
	w.mu.Lock()
	rec := recordOf(w.seq+1, size)
	pos, err := w.log.Append(rec, policy)
	if err == nil {
		w.seq++
	}
	seq := w.seq
	w.mu.Unlock()
	if err != nil {
		return err
	}
	return w.commit(pos, seq, policy)
}

func (w *crashModel) commit(pos Position, seq uint64, p Policy) error {
	err := w.log.Commit(pos, p)
	if err != nil {
		return err
	}
	switch p {
	case PerWrite:
		w.promise(seq)
	case PerSecond:
		w.mu.Lock()
		now := w.clock.Now()
		w.acks = append(w.acks, ack{seq, now})
		for len(w.acks) > 0 && now.Sub(w.acks[0].at) > syncLimit {
			w.promise(w.acks[0].seq)
			w.acks = w.acks[1:]
		}
		w.mu.Unlock()
	}
	return nil
}

func (w *crashModel) promise(seq uint64) {
	for {
		old := w.promised.Load()
		if seq <= old || w.promised.CompareAndSwap(old, seq) {
			return
		}
	}
}

func (w *crashModel) rotate() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.log.Rotate(w.next, batch.AppendLogHeader(nil, w.seq+1, w.next-1, w.seq)); err != nil {
		return err
	}
	w.first[w.next] = w.seq + 1
	w.next++
	return nil
}

// release releases the oldest segment if all its records are guaranteed to be durable.
func (w *crashModel) release() error {
	w.mu.Lock()
	defer w.mu.Unlock()
	segs := w.log.Segments()
	if len(segs) < 2 || w.promised.Load()+1 < w.first[segs[1]] {
		return nil
	}
	w.oldest = segs[1]
	return w.log.Release(segs[0])
}

// check simulates three random crashes and verifies the log that each leaves. It may run while the
// log is in use.
func (w *crashModel) check(m *vfs.Mem, seed uint64) {
	// Load the guarantee before the crash. A record that becomes durable later need not survive.
	promised := w.promised.Load()
	for i := range uint64(3) {
		after := m.Crash(rand.New(rand.NewPCG(seed, i)))
		if err := w.recover(after, promised); err != nil {
			w.mu.Lock()
			w.errs = append(w.errs, fmt.Errorf("crash %d.%d: %w", seed, i, err))
			w.mu.Unlock()
		}
	}
}

// recover reads the segments as the engine would. It checks that they hold a prefix of the appended
// records that reaches at least the sequence number promised.
func (w *crashModel) recover(m *vfs.Mem, promised uint64) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.checks++
	expect := w.first[w.oldest]
	complete := true
	for num := w.oldest; num < w.next; num++ {
		recs, err := readAllRecords(m, num)
		switch {
		case errors.Is(err, fs.ErrNotExist) || err == io.EOF:
		case isTorn(err):
			w.torn++
		default:
			return fmt.Errorf("segment %d: %w", num, err)
		}
		if len(recs) > 0 && !complete {
			return fmt.Errorf("segment %d holds %d records, but the previous segment is incomplete and ends at record %d", num, len(recs), expect-1)
		}
		for _, rec := range recs {
			if _, count, _ := batch.Header(rec); count == 0 {
				if seqOf(rec) != w.first[num] {
					return fmt.Errorf("segment %d has a header with the wrong sequence number %d", num, seqOf(rec))
				}
				continue
			}
			if seqOf(rec) != expect {
				return fmt.Errorf("segment %d: record %d, want %d", num, seqOf(rec), expect)
			}
			expect++
		}
		if next, ok := w.first[num+1]; ok && expect != next {
			complete = false
		}
	}
	if expect <= promised {
		return fmt.Errorf("recovered records up to %d, but records up to %d were guaranteed durable", expect-1, promised)
	}
	w.outcomes[[2]uint64{expect - 1, w.seq}]++
	return nil
}

func isTorn(err error) bool {
	var torn *TornError
	return errors.As(err, &torn)
}

func readAllRecords(m vfs.FS, num uint64) (recs [][]byte, err error) {
	r, err := OpenReader(m, segmentPath(num), num)
	if err != nil {
		return nil, err
	}
	defer r.Close()
	r.ParseSyncMark = batch.ParseSyncMark
	for {
		rec, _, err := r.Next()
		if err != nil {
			return recs, err
		}
		if !batch.IsPadding(rec) {
			recs = append(recs, split(append([]byte(nil), rec...))...)
		}
	}
}

var crashPolicies = map[string][]Policy{
	"per-write":  {PerWrite},
	"per-second": {PerSecond},
	"none":       {None},
	"mixed":      {PerWrite, PerSecond, None, None},
}

// TestCrashAtEverySync simulates a power failure before and after every sync, and at random points
// between operations.
func TestCrashAtEverySync(t *testing.T) {
	for name, policies := range crashPolicies {
		t.Run(name, func(t *testing.T) {
			checks, torn, lossy := 0, 0, 0
			seeds := rounds(uint64(testenv.Size(6, 6, 12)))
			if name == "per-write" {
				seeds = max(1, seeds/3) // this policy syncs, and is therefore checked, at every step
			}
			for seed := range testenv.Seeds(t, seeds) {
				w := newCrashModel(seed, policies...)
				m := newMem(t)
				opts := testOptions(m)
				opts.SegmentBytes = 64 << 10
				opts.Now = w.clock.Now
				w.log = newManualLog(t, opts, 7)
				point := seed << 32
				m.SetSyncHook(func(op, file string) {
					point++
					// If the lock is held, check would deadlock; Rotate and Release do not sync.
					if w.mu.TryLock() {
						w.mu.Unlock()
						w.check(m, point)
					}
				})
				for range 150 {
					require.NoError(t, w.step())
					point++
					if w.rng.IntN(5) == 0 {
						w.check(m, point)
					}
				}
				require.NoError(t, w.log.shutdown())
				w.promise(w.seq)
				w.check(m, point+1)
				require.Empty(t, w.errs)
				checks, torn = checks+w.checks, torn+w.torn
				for k := range w.outcomes {
					if k[0] < k[1] {
						lossy++
					}
				}
			}
			// Make sure that the simulated crashes really lost and tore records.
			require.Greater(t, checks, int(40*seeds))
			if name != "per-write" {
				require.NotZero(t, torn)
			}
			require.NotZero(t, lossy)
		})
	}
}

// TestCrashWithManyWriters simulates power failures while concurrent writers commit with mixed
// policies, the background goroutine runs and two syncs are in flight.
func TestCrashWithManyWriters(t *testing.T) {
	for seed := range testenv.Seeds(t, rounds(4)) {
		w := newCrashModel(seed, PerWrite)
		m := newMem(t)
		opts := testOptions(m)
		opts.SegmentBytes = 64 << 10
		var err error
		w.log, err = Create(opts, 7, nil)
		require.NoError(t, err)
		var point atomic.Uint64
		m.SetSyncHook(func(op, file string) {
			if p := point.Add(1); p%3 == 0 && w.mu.TryLock() {
				w.mu.Unlock()
				w.check(m, seed<<32+p)
			}
		})
		var wg sync.WaitGroup
		for g := range 6 {
			rng := rand.New(rand.NewPCG(seed, uint64(g)))
			wg.Go(func() {
				for i := range 40 {
					w.mu.Lock()
					pos, err := w.log.Append(recordOf(w.seq+1, 32+rng.IntN(3000)), PerWrite)
					if err == nil {
						w.seq++
					}
					seq := w.seq
					w.mu.Unlock()
					if err == nil {
						err = w.commit(pos, seq, []Policy{PerWrite, PerWrite, None}[rng.IntN(3)])
					}
					if err == nil && g == 0 && i%10 == 9 {
						err = w.rotate()
					}
					if err != nil {
						w.mu.Lock()
						w.errs = append(w.errs, err)
						w.mu.Unlock()
					}
				}
			})
		}
		wg.Wait()
		m.SetSyncHook(nil)
		require.NoError(t, w.log.Close())
		w.promise(w.seq)
		w.check(m, seed)
		require.Empty(t, w.errs)
		require.NotZero(t, w.checks)
	}
}

// TestKill simulates a process crash, which preserves all written data, synced or not.
func TestKill(t *testing.T) {
	w := newCrashModel(5, PerWrite, None, None, None)
	m := newMem(t)
	opts := testOptions(m)
	opts.Now = w.clock.Now
	w.log = newManualLog(t, opts, 7)
	for range 2000 {
		require.NoError(t, w.step())
		if w.rng.IntN(50) == 0 {
			require.NoError(t, w.recover(m.CrashKeepAll(), w.promised.Load()))
		}
	}
	require.NoError(t, w.log.shutdown())
}

// TestPowerCutAfterRotate checks that a sync of a new segment also makes the previous segment
// durable. Otherwise a power failure would leave a gap in the log.
func TestPowerCutAfterRotate(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	appendCommit(t, l, recordOf(1, 5000), None)
	require.NoError(t, l.Flush())
	appendCommit(t, l, recordOf(2, 5000), None)
	require.NoError(t, l.Rotate(8, batch.AppendLogHeader(nil, 3, 7, 2)))
	appendCommit(t, l, recordOf(3, 500), PerWrite)
	after := m.CrashLoseUnsynced()
	requireRecords(t, after, 7, [][]byte{recordOf(1, 5000), recordOf(2, 5000)})
	requireRecords(t, after, 8, [][]byte{batch.AppendLogHeader(nil, 3, 7, 2), recordOf(3, 500)})
	require.NoError(t, l.shutdown())
}

// TestMarksTurnDamageIntoCorruption damages each page of a log that synced every record. Damage
// below the last sync mark must be reported as corruption. Damage to the last record cannot be
// distinguished from a torn write.
func TestMarksTurnDamageIntoCorruption(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	var ends []int64
	for i := range 20 {
		appendCommit(t, l, recordOf(uint64(i+1), 3000), PerWrite)
		ends = append(ends, l.current().tail)
	}
	for i := range ends {
		for j, damage := range []func([]byte){func(b []byte) { b[2000] ^= 1 }, func(b []byte) { clear(b) }} {
			at := ends[i] - 4096
			if i == 0 && j == 0 && compressed {
				at += record.CompressionHeaderLen // the compression record is intact
			}
			bad := m.CrashLoseUnsynced()
			f, err := bad.OpenReadWrite(segmentPath(7), vfs.Direct)
			require.NoError(t, err)
			page := vfs.AlignedBuffer(4096)
			_, err = f.ReadAt(page, ends[i]-4096)
			require.NoError(t, err)
			damage(page)
			_, err = f.WriteAt(page, ends[i]-4096)
			require.NoError(t, err)
			require.NoError(t, f.Close())
			recs, err := readAllRecords(bad, 7)
			require.Len(t, recs, i)
			ce, ok := corrupt.As(err)
			if i < len(ends)-1 {
				require.True(t, ok, "page %d: %v", i, err)
				require.Equal(t, at, ce.Offset)
			} else {
				require.False(t, ok, "last page: %v", err)
			}
		}
	}
	require.NoError(t, l.shutdown())
}

// TestHoleAfterTrailer covers a synced prefix that ends with a block's zero trailer. A zeroed page
// directly after the trailer is not below the sync mark, so it is a torn tail.
func TestHoleAfterTrailer(t *testing.T) {
	m := newMem(t)
	opts := testOptions(m)
	opts.Compress, opts.Merge = false, nil
	l := newManualLog(t, opts, 7)
	appendCommit(t, l, recordOf(1, blockPayload-record.RecyclableHeaderLen-6), None)
	appendCommit(t, l, []byte{1}, PerWrite) // only a record this short leaves a trailer
	require.EqualValues(t, 5, l.Metrics().paddingBytes)
	for i := range 2 {
		appendCommit(t, l, recordOf(uint64(i+2), 3000), None)
		require.NoError(t, l.Flush())
	}
	f, err := m.OpenReadWrite(segmentPath(7), vfs.Direct)
	require.NoError(t, err)
	_, err = f.WriteAt(vfs.AlignedBuffer(4096), record.BlockSize)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	recs, err := readSegment(t, m, 7)
	require.Len(t, recs, 2)
	require.True(t, isTorn(err), "%v", err)
	require.NoError(t, l.shutdown())
}

// TestHoleAboveMarks checks that unsynced pages that reached the disk out of order are reported as
// a torn tail.
func TestHoleAboveMarks(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, testOptions(m), 7)
	appendCommit(t, l, recordOf(1, 3000), PerWrite)
	for i := range 5 {
		appendCommit(t, l, recordOf(uint64(i+2), 3000), None)
		require.NoError(t, l.Flush())
	}
	f, err := m.OpenReadWrite(segmentPath(7), vfs.Direct)
	require.NoError(t, err)
	_, err = f.WriteAt(vfs.AlignedBuffer(4096), 8192)
	require.NoError(t, err)
	require.NoError(t, f.Close())
	r, err := OpenReader(m, segmentPath(7), 7)
	require.NoError(t, err)
	r.ParseSyncMark = batch.ParseSyncMark
	n := 0
	for err == nil {
		if _, _, err = r.Next(); err == nil {
			n++
		}
	}
	require.Equal(t, 4, n, "want two records and two padding records")
	var torn *TornError
	require.ErrorAs(t, err, &torn)
	require.EqualValues(t, 8192, torn.Offset)
	require.EqualValues(t, 8192, r.End())
	require.EqualValues(t, 4096, r.SyncedTo())
	require.NoError(t, r.Close())
	require.NoError(t, l.shutdown())
}
