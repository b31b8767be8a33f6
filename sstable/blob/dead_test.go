package blob

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// deadCase is a blob file with some dead records, and the two ways of computing their set.
type deadCase struct {
	m         *vfs.Mem
	records   []pair
	xs        []Index
	dead      []bool
	fromDrops *DeadSet // built from the dead records, as compactions do
	fromRefs  *DeadSet // built as the complement of the live records
}

func drawDead(t *rapid.T) deadCase {
	c := deadCase{m: vfs.NewMem(), fromDrops: &DeadSet{}}
	for i := range rapid.IntRange(1, 30).Draw(t, "records") {
		n := rapid.OneOf(rapid.IntRange(0, 40), rapid.IntRange(0, 20_000)).Draw(t, "bytes")
		c.records = append(c.records, pair{fmt.Appendf(nil, "%0*d", rapid.IntRange(1, 40).Draw(t, "key"), i), make([]byte, n)})
		c.dead = append(c.dead, rapid.Bool().Draw(t, "dead"))
	}
	c.xs, _ = writeBlob(t, c.m, "1.blob", WriterOptions{FileNum: 1}, c.records)
	var live LiveSet
	for i, x := range c.xs {
		if c.dead[i] {
			c.fromDrops.Add(len(c.records[i].key), x)
		} else {
			live.Add(len(c.records[i].key), x)
		}
	}
	r := openBlob(t, c.m, "1.blob", ReaderOptions{FileNum: 1})
	c.fromRefs = live.Complement(r.End())
	require.NoError(t, r.Close())
	return c
}

// holes returns the offsets of the pages that d allows to be punched.
func (c deadCase) holes(d *DeadSet) map[int64]bool {
	pages := map[int64]bool{}
	for off, n := range d.Holes(vfs.HoleUnit, nil) {
		for end := off + n; off < end; off += vfs.HoleUnit {
			pages[off] = true
		}
	}
	return pages
}

// TestHolesMatchDeadPages compares the holes of both sets with a byte-level map of the file.
func TestHolesMatchDeadPages(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := drawDead(t)
		size := int64(c.xs[len(c.xs)-1].Offset + c.xs[len(c.xs)-1].Size)
		dead := make([]bool, size)
		for i, x := range c.xs {
			for b := int64(x.Offset) - int64(len(c.records[i].key)) - RecordHeaderLen; b < int64(x.Offset+x.Size); b++ {
				dead[b] = c.dead[i]
			}
		}
		want := map[int64]bool{}
		for off := int64(0); off+vfs.HoleUnit <= size; off += vfs.HoleUnit {
			if !slices.Contains(dead[off:off+vfs.HoleUnit], false) {
				want[off] = true
			}
		}
		require.Equal(t, want, c.holes(c.fromDrops))
		require.Equal(t, want, c.holes(c.fromRefs))
		require.EqualValues(t, len(want)*vfs.HoleUnit, c.fromDrops.HoleBytes(vfs.HoleUnit))

		// Add the records in two random steps. The holes since the second step must include every
		// newly dead page.
		first, second := &DeadSet{}, &DeadSet{}
		for i, x := range c.xs {
			if c.dead[i] {
				[]*DeadSet{first, second}[rapid.IntRange(0, 1).Draw(t, "step")].Add(len(c.records[i].key), x)
			}
		}
		had := c.holes(first)
		all := first.Clone()
		all.Union(second)
		require.Equal(t, want, c.holes(all))
		require.Equal(t, had, c.holes(first), "modifying a clone must not change the original")
		for off, n := range all.Holes(vfs.HoleUnit, second) {
			for ; n > 0; off, n = off+vfs.HoleUnit, n-vfs.HoleUnit {
				had[off] = true
			}
		}
		require.Equal(t, want, had)
	})
}

