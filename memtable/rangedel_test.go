package memtable

import (
	"bytes"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// TestRangeDelsModel adds entries and tombstones in any order of sequence numbers. No tombstone
// from HidingSeq on may cover an entry that it does not delete.
func TestRangeDelsModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := New(Options{Order: rapid.SampledFrom(testenv.Orders).Draw(t, "order")})
		defer m.Unref()
		require.Nil(t, m.RangeDels())
		var all rangedel.List
		var entries []ikey.Key
		key := rapid.SliceOfN(rapid.SampledFrom([]byte("abc")), 0, 2)
		for i := range rapid.Uint64Range(0, 30).Draw(t, "n") {
			start, end, seq := key.Draw(t, "start"), key.Draw(t, "end"), i+rapid.Uint64Range(0, 3).Draw(t, "seq")
			if m.order.Compare(start, end) >= 0 {
				entries = append(entries, ikey.Make(start, seq, ikey.KindSet))
				m.Add(entries[len(entries)-1], nil)
				continue
			}
			all = append(all, rangedel.Tombstone{Start: bytes.Clone(start), End: bytes.Clone(end), Seq: seq})
			m.AddRangeDelete(start, end, seq)
			clear(start) // AddRangeDelete must have copied the keys
			clear(end)
		}
		require.Equal(t, len(all)+len(entries), m.Count())
		want := rangedel.NewSet(m.order, all)
		require.Equal(t, want.List().String(), m.RangeDels().List().String())
		for _, k := range entries {
			if seq, ok := want.Cover(k.User, k.Seq()); ok {
				require.Less(t, seq, m.HidingSeq())
			}
		}
	})
}

func TestHidingSeq(t *testing.T) {
	m := New(Options{})
	defer m.Unref()
	m.Add(ikey.Make([]byte("b"), 1, ikey.KindSet), nil)
	before := m.Bytes()
	m.AddRangeDelete([]byte("a"), []byte("c"), 2)
	require.Greater(t, m.Bytes(), before)
	m.Add(ikey.Make([]byte("c"), 3, ikey.KindSet), nil)
	require.Zero(t, m.HidingSeq(), "an entry outside the range does not matter")
	m.Add(ikey.Make([]byte("a"), 4, ikey.KindSet), nil)
	require.Equal(t, uint64(3), m.HidingSeq())
	for i := range uint64(maxSearchedTombstones) {
		m.AddRangeDelete([]byte("a"), []byte("c"), 10+i)
	}
	m.Add(ikey.Make([]byte("c"), 1000, ikey.KindSet), nil)
	require.Equal(t, uint64(3), m.HidingSeq())
	m.Add(ikey.Make([]byte("b"), 1001, ikey.KindSet), nil)
	require.Greater(t, m.HidingSeq(), m.RangeDels().MaxSeq())
}

// TestConcurrentRangeDels checks that concurrent readers see every tombstone whose AddRangeDelete
// has returned.
func TestConcurrentRangeDels(t *testing.T) {
	const n = 2000
	m := New(Options{})
	defer m.Unref()
	var added atomic.Int64
	var readers sync.WaitGroup
	key := func(i int64) []byte { return fmt.Appendf(nil, "%06d", i) }
	for r := range 4 {
		readers.Go(func() {
			for i := int64(r); ; i++ {
				was := added.Load()
				if was == n {
					return
				}
				if was == 0 {
					continue
				}
				user := key(i % was)
				if _, ok := m.RangeDels().Cover(user, uint64(n)); !ok {
					t.Errorf("RangeDels has no tombstone for %s although %d had been added", user, was)
				}
			}
		})
	}
	for i := range int64(n) {
		m.AddRangeDelete(key(i), key(i+1), uint64(i))
		added.Store(i + 1)
	}
	readers.Wait()
}
