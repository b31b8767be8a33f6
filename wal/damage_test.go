package wal

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/vfs"
)

// lastWrite is segment 9 after a crash, with the bytes of its last synced write.
type lastWrite struct {
	fs       *vfs.Mem
	file     vfs.File
	offset   int64
	contents []byte
	records  int // in the whole segment
}

// crashAfterWrite commits earlier small records, and then one whose value is all zeros. size
// returns the length of that record for its offset.
func crashAfterWrite(t *testing.T, recycled bool, earlier int, size func(at int) int) *lastWrite {
	m := newMem(t)
	opts := testOptions(m)
	opts.SegmentBytes = 5 * minPage
	l := newManualLog(t, opts, 7)
	appendCommit(t, l, recordOf(3, 3*minPage), PerWrite)
	require.NoError(t, l.Rotate(8, nil))
	appendCommit(t, l, recordOf(4, 100), PerWrite)
	if recycled {
		require.NoError(t, l.Release(7))
	}
	require.NoError(t, l.Rotate(9, nil))
	for range earlier {
		appendCommit(t, l, recordOf(7, 100), PerWrite)
	}
	w := &lastWrite{offset: l.current().tail, records: earlier + 1}
	appendCommit(t, l, recordOf(8, size(int(w.offset))), PerWrite)
	require.Equal(t, recycled, l.Metrics().recycled > 0)
	w.fs, w.contents = m.CrashLoseUnsynced(), make([]byte, l.current().tail-w.offset)
	require.NoError(t, l.shutdown())

	var err error
	w.file, err = w.fs.OpenReadWrite(segmentPath(9), vfs.Buffered)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, w.file.Close()) })
	require.NoError(t, vfs.ReadFullAt(w.file, w.contents, w.offset))
	return w
}

// requireNoticed puts damage at the offset at of the write, reads the segment and undoes the
// damage. The reader must return all records, or an error that a kill cannot cause.
func (w *lastWrite) requireNoticed(t *testing.T, at int, damage []byte) {
	_, err := w.file.WriteAt(damage, w.offset+int64(at))
	require.NoError(t, err)
	recs, err := readSegment(t, w.fs, 9)
	if torn, ok := errors.AsType[*TornError](err); (err == io.EOF && len(recs) != w.records) || (ok && torn.Unfinished) {
		t.Fatalf("%d bytes of damage at offset %d, starting with %#02x, lose a record unnoticed", len(damage), at, damage[0])
	}
	_, err = w.file.WriteAt(w.contents[at:at+len(damage)], w.offset+int64(at))
	require.NoError(t, err)
}

// TestDamageToLastWriteIsNoticed flips each bit of the last synced write. It also overwrites parts
// of the write with zeros and with random bytes.
func TestDamageToLastWriteIsNoticed(t *testing.T) {
	for _, tc := range []struct {
		name    string
		earlier int
		size    func(at int) int
	}{
		{"first write, padded", 0, func(int) int { return 600 }},
		{"one full page", 1, func(at int) int { return sizeForGap(at, 0) }},
		{"two full pages", 1, func(at int) int { return sizeForGap(at, 0) + fragmentCapacity(0) }},
		{"three pages, padded", 1, func(at int) int { return sizeForGap(at, 0) + fragmentCapacity(0) + 600 }},
	} {
		for _, recycled := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, recycled=%v", tc.name, recycled), func(t *testing.T) {
				w := crashAfterWrite(t, recycled, tc.earlier, tc.size)
				recs, err := readSegment(t, w.fs, 9)
				require.Equal(t, io.EOF, err, "an undamaged segment ends cleanly")
				require.Len(t, recs, w.records)

				for at, b := range w.contents {
					if nearHeader := at%minPage < 64; testing.Short() && !nearHeader && at%29 != 0 {
						continue
					}
					for bit := range 8 {
						w.requireNoticed(t, at, []byte{b ^ 1<<bit})
					}
				}
				noise := make([]byte, minPage)
				_, _ = rand.NewChaCha8([32]byte{}).Read(noise) // never fails
				for at := 0; at < len(w.contents); at += minPage {
					for _, n := range []int{7, 11, 512, minPage} {
						w.requireNoticed(t, at, noise[:n])
						if neverWritten := len(bytes.TrimRight(w.contents[at:], "\x00")) <= n; !neverWritten {
							w.requireNoticed(t, at, make([]byte, n))
						}
					}
				}
			})
		}
	}
}

// TestEveryPageStartsWithFragment checks the layout that lets a reader tell damage from the old
// contents of a recycled file.
func TestEveryPageStartsWithFragment(t *testing.T) {
	const header, smallestBatch = 11, 12
	for at := range minPage - header + 1 {
		for size := max(smallestBatch, minPage-at-4*header); size < minPage-at+header; size++ {
			for end, rest := at, size; rest > 0; {
				n := fragmentPayloadLen(end, rest)
				left := minPage - end%minPage - header - n
				if left != 0 && left < header {
					t.Fatalf("a fragment of a record of %d bytes at offset %d leaves %d bytes in its page", size, at, left)
				}
				end += header + n
				rest -= n
			}
		}
	}
}