// TestVerifySkipsHoles punches every dead page. Verify must then check exactly the live records,
// and must detect corruption in one of them.
func TestVerifySkipsHoles(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := drawDead(t)
		f, err := c.m.OpenReadWrite("1.blob", vfs.Direct)
		require.NoError(t, err)
		for off, n := range c.fromDrops.Holes(vfs.HoleUnit, nil) {
			require.NoError(t, f.PunchHole(off, n))
		}
		require.NoError(t, f.Close())
		r := openBlob(t, c.m, "1.blob", ReaderOptions{FileNum: 1})
		defer r.Close()
		live := []int{}
		for i, dead := range c.dead {
			if !dead {
				live = append(live, i)
				_, err := r.Get(c.records[i].key, c.xs[i])
				require.NoError(t, err)
			}
		}
		for _, d := range []*DeadSet{c.fromDrops, c.fromRefs} {
			st, err := r.Verify(context.Background(), d)
			require.NoError(t, err)
			require.EqualValues(t, len(live), st.Records)
		}
		if len(live) == 0 {
			return
		}
		at := c.xs[rapid.SampledFrom(live).Draw(t, "damaged")].Offset - 1
		b := fileBytes(t, c.m, "1.blob")
		b[at] ^= 1
		putFile(t, c.m, "2.blob", b)
		bad := openBlob(t, c.m, "2.blob", ReaderOptions{FileNum: 1})
		defer bad.Close()
		_, err = bad.Verify(context.Background(), c.fromRefs)
		requireFileError(t, err, "2.blob")
	})
}

// TestVerifyResumesAfterDeadRecords checks that Verify finds the next live record after a dead
// range of any length. It includes ranges that roaring stores in a bitmap container, for which
// NextAbsentValue in roaring v2.30.0 reports a false gap at word boundaries.
func TestVerifyResumesAfterDeadRecords(t *testing.T) {
	for n := range 1100 {
		c := deadCase{m: vfs.NewMem(), fromDrops: &DeadSet{}}
		for _, size := range []int{10, 10, n, 10, 70_000, 10} {
			c.records = append(c.records, pair{fmt.Appendf(nil, "%d", len(c.records)), make([]byte, size)})
		}
		c.xs, _ = writeBlob(t, c.m, "1.blob", WriterOptions{FileNum: 1}, c.records)
		for i := 0; i < len(c.xs); i += 2 {
			c.fromDrops.Add(1, c.xs[i])
		}
		r := openBlob(t, c.m, "1.blob", ReaderOptions{FileNum: 1})
		st, err := r.Verify(context.Background(), c.fromDrops)
		require.NoError(t, err, "after a dead value of %d bytes", n)
		require.EqualValues(t, 3, st.Records)
		require.NoError(t, r.Close())
	}
}

func TestDeadSetEncoding(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := drawDead(t)
		b := append(c.fromDrops.Encode([]byte{7}), "rest"...)
		d, rest, err := DecodeDeadSet(b[1:])
		require.NoError(t, err)
		require.Equal(t, "rest", string(rest))
		require.Equal(t, maps.Collect(c.fromDrops.runs()), maps.Collect(d.runs()))
		require.Equal(t, maps.Collect(c.fromRefs.runs()), maps.Collect(d.runs()))
		for n := 1; n < len(b)-4; n++ {
			_, _, err := DecodeDeadSet(b[1:n])
			require.Error(t, err)
		}
	})
	for _, bad := range []string{"\x01\x00\x00", "\x01\xff\xff\xff\xff\x0f\x02", "\x01\x02\x80\x80\x80\x80\x80\x80\x80\x80\x80\x01", "\x02\x00\x01\x00"} {
		_, _, err := DecodeDeadSet([]byte(bad))
		require.Error(t, err, "%q", bad)
	}
	require.True(t, (*DeadSet)(nil).Empty())
}

// TestDeadSetIgnoresInvalidIndexes checks that an out-of-range index marks nothing as dead or live.
func TestDeadSetIgnoresInvalidIndexes(t *testing.T) {
	var d DeadSet
	var l LiveSet
	for _, x := range []Index{{}, {Offset: 40, Size: 10}, {Offset: 1 << 20, Size: ^uint64(0)}, {Offset: 1 << 60, Size: 1 << 20}} {
		d.Add(20, x)
		l.Add(20, x)
	}
	require.True(t, d.Empty())
	require.EqualValues(t, 4096-32, l.Complement(4096).units.GetCardinality()*unitBytes)
	require.True(t, l.Complement(10).Empty())
}
