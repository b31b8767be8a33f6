package raftstore

import (
	"encoding/hex"
	"flag"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	raftbench "github.com/hashicorp/raft/bench"
	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/engine"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// open opens the store in fs. It asks for SyncNone, which the store must override.
func open(t testing.TB, fs engine.FS) *Store {
	s, err := Open("raft", &engine.Options{FS: fs, Sync: engine.SyncNone, MemoryBudget: 64 << 20})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() }) // the test may have closed it
	return s
}

func requireBounds(t *testing.T, s *Store, wantFirst, wantLast uint64) {
	t.Helper()
	first, err := s.FirstIndex()
	require.NoError(t, err)
	last, err := s.LastIndex()
	require.NoError(t, err)
	require.Equal(t, []uint64{wantFirst, wantLast}, []uint64{first, last})
}

func TestNotFound(t *testing.T) {
	s := open(t, vfs.NewMem())
	requireBounds(t, s, 0, 0)
	require.Same(t, raft.ErrLogNotFound, s.GetLog(1, new(raft.Log)))
	_, err := s.Get([]byte("key"))
	require.EqualError(t, err, "not found")
	n, err := s.GetUint64([]byte("key"))
	require.EqualError(t, err, "not found")
	require.Zero(t, n)
	exists, err := raft.HasExistingState(s, s, raft.NewInmemSnapshotStore())
	require.NoError(t, err)
	require.False(t, exists)
}

// A node that took a failed read for an empty store could vote twice.
func TestFailedReadsAreErrors(t *testing.T) {
	s := open(t, vfs.NewMem())
	require.NoError(t, s.Set([]byte("key"), []byte("short")))
	_, err := s.GetUint64([]byte("key"))
	require.EqualError(t, err, `the value of "key" has 5 bytes, want a number of 8 bytes`)
	require.NoError(t, s.logs.Put(encodeUint64(1), []byte("\x86\xa5Ind"), nil))
	require.ErrorIs(t, s.GetLog(1, new(raft.Log)), engine.ErrCorruption)

	require.NoError(t, s.Close())
	require.ErrorIs(t, s.GetLog(2, new(raft.Log)), engine.ErrClosed)
	_, err = s.LastIndex()
	require.ErrorIs(t, err, engine.ErrClosed)
	_, err = s.GetUint64([]byte("other"))
	require.ErrorIs(t, err, engine.ErrClosed)
}

func TestComparatorIsRefused(t *testing.T) {
	_, err := Open(t.TempDir(), &engine.Options{Families: map[string]engine.FamilyOptions{"logs": {Comparator: engine.ReverseBytewise()}}})
	require.ErrorIs(t, err, engine.ErrInvalidArgument)
}

func TestEntriesRoundTrip(t *testing.T) {
	s := open(t, vfs.NewMem())
	logs := []*raft.Log{
		{Index: 1, Term: 2, Type: raft.LogConfiguration, Data: []byte("data"), Extensions: []byte("ext"), AppendedAt: time.Unix(1e9, 7).UTC()},
		{Index: 2, Data: []byte("more")},
		{Index: 256},
		{Index: math.MaxUint64, Term: math.MaxUint64, Data: make([]byte, engine.DefaultMaxValueBytes+1)},
	}
	require.NoError(t, s.StoreLogs(logs))
	var reused raft.Log
	var got []*raft.Log
	for _, log := range logs {
		require.NoError(t, s.GetLog(log.Index, &reused))
		got = append(got, new(reused))
	}
	require.Equal(t, logs, got)

	requireBounds(t, s, 1, math.MaxUint64)
	require.NoError(t, s.DeleteRange(3, 1))
	require.NoError(t, s.DeleteRange(256, math.MaxUint64))
	requireBounds(t, s, 1, 2)
}

// The entries are from a file of raft-boltdb v2.3.1, with its old and its new format for times.
func TestReadsBoltEntries(t *testing.T) {
	s := open(t, vfs.NewMem())
	want := raft.Log{Index: 7, Term: 3, Type: raft.LogBarrier, Data: []byte("data"), Extensions: []byte("ext"), AppendedAt: time.Unix(1e9, 7).UTC()}
	for _, text := range []string{
		"86aa417070656e6465644174af010000000eb32cc10000000007ffffa444617461a464617461aa457874656e73696f6e73a3657874a5496e64657807a45465726d03a45479706504",
		"86aa417070656e6465644174a80000001c3b9aca00a444617461a464617461aa457874656e73696f6e73a3657874a5496e64657807a45465726d03a45479706504",
	} {
		value, err := hex.DecodeString(text)
		require.NoError(t, err)
		require.NoError(t, s.logs.Put([]byte{0, 0, 0, 0, 0, 0, 0, 7}, value, nil))
		var got raft.Log
		require.NoError(t, s.GetLog(7, &got))
		require.Equal(t, want, got)
	}
}

