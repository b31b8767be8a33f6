package wal

import (
	"io"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/record"
)

// TestCompressionByPolicy checks that small records are merged under every policy, and that they
// are compressed unless they were appended with PerWrite.
func TestCompressionByPolicy(t *testing.T) {
	for _, p := range []Policy{PerWrite, PerSecond, None} {
		m := newMem(t)
		opts := testOptions(m)
		opts.Compress, opts.Merge = true, batch.Merge
		l := newManualLog(t, opts, 7)
		total := 0
		for seq := uint64(1); seq <= 1000; seq++ {
			rec := recordOf(seq, 400)
			clear(rec[100:])
			_, err := l.Append(rec, p)
			require.NoError(t, err)
			total += len(rec) - batch.HeaderLen
		}
		require.NoError(t, l.Flush())
		r, err := OpenReader(m, segmentPath(7), 7)
		require.NoError(t, err)
		records := 0
		for err == nil {
			var rec []byte
			if rec, _, err = r.Next(); err == nil {
				require.LessOrEqual(t, len(rec), mergeBytes)
				records++
			}
		}
		require.Equal(t, io.EOF, err)
		require.NoError(t, r.Close())
		require.Equal(t, (total+mergeBytes-1)/mergeBytes+1, records, "want the merged records plus one padding record")
		written := int(l.Metrics().Bytes)
		if p == PerWrite {
			require.Greater(t, written, total*9/10)
		} else {
			require.Less(t, written, total/2)
		}
		require.NoError(t, l.shutdown())
	}
}

// TestNoZerosInARecord checks that no zero trailer separates the fragments of a record. For any
// offset and length of a piece, each fragment must either fill its block or leave room for another
// header. The shortest zstd frame has 13 bytes.
func TestNoZerosInARecord(t *testing.T) {
	l := newManualLog(t, testOptions(newMem(t)), 7)
	s := l.current()
	for size := 13; size < 80; size++ {
		for at := record.BlockSize - 120; at <= record.BlockSize-record.RecyclableHeaderLen; at++ {
			s.tail = int64(at)
			rest := make([]byte, size)
			for more := true; more; {
				rest, more = l.fragment(s, false, false, rest)
				if left := record.BlockSize - int(s.tail%record.BlockSize); left < record.RecyclableHeaderLen {
					t.Fatalf("a piece of %d bytes at offset %d leaves %d bytes in the block, too few for a header", size, at, left)
				}
			}
		}
	}
	s.tail = 0
	require.NoError(t, l.shutdown())
}

// TestCompressionBackoff checks that attempts become exponentially rarer after failures, and that
// one success resets the backoff.
func TestCompressionBackoff(t *testing.T) {
	var f compressionBackoff
	var tries []int
	for i := range 200 {
		if f.shouldTry() {
			tries = append(tries, i)
			f.observe(false)
		}
	}
	require.Equal(t, []int{0, 2, 5, 10, 19, 36, 69, 102, 135, 168}, tries)
	for !f.shouldTry() {
	}
	require.True(t, f.observe(true))
	require.True(t, f.shouldTry())
}
