package record

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/iotest"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
)

// content returns n pseudorandom bytes, so that a shifted copy does not compare equal.
func content(n, salt int) []byte {
	rng := rand.New(rand.NewPCG(uint64(n), uint64(salt)))
	b := make([]byte, n)
	for i := range b {
		b[i] = byte(rng.Uint32())
	}
	return b
}

func readAll(t *testing.T, file []byte, logNum uint64) (recs [][]byte, err error) {
	t.Helper()
	r := NewReader(bytes.NewReader(file), "f", logNum)
	for {
		rec, err := r.Next()
		if err != nil {
			_, again := r.Next()
			require.Equal(t, err, again, "the error must be sticky")
			return recs, err
		}
		require.LessOrEqual(t, r.Offset(), r.End())
		recs = append(recs, bytes.Clone(rec))
	}
}

// TestBytes checks the checksum and the header layout against RocksDB's.
func TestBytes(t *testing.T) {
	// The checksum covers the type byte and the payload, as in db/log_writer.cc.
	legacy := AppendRecord(nil, 0, 0, false, []byte("foo"))
	require.Equal(t, fmt.Sprintf("%08x", checksum([]byte("\x01foo")))+" 3 1 foo",
		fmt.Sprintf("%08x %d %d %s", binary.LittleEndian.Uint32(legacy), binary.LittleEndian.Uint16(legacy[4:]), legacy[6], legacy[7:]))
	recyclable := AppendRecord(nil, 0, 9, true, []byte("foo"))
	require.Len(t, recyclable, 14)
	require.Equal(t, []byte{3, 0, 5, 9, 0, 0, 0, 'f', 'o', 'o'}, recyclable[4:])
	// The crc32c of "123456789" is e3069283 (RFC 3720); the mask is RocksDB's.
	crc := uint32(0xe3069283)
	require.Equal(t, crc>>15|crc<<17, checksum([]byte("123456789"))-0xa282ead8)
}

// TestRoundTrip writes records with boundary lengths at a sample of block offsets. Near the ends of
// a block it tries every length at every offset.
func TestRoundTrip(t *testing.T) {
	lengths := []int{0, 1, 2, 10, 11, 12, 100, 4096, BlockSize - 22, BlockSize - 12, BlockSize - 11, BlockSize - 10,
		BlockSize - 7, BlockSize, BlockSize + 1, 2*BlockSize - 22, 2 * BlockSize, 99_999, 100_000}
	for _, recyclable := range []bool{false, true} {
		for at := 0; at <= BlockSize; at++ {
			n := lengths[at%len(lengths)]
			if at < 40 || at > BlockSize-40 {
				for _, n := range lengths {
					roundTrip(t, recyclable, at, n)
				}
				continue
			}
			if at%31 == 0 {
				roundTrip(t, recyclable, at, n)
			}
		}
	}
}

// TestRoundTripLengths writes records of up to 100,000 bytes at varying block offsets.
func TestRoundTripLengths(t *testing.T) {
	for n := 0; n <= 100_000; n += 163 {
		roundTrip(t, n%2 == 0, (n*7919)%(BlockSize+1), n)
	}
}

func roundTrip(t *testing.T, recyclable bool, at, n int) {
	header := headerLen(recyclable)
	var file []byte
	// If possible, write a first record that ends exactly at offset at.
	before := at - header
	if before >= 0 {
		file = AppendRecord(nil, 0, 7, recyclable, bigContent[:before])
	} else if at > 0 {
		return
	}
	if len(file) != at {
		t.Fatalf("first record of %d bytes ends at %d, want %d", before, len(file), at)
	}
	file = AppendRecord(file, at, 7, recyclable, bigContent[1:1+n])
	file = AppendRecord(file, len(file)%BlockSize, 7, recyclable, []byte("end"))
	r := NewReader(bytes.NewReader(file), "f", 7)
	for i, want := range [][]byte{bigContent[:max(before, 0)], bigContent[1 : 1+n], []byte("end")} {
		if i == 0 && before < 0 {
			continue
		}
		rec, err := r.Next()
		if err != nil || !bytes.Equal(rec, want) {
			t.Fatalf("recyclable %v at %d, %d bytes: record %d: %d bytes, %v", recyclable, at, n, i, len(rec), err)
		}
	}
	if _, err := r.Next(); err != io.EOF {
		t.Fatalf("offset %d, %d bytes: got %v after the last record, want EOF", at, n, err)
	}
	if r.End() != int64(len(file)) {
		t.Fatalf("at %d, %d bytes: End %d, want %d", at, n, r.End(), len(file))
	}
}

