package wal

import (
	"math/rand/v2"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

func withBacklogFile(o Options, fsys vfs.FS) Options {
	o.BacklogFS, o.BacklogPath = fsys, path.Join(o.Dir, "backlog")
	return o
}

// requireSurvives checks that segment 7 and the backlog file together have the records 1 to n.
func requireSurvives(t *testing.T, fsys vfs.FS, n uint64) {
	t.Helper()
	recs, _ := readSegment(t, fsys, 7)
	last := uint64(len(recs))
	backlog, err := ReadBacklog(fsys, path.Join(testDir, "backlog"))
	require.NoError(t, err)
	for _, rec := range backlog {
		if seqOf(rec.Data) == last+1 {
			require.Equal(t, recordOf(last+1, len(rec.Data)), rec.Data)
			last++
		}
	}
	require.Equal(t, n, last)
}

// TestKillLosesNothing appends records of all sizes, and also runs with a backlog file that fails.
func TestKillLosesNothing(t *testing.T) {
	for _, failing := range []bool{false, true} {
		m, rng := newMem(t), rand.New(rand.NewPCG(5, 9))
		fault := vfs.NewFault(m)
		if failing {
			fault.Add(vfs.Rule{Ops: vfs.OpWrite | vfs.OpPreallocate, Forever: true, Match: func(vfs.Op, string) bool { return rng.IntN(5) == 0 }})
		}
		l := newManualLog(t, withBacklogFile(withSmallBacklog(testOptions(m)), fault), 7)
		for seq := uint64(1); seq <= 300; seq++ {
			size := 32 + rng.IntN([]int{100, 100, 100, 100, 5000, 5000, 40_000, 300_000}[rng.IntN(8)])
			appendCommit(t, l, recordOf(seq, size), []Policy{None, None, None, PerSecond}[rng.IntN(4)])
			if rng.IntN(20) == 0 {
				l.tick()
				require.NoError(t, l.Trim())
			}
			if seq%7 == 0 {
				requireSurvives(t, m.CrashKeepAll(), seq)
			}
		}
		require.NoError(t, l.shutdown())
		_, err := m.Stat(l.opts.BacklogPath)
		require.Error(t, err, "the file must be removed")
	}
}

// TestBacklogFileStaysSmall checks that a log that keeps up reuses the start of the file.
func TestBacklogFileStaysSmall(t *testing.T) {
	m := newMem(t)
	l := newManualLog(t, withBacklogFile(testOptions(m), m), 7)
	for seq := uint64(1); seq <= 8000; seq++ {
		appendCommit(t, l, recordOf(seq, 1000), None)
		l.tick()
	}
	require.LessOrEqual(t, len(l.backlog.lastRecord)*slotBytes, 2*maxWriteTrigger)
	require.NoError(t, l.shutdown())
}

// TestChunksFitBacklog checks that a log with a small backlog holds correspondingly small buffers.
func TestChunksFitBacklog(t *testing.T) {
	for _, limit := range []int64{64 << 10, 200 << 10} {
		m, rng := newMem(t), rand.New(rand.NewPCG(5, 9))
		o := testOptions(m)
		o.MaxBacklog = func() int64 { return limit }
		l := newManualLog(t, o, 7)
		const records = 500
		for seq := uint64(1); seq <= records; seq++ {
			appendCommit(t, l, recordOf(seq, 32+rng.IntN(20_000)), []Policy{None, None, None, PerWrite}[rng.IntN(4)])
			l.tick()
			held := 0
			for _, chunk := range l.current().chunks {
				held += cap(chunk)
			}
			require.LessOrEqual(t, int64(held), 2*limit)
		}
		require.NoError(t, l.Close())
		requireSurvives(t, m, records)
	}
}