// TestMatchesInmemStore applies the writes of a Raft node to a Store and to the reference store of
// package raft. The Store also goes through flushes, compactions and power failures.
func TestMatchesInmemStore(t *testing.T) {
	rng := rand.New(rand.NewPCG(1, 2))
	fs, model := vfs.NewMem(), raft.NewInmemStore()
	s, term := open(t, fs), []byte("CurrentTerm")
	require.NoError(t, s.SetUint64(term, 0))
	var first, last, highest uint64 = 1, 0, 0
	for step := range uint64(testenv.Size(200, 1500, 10000)) {
		write := func(raft.LogStore, raft.StableStore) error { return nil }
		switch op, cut := rng.IntN(20), first+rng.Uint64N(max(last+1-first, 1)); {
		case op < 8:
			var logs []*raft.Log
			for range 1 + rng.IntN(4) {
				last++
				logs = append(logs, &raft.Log{Index: last, Term: step, Data: fmt.Appendf(nil, "%*d", rng.IntN(6000), step)})
			}
			write = func(l raft.LogStore, _ raft.StableStore) error { return l.StoreLogs(logs) }
		case op < 12 && cut <= last:
			lo, hi := first, cut // after a snapshot
			if op < 10 {
				first = cut + 1
			} else {
				lo, hi, last = cut, last, cut-1 // after a conflict with the leader
			}
			write = func(l raft.LogStore, _ raft.StableStore) error { return l.DeleteRange(lo, hi) }
		case op < 14:
			write = func(_ raft.LogStore, c raft.StableStore) error { return c.SetUint64(term, step) }
		case op < 16:
			require.NoError(t, s.db.Flush())
		case op < 17:
			require.NoError(t, s.logs.Compact(nil, nil))
		default:
			fs = fs.Crash(rng)
			require.NoError(t, s.Close())
			s = open(t, fs)
		}
		require.NoError(t, write(s, s))
		require.NoError(t, write(model, model))

		highest = max(highest, last)
		requireSameLog(t, model, s, max(first, 20)-20, highest)
		want, _ := model.GetUint64(term)
		got, err := s.GetUint64(term)
		require.NoError(t, err)
		require.Equal(t, want, got, "step %d", step)
	}
}

// requireSameLog compares the bounds of the logs, and their entries from lo to hi.
func requireSameLog(t *testing.T, model *raft.InmemStore, s *Store, lo, hi uint64) {
	first, _ := model.FirstIndex()
	last, _ := model.LastIndex()
	requireBounds(t, s, first, last)
	for i := lo; i <= hi; i++ {
		var want, got raft.Log
		require.Equal(t, model.GetLog(i, &want), s.GetLog(i, &got), "index %d", i)
		require.Equal(t, want, got)
	}
}

// upstream lists the routines of package raft/bench, which is all that raft exports for stores.
var upstream = map[string]func(*testing.B, *Store){
	"FirstIndex":  func(b *testing.B, s *Store) { raftbench.FirstIndex(b, s) },
	"LastIndex":   func(b *testing.B, s *Store) { raftbench.LastIndex(b, s) },
	"GetLog":      func(b *testing.B, s *Store) { raftbench.GetLog(b, s) },
	"StoreLog":    func(b *testing.B, s *Store) { raftbench.StoreLog(b, s) },
	"StoreLogs":   func(b *testing.B, s *Store) { raftbench.StoreLogs(b, s) },
	"DeleteRange": func(b *testing.B, s *Store) { raftbench.DeleteRange(b, s) },
	"Set":         func(b *testing.B, s *Store) { raftbench.Set(b, s) },
	"Get":         func(b *testing.B, s *Store) { raftbench.Get(b, s) },
	"SetUint64":   func(b *testing.B, s *Store) { raftbench.SetUint64(b, s) },
	"GetUint64":   func(b *testing.B, s *Store) { raftbench.GetUint64(b, s) },
}

func BenchmarkUpstream(b *testing.B) {
	for _, name := range slices.Sorted(maps.Keys(upstream)) {
		b.Run(name, func(b *testing.B) {
			s, err := Open(b.TempDir(), nil)
			require.NoError(b, err)
			b.Cleanup(func() { require.NoError(b, s.Close()) })
			b.ResetTimer()
			upstream[name](b, s)
		})
	}
}

// TestUpstreamSuite runs each routine for a fixed number of iterations.
func TestUpstreamSuite(t *testing.T) {
	benchtime := flag.Lookup("test.benchtime").Value
	defer benchtime.Set(benchtime.String())
	require.NoError(t, benchtime.Set("50x"))
	for name, routine := range upstream {
		failed := false
		testing.Benchmark(func(b *testing.B) {
			defer func() { failed = failed || b.Failed() }()
			routine(b, open(b, vfs.NewMem()))
		})
		require.False(t, failed, "run BenchmarkUpstream/%s for the message", name)
	}
}
