package rangedel

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math/rand/v2"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/testing/testenv"
)

// universe lists the user keys of the model tests, which are all strings of up to two bytes from a
// small alphabet.
var universe = func() (keys [][]byte) {
	letters := []byte{0, 'a', 'b', 0xff}
	keys = append(keys, []byte{})
	for _, x := range letters {
		keys = append(keys, []byte{x})
		for _, y := range letters {
			keys = append(keys, []byte{x, y})
		}
	}
	return keys
}()

// flatCover is the model of Set.Cover, restricted to the sequence numbers from minSeq on.
func flatCover(o *ikey.Order, l List, user []byte, minSeq, at uint64) (seq uint64, ok bool) {
	for _, t := range l {
		if minSeq <= t.Seq && t.Seq <= at && o.Compare(t.Start, user) <= 0 && o.Compare(user, t.End) < 0 {
			seq, ok = max(seq, t.Seq), true
		}
	}
	return seq, ok
}

// maxTestSeq is the highest sequence number in the model tests.
const maxTestSeq = 15

// checkSet compares every query of s with the flat list l. minSeq is the lower limit for the
// queries that take one.
func checkSet(t *testing.T, o *ikey.Order, l List, s *Set, minSeq uint64) {
	universe := slices.SortedFunc(slices.Values(universe), o.Compare)
	for at := range uint64(maxTestSeq + 1) {
		check := func(ok bool, op string, user []byte) {
			if !ok {
				t.Fatalf("%s is wrong for %q in [%d, %d] of %q", op, user, minSeq, at, l)
			}
		}
		flat := s.Flatten(minSeq, at)
		for i, f := range flat {
			check(!f.Empty(o) && (i == 0 || o.Compare(flat[i-1].End, f.Start) <= 0), "the order of Flatten", f.Start)
		}
		var seqs []uint64
		var covered, coveredFromMin []bool
		for _, user := range universe {
			seq, ok := flatCover(o, l, user, 0, at)
			seqs, covered = append(seqs, seq), append(covered, ok)
			got, gotOK := s.Cover(user, at)
			check(got == seq && gotOK == ok, "Cover", user)
			seq, ok = flatCover(o, l, user, minSeq, at)
			coveredFromMin = append(coveredFromMin, ok)
			got, gotOK = flatCover(o, flat, user, 0, ikey.MaxSeq)
			check(got == seq && gotOK == ok, "Flatten", user)
		}
		var c Cursor
		c.Reset(s, at)
		for _, stride := range []int{1, len(universe) - 1, 2, 8} { // forward, backward and in jumps
			for step := range universe {
				i := step * stride % len(universe)
				seq, ok := c.Cover(universe[i])
				check(seq == seqs[i] && ok == covered[i], "Cursor", universe[i])
			}
		}
		for i, user := range universe {
			start, end, ok := s.Extent(user, minSeq, at)
			extent := Range{Start: start, End: end}
			check(ok == coveredFromMin[i] && extent.Contains(o, user), "Extent", user)
			for j, other := range universe {
				check(!ok || !extent.Contains(o, other) || coveredFromMin[j], "Extent", user)
			}
		}
	}
}

// checkBytes derives tombstones from b, and checks the sets that NewSet and Add build from them.
func checkBytes(t *testing.T, b []byte) {
	o := testenv.Orders[len(b)%len(testenv.Orders)]
	universe := slices.SortedFunc(slices.Values(universe), o.Compare)
	var l List
	for ; len(b) >= 3 && len(l) < 40; b = b[3:] {
		start := int(b[0]) % len(universe)
		end := (start + int(b[1])%(2+int(b[1])/16)) % len(universe) // mostly short, sometimes empty
		l = append(l, Tombstone{Start: universe[start], End: universe[end], Seq: uint64(b[2] % (maxTestSeq + 1))})
	}
	minSeq := uint64(len(l) % 7)
	before := l.String()
	checkSet(t, o, l, NewSet(o, l), minSeq)
	require.Equal(t, before, l.String(), "NewSet must not modify its argument")

	if len(l)%4 != 0 { // otherwise Add has to rebuild the set
		slices.SortFunc(l, func(a, b Tombstone) int { return cmp.Compare(a.Seq, b.Seq) })
	}
	sets := []*Set{nil}
	for i, tombstone := range l {
		sets = append(sets, sets[i].Add(o, tombstone))
	}
	checkSet(t, o, l, sets[len(l)], minSeq)
	checkSet(t, o, l[:len(l)/2], sets[len(l)/2], minSeq) // later additions must not affect it
}

func TestSetModel(t *testing.T) {
	r := rand.NewChaCha8([32]byte{})
	for i := range 120 {
		b := make([]byte, i)
		_, _ = r.Read(b) // never fails
		checkBytes(t, b)
	}
}

func FuzzSet(f *testing.F) {
	f.Add([]byte{0, 5, 1, 3, 9, 2, 3, 7, 2, 1, 1, 0})
	f.Add([]byte{20, 1, 1, 0, 20, 5, 4, 9, 5, 9, 14, 5})
	f.Fuzz(checkBytes)
}