var bigContent = content(100_002, 0)

func TestWriter(t *testing.T) {
	var file bytes.Buffer
	w := NewWriter(&file, 0, false)
	for i := range 50 {
		require.NoError(t, w.Write(content(i*997, i)))
	}
	require.EqualValues(t, file.Len(), w.offset)
	recs, err := readAll(t, file.Bytes(), 0)
	require.Equal(t, io.EOF, err)
	require.Len(t, recs, 50)
	for i, rec := range recs {
		require.Equal(t, content(i*997, i), append([]byte{}, rec...))
	}
}

type failingWriter struct{ left int }

func (f *failingWriter) Write(p []byte) (int, error) {
	n := min(f.left, len(p))
	f.left -= n
	if n < len(p) {
		return n, errors.New("injected write error")
	}
	return n, nil
}

func TestWriterErrorIsSticky(t *testing.T) {
	w := NewWriter(&failingWriter{left: 100}, 0, false)
	require.NoError(t, w.Write(make([]byte, 50)))
	require.EqualError(t, w.Write(make([]byte, 50)), "injected write error")
	require.EqualError(t, w.Write(nil), "injected write error")
	require.EqualValues(t, 100, w.offset)
}

// file returns a file with records of the given lengths, and the offset of each record.
func file(recyclable bool, logNum uint32, lengths ...int) (b []byte, starts []int) {
	for i, n := range lengths {
		starts = append(starts, len(b))
		b = AppendRecord(b, len(b)%BlockSize, logNum, recyclable, content(n, i))
	}
	return b, starts
}

// TestTornTail truncates and damages the last record at many offsets. The earlier records must be
// readable. The Reader must report a torn tail, or a clean end if nothing of the record remains.
func TestTornTail(t *testing.T) {
	for _, recyclable := range []bool{false, true} {
		good, starts := file(recyclable, 3, 100, 40_000, 700, 70_000)
		last := starts[3]
		for cut := last; cut < len(good); cut += 1009 {
			recs, err := readAll(t, good[:cut], 3)
			require.Len(t, recs, 3)
			if cut == last {
				require.Equal(t, io.EOF, err)
				continue
			}
			var torn *TornError
			require.ErrorAs(t, err, &torn, "truncated to %d bytes", cut)
			require.EqualValues(t, last, torn.Offset)
		}
		for at := last; at < len(good); at += 997 {
			bad := bytes.Clone(good)
			bad[at] ^= 0x40
			recs, err := readAll(t, bad, 3)
			require.Len(t, recs, 3)
			var torn *TornError
			require.ErrorAs(t, err, &torn, "flip at %d", at)
		}
	}
}

// TestCorruption damages a record that is followed by intact records.
func TestCorruption(t *testing.T) {
	for _, recyclable := range []bool{false, true} {
		good, starts := file(recyclable, 3, 100, 40_000, 700, 300)
		for at := starts[1]; at < starts[2]; at += 401 {
			bad := bytes.Clone(good)
			bad[at] ^= 0x40
			recs, err := readAll(t, bad, 3)
			require.Len(t, recs, 1)
			ce, ok := corrupt.As(err)
			require.True(t, ok, "flip at %d: %v", at, err)
			require.EqualValues(t, starts[1], ce.Offset)
		}
		clear(good[starts[1]:starts[2]])
		_, err := readAll(t, good, 3)
		_, ok := corrupt.As(err)
		require.True(t, ok, "zeros: %v", err)
	}
}

// TestZeroTail reads files that end in preallocated zeros.
func TestZeroTail(t *testing.T) {
	for _, recyclable := range []bool{false, true} {
		for _, n := range []int{0, 100, BlockSize - 12, BlockSize - 8, BlockSize, 50_000} {
			good, _ := file(recyclable, 3, n)
			recs, err := readAll(t, append(good, make([]byte, 3*BlockSize)...), 3)
			require.Equal(t, io.EOF, err)
			require.Len(t, recs, 1)
		}
	}
}

// TestStaleRecordsEndLog overwrites the start of a recycled file. The Reader must not return the
// old log's records, and must return nothing under a wrong log number. The last case shows that the
// old records would reappear if both uses had the same number.
func TestStaleRecordsEndLog(t *testing.T) {
	old, starts := file(true, 3, 1000, 1000, 1000, 1000)
	newer, _ := file(true, 4, 1000, 1000)
	require.Equal(t, starts[2], len(newer))
	recycled := append(bytes.Clone(newer), old[len(newer):]...)

	recs, err := readAll(t, recycled, 4)
	require.Equal(t, io.EOF, err)
	require.Len(t, recs, 2)

	recs, err = readAll(t, old, 4)
	require.Equal(t, io.EOF, err)
	require.Empty(t, recs)

	same, _ := file(true, 3, 1000, 1000)
	recs, err = readAll(t, append(same, old[len(same):]...), 3)
	require.Equal(t, io.EOF, err)
	require.Len(t, recs, 4)
}