func TestTruncateModel(t *testing.T) {
	key := rapid.SampledFrom(universe)
	tombstone := rapid.Custom(func(t *rapid.T) Tombstone {
		return Tombstone{Start: key.Draw(t, "start"), End: key.Draw(t, "end"), Seq: rapid.Uint64Range(0, 5).Draw(t, "seq")}
	})
	rapid.Check(t, func(t *rapid.T) {
		o := rapid.SampledFrom(testenv.Orders).Draw(t, "order")
		l := List(rapid.SliceOfN(tombstone, 0, 12).Draw(t, "tombstones"))
		before := l.String()
		lo, hi := key.Draw(t, "lo"), key.Draw(t, "hi")
		var got List
		lastCompare := -1 // highest result of comparing a kept key with hi
		switch rapid.IntRange(0, 2).Draw(t, "upper bound") {
		case 0:
			got = l.TruncateToBounds(o, ikey.Make(lo, 3, ikey.KindSet), ikey.Key{User: hi, Trailer: ikey.RangeDelSentinel})
		case 1:
			got, lastCompare = l.TruncateToBounds(o, ikey.Make(lo, 3, ikey.KindSet), ikey.Make(hi, 3, ikey.KindSet)), 0
			if o != ikey.Bytewise { // hi has no successor at which the tombstones could end
				lastCompare = 1
			}
		case 2:
			got, lastCompare = l.Truncate(o, lo, nil), 1
		}
		require.Equal(t, before, l.String(), "Truncate must not modify the list")
		require.False(t, slices.ContainsFunc(got, func(t Tombstone) bool { return t.Empty(o) }))
		require.True(t, slices.IsSortedFunc(got, func(a, b Tombstone) int {
			return o.CompareKeys(ikey.Seek(a.Start, a.Seq), ikey.Seek(b.Start, b.Seq))
		}))
		for _, user := range universe {
			for seq := range uint64(6) {
				_, want := flatCover(o, l, user, seq, seq)
				_, ok := flatCover(o, got, user, seq, seq)
				if ok != (want && o.Compare(user, lo) >= 0 && o.Compare(user, hi) <= lastCompare) {
					t.Fatalf("%q at %d in %q", user, seq, got)
				}
			}
		}
	})
}

// TestSetCost checks that no pattern of overlaps makes a set large or its lookups long.
func TestSetCost(t *testing.T) {
	const n, logN = 1<<12 - 1, 12
	r := rand.New(rand.NewPCG(1, 1))
	key := func(i int) []byte { return binary.BigEndian.AppendUint32(nil, uint32(i)) }
	for name, bounds := range map[string]func(i int) (start, end int){
		"identical": func(int) (int, int) { return 0, 1 },
		"growing":   func(i int) (int, int) { return n - i, n + i + 1 },
		"shrinking": func(i int) (int, int) { return i, 2*n - i },
		"staggered": func(i int) (int, int) { return i, i + n/2 },
		"adjacent":  func(i int) (int, int) { return i, i + 1 },
		"random":    func(int) (int, int) { return r.IntN(n), n + r.IntN(n) },
	} {
		t.Run(name, func(t *testing.T) {
			l := make(List, n)
			for i := range l {
				start, end := bounds(i)
				l[i] = Tombstone{Start: key(start), End: key(end), Seq: uint64(i)}
			}
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			var s *Set
			for _, tombstone := range l {
				s = s.Add(ikey.Bytewise, tombstone)
			}
			runtime.ReadMemStats(&after)
			require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(n*(600+64*logN)))
			require.Less(t, s.Bytes(), int64(n*(150+20*logN)))
			for at := range uint64(n) {
				if blocks := len(slices.Collect(s.blocks(at))); blocks > logN {
					t.Fatalf("a lookup at %d searches %d blocks", at, blocks)
				}
			}
			flat := s.Flatten(0, n)
			require.Less(t, len(flat), 2*n)

			// None of the patterns leaves a gap, so one extent spans all tombstones of a table.
			start, end, _ := NewSet(ikey.Bytewise, l).Extent(l[n/2].Start, 0, n)
			require.Equal(t, [][]byte{flat[0].Start, flat[len(flat)-1].End}, [][]byte{start, end})
		})
	}
}

func ExampleSet() {
	s := NewSet(ikey.Bytewise, List{
		{Start: []byte("a"), End: []byte("m"), Seq: 7},
		{Start: []byte("g"), End: []byte("z"), Seq: 9},
		{Start: []byte("c"), End: []byte("h"), Seq: 7},
	})
	fmt.Println(s.Cover([]byte("h"), 8))
	fmt.Println(s.Flatten(0, 8))
	fmt.Println(s.Flatten(0, 9))
	// Output:
	// 7 true
	// [a,m)#7
	// [a,g)#7 [g,z)#9
}

// TestNewSetDefersTree checks that reads of all tombstones, or of none, need only linear memory.
func TestNewSetDefersTree(t *testing.T) {
	const n = 1000
	key := func(i int) []byte { return []byte{byte(i >> 8), byte(i)} }
	l := make(List, n)
	for i := range l {
		l[i] = Tombstone{Start: key(i), End: key(2*n - i), Seq: uint64(i + 1)}
	}
	s := NewSet(ikey.Bytewise, l)
	require.Len(t, s.Flatten(0, n), 2*n-1)
	_, ok := s.Cover(key(n), 0)
	require.False(t, ok)
	for _, node := range s.nodes[:n-1] {
		require.Nil(t, node.skyline)
	}
	seq, _ := s.Cover(key(n), n/2)
	require.EqualValues(t, n/2, seq)
}