// TestRecordEndsInStaleFragment reads a record whose later blocks still hold the fragments of the
// file's previous use.
func TestRecordEndsInStaleFragment(t *testing.T) {
	old, _ := file(true, 3, 200_000)
	newer, _ := file(true, 4, 100, 100_000)
	recycled := append(newer[:2*BlockSize], old[2*BlockSize:]...)
	recs, err := readAll(t, recycled, 4)
	require.Len(t, recs, 1)
	var torn *TornError
	require.ErrorAs(t, err, &torn)
	require.EqualValues(t, 111, torn.Offset)
	require.Contains(t, torn.Reason, "another log")
}

// fragmentOf returns a fragment of the given type.
func fragmentOf(typ byte, logNum uint32, payload []byte) []byte {
	b := []byte{0, 0, 0, 0, byte(len(payload)), byte(len(payload) >> 8), typ}
	if hasLogNum(typ) {
		b = binary.LittleEndian.AppendUint32(b, logNum)
	}
	b = append(b, payload...)
	binary.LittleEndian.PutUint32(b, checksum(b[6:]))
	return b
}

func TestOtherTypes(t *testing.T) {
	full := fragmentOf(typeFull, 0, []byte("rec"))
	t.Run("compression is reported as unsupported", func(t *testing.T) {
		_, err := readAll(t, append(fragmentOf(9, 0, []byte{7, 0, 0, 0}), full...), 0)
		var u *UnsupportedError
		require.ErrorAs(t, err, &u)
		require.Contains(t, err.Error(), "wal_compression")
	})
	t.Run("compression type none is accepted", func(t *testing.T) {
		recs, err := readAll(t, append(fragmentOf(9, 0, make([]byte, 4)), full...), 0)
		require.Equal(t, io.EOF, err)
		require.Len(t, recs, 1)
	})
	t.Run("timestamps are reported as unsupported", func(t *testing.T) {
		_, err := readAll(t, append(fragmentOf(11, 0, make([]byte, 8)), full...), 0)
		require.ErrorContains(t, err, "timestamps")
	})
	t.Run("ignorable types are skipped", func(t *testing.T) {
		f := append(fragmentOf(130, 0, make([]byte, 24)), fragmentOf(131, 0, make([]byte, 24))...)
		f = append(f, fragmentOf(200, 0, nil)...)
		recs, err := readAll(t, append(f, full...), 0)
		require.Equal(t, io.EOF, err)
		require.Len(t, recs, 1)
	})
	t.Run("unknown types are unsupported only if intact", func(t *testing.T) {
		numbered := []byte{0, 0, 0, 0, 1, 0, 13, 0, 0, 0, 0, 'x'}
		binary.LittleEndian.PutUint32(numbered, checksum(numbered[6:]))
		for _, f := range [][]byte{fragmentOf(12, 0, nil), fragmentOf(77, 0, []byte("x")), numbered} {
			_, err := readAll(t, slices.Concat(f, full), 0)
			require.ErrorIs(t, err, corrupt.ErrUnsupported)
			require.ErrorContains(t, err, fmt.Sprint("record type ", f[6]))
			f[0]++
			_, err = readAll(t, slices.Concat(f, full), 0)
			require.ErrorAs(t, err, new(*corrupt.Error))
		}
	})
	t.Run("an empty First before a Full is accepted", func(t *testing.T) {
		recs, err := readAll(t, append(fragmentOf(typeFirst, 0, nil), full...), 0)
		require.Equal(t, io.EOF, err)
		require.Equal(t, [][]byte{[]byte("rec")}, recs)
	})
	t.Run("a nonempty First before a Full is corruption", func(t *testing.T) {
		_, err := readAll(t, append(fragmentOf(typeFirst, 0, []byte("x")), full...), 0)
		_, ok := corrupt.As(err)
		require.True(t, ok, "%v", err)
	})
	t.Run("a Last without a First is corruption", func(t *testing.T) {
		_, err := readAll(t, append(fragmentOf(typeLast, 0, []byte("x")), full...), 0)
		_, ok := corrupt.As(err)
		require.True(t, ok, "%v", err)
	})
}

// TestReadError checks that an I/O error is not reported as the end of the file or as damage.
func TestReadError(t *testing.T) {
	good, _ := file(true, 3, 100, 40_000, 700)
	boom := errors.New("boom")
	for n := 0; n < len(good); n += 500 {
		r := NewReader(io.MultiReader(bytes.NewReader(good[:n]), iotest.ErrReader(boom)), "f", 3)
		var err error
		for err == nil {
			_, err = r.Next()
		}
		require.ErrorIs(t, err, boom, "after %d bytes", n)
	}
}

// TestSmallReads reads from an io.Reader that returns short reads.
func TestSmallReads(t *testing.T) {
	good, _ := file(false, 0, 100, 40_000, 700)
	r := NewReader(iotest.HalfReader(bytes.NewReader(good)), "f", 0)
	for range 3 {
		_, err := r.Next()
		require.NoError(t, err)
	}
	_, err := r.Next()
	require.Equal(t, io.EOF, err)
}

// TestResyncAroundZeros checks that Resync finds a record that follows pages of zeros, and whose
// payload of zeros reaches into the unused pages at the end of the block.
func TestResyncAroundZeros(t *testing.T) {
	for _, at := range []int{1, 2*pageSize - 7, 2*pageSize - 6, 2 * pageSize, BlockSize + 9} {
		b := AppendRecord(make([]byte, at), at%BlockSize, 0, false, make([]byte, 2*pageSize))
		r := NewLogReader(bytes.NewReader(append(b, make([]byte, 2*BlockSize)...)), "f", 0)
		found, err := r.Resync()
		require.NoError(t, err)
		require.True(t, found, "record at %d", at)
		rec, err := r.Next()
		require.NoError(t, err)
		require.Len(t, rec, 2*pageSize)
	}
}

func TestErrorMessages(t *testing.T) {
	good, _ := file(true, 3, 100)
	good[20] ^= 1
	_, err := readAll(t, good, 3)
	require.True(t, strings.HasPrefix(err.Error(), "f: torn record at 0x0: checksum mismatch: crc32c want "), err.Error())
}

func FuzzReader(f *testing.F) {
	for _, recyclable := range []bool{false, true} {
		good, _ := file(recyclable, 3, 10, 40_000, 0, 700)
		f.Add(good)
		f.Add(good[:len(good)-5])
	}
	f.Add([]byte{})
	f.Add(make([]byte, 100))
	f.Fuzz(func(t *testing.T, b []byte) {
		r := NewReader(bytes.NewReader(b), "f", 3)
		total := 0
		for {
			rec, err := r.Next()
			if err != nil {
				break
			}
			total += len(rec)
			if total > len(b) {
				t.Fatalf("read %d bytes of records from a file of %d bytes", total, len(b))
			}
		}
		l := NewLogReader(bytes.NewReader(b), "f", 3)
		for range len(b) + 2 {
			for {
				if _, err := l.Next(); err != nil {
					break
				}
			}
			if found, _ := l.Resync(); !found {
				return
			}
		}
		t.Fatal("Resync does not advance")
	})
}

// A file that ends at a page boundary could be the result of a kill, but not with a flipped bit.
func TestFlippedBitIsNeverUnfinished(t *testing.T) {
	isUnfinished := func(file []byte) bool {
		r := NewReader(bytes.NewReader(file), "f", 0)
		for {
			if _, err := r.Next(); err != nil {
				torn, ok := errors.AsType[*TornError](err)
				return ok && torn.Unfinished
			}
		}
	}
	file := AppendRecord(nil, 0, 0, false, make([]byte, 100))
	start := len(file)
	file = AppendRecord(file, start, 0, false, bytes.Repeat([]byte{'x'}, 2*pageSize-start-legacyHeaderLen))
	require.True(t, isUnfinished(file[:pageSize]))
	require.False(t, isUnfinished(file[:pageSize+1]))
	for bit := range 8 * (start + 2*legacyHeaderLen) {
		damaged := bytes.Clone(file)
		damaged[bit/8] ^= 1 << (bit % 8)
		require.False(t, isUnfinished(damaged), "bit %d", bit)
	}
}

// Random bytes often read as the header of a fragment that extends beyond a short file.
func TestGarbageIsNotUnfinished(t *testing.T) {
	file := make([]byte, pageSize)
	for seed := range 256 {
		_, _ = rand.NewChaCha8([32]byte{byte(seed)}).Read(file[:512]) // never fails
		file[6] = byte(seed)                                          // the type
		_, err := NewLogReader(bytes.NewReader(file), "f", 7).Next()
		torn, ok := errors.AsType[*TornError](err)
		require.True(t, ok && !torn.Unfinished, "seed %d: %v", seed, err)
	}
}
