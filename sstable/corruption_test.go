package sstable

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/iterator"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable/block"
)

// bytesFile is a read-only file backed by a slice. The read with number failAt, counting from 1,
// fails with errDevice.
type bytesFile struct {
	vfs.File
	data   []byte
	reads  int
	failAt int
	closed int
}

var errDevice = errors.New("injected read error")

func (f *bytesFile) ReadAt(p []byte, off int64) (int, error) {
	f.reads++
	if f.reads == f.failAt {
		return 0, errDevice
	}
	if off >= int64(len(f.data)) {
		return 0, io.EOF
	}
	n := copy(p, f.data[off:])
	if n < len(p) {
		return n, io.EOF
	}
	return n, nil
}

func (f *bytesFile) Size() (int64, error) { return int64(len(f.data)), nil }
func (f *bytesFile) Name() string         { return "db/000123.sst" }
func (f *bytesFile) Direct() bool         { return false }
func (f *bytesFile) Alignment() int       { return 4096 }
func (f *bytesFile) Close() error {
	f.closed++
	return nil
}

// fileBytes reads a whole file.
func fileBytes(t testing.TB, fs vfs.FS, name string) []byte {
	t.Helper()
	f, err := fs.Open(name, vfs.Buffered)
	require.NoError(t, err)
	defer f.Close()
	n, err := f.Size()
	require.NoError(t, err)
	b := make([]byte, n)
	require.NoError(t, vfs.ReadFullAt(f, b, 0))
	return b
}

// smallTable returns a small table that has every kind of block, and its content. The table
// for zstd is partitioned.
func smallTable(t testing.TB, comp block.Compression) ([]byte, content) {
	t.Helper()
	partitionSize := 0
	if comp == block.Zstd {
		partitionSize = 40
	}
	c := numbered(40, 30)
	c.points[3] = pair{ikey.Make(c.points[3].key.User, 4, ikey.KindDelete), ""}
	c.ranges = []rangedel.Tombstone{{Start: []byte("key000010"), End: []byte("key000012"), Seq: 99}}
	fs, name := tableOf(t, c, WriterOptions{BlockSize: 200, BitsPerKey: 10, Compression: comp, PartitionSize: partitionSize})
	return fileBytes(t, fs, name), c
}

// readEverything reads r through every method and returns the first error. If c is not nil, a
// result that differs from c fails the test.
func readEverything(t testing.TB, r *Reader, c *content) error {
	if _, err := r.Verify(context.Background()); err != nil {
		return err
	}
	if _, err := r.Layout(0); err != nil {
		return err
	}
	n := 0
	for _, compaction := range []bool{false, true} {
		it := r.NewIterator(IterOptions{Compaction: compaction})
		n = 0
		for ok := it.First(); ok; ok = it.Next() {
			if c != nil && (ikey.Bytewise.CompareKeys(c.points[n].key, it.Key()) != 0 || c.points[n].val != string(it.Value())) {
				t.Fatalf("entry %d is %v, want %v", n, it.Key(), c.points[n].key)
			}
			n++
		}
		err := errors.Join(it.Err(), it.Close())
		if err != nil {
			return err
		}
		if c != nil {
			require.Equal(t, len(c.points), n)
		}
	}
	if c == nil {
		return nil
	}
	require.Equal(t, rangedel.List(c.ranges).String(), r.RangeDels().String())
	for _, p := range c.points {
		v, ok, err := r.Get(p.key.User, ikey.MaxSeq)
		if err != nil {
			return err
		}
		if !ok || p.val != string(v.Bytes) {
			t.Fatalf("get %v: %v %q", p.key, ok, v.Bytes)
		}
		v.Release()
	}
	return nil
}

// TestEveryByteFlipped corrupts each byte of a table in turn. The reader must return an error that
// names the file, or the original data.
func TestEveryByteFlipped(t *testing.T) {
	for _, comp := range []block.Compression{block.None, block.Snappy, block.Zstd} {
		data, c := smallTable(t, comp)
		silent := 0
		for at := range data {
			for _, mask := range []byte{0x01, 0xff} {
				f := &bytesFile{data: data}
				data[at] ^= mask
				r, err := Open(f, ReaderOptions{})
				if err == nil {
					err = readEverything(t, r, &c)
					require.NoError(t, r.Close())
				}
				data[at] ^= mask
				require.Equal(t, 1, f.closed)
				if err == nil {
					silent++
					continue
				}
				ce, ok := corrupt.As(err)
				require.True(t, ok, "byte %#x: %v", at, err)
				require.Equal(t, "000123.sst", ce.File)
			}
		}
		// Only the footer has no checksum. Changes to its padding, and changes that produce another
		// valid value, go undetected.
		require.Less(t, silent, 2*footerLen)
	}
}

// TestCorruptionMessage checks the text of a checksum error.
func TestCorruptionMessage(t *testing.T) {
	data, _ := smallTable(t, block.None)
	data[10] ^= 0xff
	r, err := Open(&bytesFile{data: data}, ReaderOptions{})
	require.NoError(t, err)
	defer r.Close()
	_, _, err = r.Get([]byte("key000000"), ikey.MaxSeq)
	require.Regexp(t, `^corruption: 000123.sst at 0x0: checksum mismatch in block of \d+ bytes: crc32c want [0-9a-f]{8} got [0-9a-f]{8}$`, err.Error())
	_, err = r.Verify(context.Background())
	require.ErrorContains(t, err, "crc32c")
}

// TestGarbageWithoutChecksums corrupts tables whose checksums are disabled. The decoders may return
// anything, but they must terminate and must not panic.
func TestGarbageWithoutChecksums(t *testing.T) {
	rnd := rand.New(rand.NewPCG(7, 8))
	for _, comp := range []block.Compression{block.None, block.Snappy, block.Zlib, block.LZ4, block.Zstd} {
		data, _ := smallTable(t, comp)
		data = withoutChecksums(t, data)
		for range 700 {
			bad := append([]byte(nil), data...)
			for range 1 + rnd.IntN(4) {
				bad[rnd.IntN(len(bad)-footerLen)] = byte(rnd.Uint32())
			}
			exerciseTable(t, bad)
		}
	}
}

// TestZerosUpToFooter zeroes a sector that ends at each offset in the footer.
func TestZerosUpToFooter(t *testing.T) {
	data, _ := smallTable(t, block.None)
	for end := len(data) - footerLen + 1; end <= len(data); end++ {
		bad := append([]byte(nil), data...)
		clear(bad[end-512 : end])
		bad[0] = 0xb1 // an unknown compression type, if it is taken for a block trailer
		_, err := Open(&bytesFile{data: bad}, ReaderOptions{})
		_, damaged := corrupt.As(err)
		require.True(t, damaged, "zeros up to %d: %v", end, err)
	}
}

// withoutChecksums returns a readable copy of table whose footer disables checksums.
func withoutChecksums(t testing.TB, table []byte) []byte {
	b, foot := append([]byte(nil), table...), len(table)-footerLen
	b[foot] = byte(block.ChecksumNone)
	clear(b[foot-4 : foot]) // a valid checksum of the metaindex would show that the footer is damaged
	r, err := Open(&bytesFile{data: b}, ReaderOptions{})
	require.NoError(t, err)
	require.NoError(t, r.Close())
	return b
}

// exerciseTable runs every read path over arbitrary bytes.
func exerciseTable(t testing.TB, data []byte) {
	r, err := Open(&bytesFile{data: data}, ReaderOptions{})
	if err != nil {
		return
	}
	defer r.Close()
	_ = readEverything(t, r, nil)
	it := r.NewIterator(IterOptions{})
	defer it.Close()
	steps := 0
	for ok := it.Last(); ok && steps < 1000; ok = it.Prev() {
		steps++
	}
	for _, user := range []string{"", "key000000", "key000020", "key000039", "zzz"} {
		k := ikey.Seek([]byte(user), ikey.MaxSeq)
		for _, seek := range []func(ikey.Key) bool{it.SeekGE, it.SeekLT} {
			if seek(k) {
				_ = it.Key().String()
			}
		}
		v, _, _ := r.Get([]byte(user), ikey.MaxSeq)
		v.Release()
	}
}

// FuzzTable runs exerciseTable on fuzzed tables.
func FuzzTable(f *testing.F) {
	for _, comp := range []block.Compression{block.None, block.Snappy, block.LZ4, block.Zstd} {
		data, _ := smallTable(f, comp)
		f.Add(data)
		f.Add(withoutChecksums(f, data))
	}
	f.Fuzz(func(t *testing.T, data []byte) { exerciseTable(t, data) })
}

// TestEveryReadFails fails one read at a time. The caller must see the I/O error, not corruption or
// the end of the table.
func TestEveryReadFails(t *testing.T) {
	data, c := bigTable(t)
	probe := func(failAt int) (reads int, err error) {
		f := &bytesFile{data: data, failAt: failAt}
		r, err := Open(f, ReaderOptions{})
		if err != nil {
			return f.reads, err
		}
		err = readEverything(t, r, &c)
		require.NoError(t, r.Close())
		return f.reads, err
	}
	total, err := probe(0)
	require.NoError(t, err)
	require.Greater(t, total, 100)
	for n := 1; n <= total; n += 1 + n/30 {
		_, err := probe(n)
		require.ErrorIs(t, err, errDevice, "read %d of %d", n, total)
		_, isCorrupt := corrupt.As(err)
		require.False(t, isCorrupt)
		require.NotErrorIs(t, err, io.EOF)
	}
}

// bigTable returns a table that is larger than the readahead buffer, and its content.
func bigTable(t testing.TB) ([]byte, content) {
	t.Helper()
	c := numbered(150, 8000)
	fs, name := tableOf(t, c, WriterOptions{BitsPerKey: 10})
	return fileBytes(t, fs, name), c
}

// TestIteratorErrorIsSticky checks that an iterator reports a read error until it is repositioned.
func TestIteratorErrorIsSticky(t *testing.T) {
	data, _ := bigTable(t)
	f := &bytesFile{data: data}
	r, err := Open(f, ReaderOptions{})
	require.NoError(t, err)
	defer r.Close()
	it := r.NewIterator(IterOptions{})
	defer it.Close()
	f.failAt = f.reads + 3
	steps := 0
	for ok := it.First(); ok; ok = it.Next() {
		steps++
	}
	require.Less(t, steps, 150)
	for _, move := range []func() bool{it.Next, it.Prev} {
		require.False(t, move())
		require.ErrorIs(t, it.Err(), errDevice)
		require.False(t, it.Valid())
	}
	require.True(t, it.First())
	require.NoError(t, it.Err())
}

// TestTruncated checks that Open rejects every proper prefix of a table.
func TestTruncated(t *testing.T) {
	data, _ := smallTable(t, block.None)
	for n := range data {
		_, err := Open(&bytesFile{data: data[:n]}, ReaderOptions{})
		require.Error(t, err)
	}
}

// TestFooters checks which format versions Open accepts, and the errors for invalid footers.
func TestFooters(t *testing.T) {
	data, _ := smallTable(t, block.None)
	open := func(edit func(foot []byte)) error {
		bad := append([]byte(nil), data...)
		edit(bad[len(bad)-footerLen:])
		r, err := Open(&bytesFile{data: bad}, ReaderOptions{})
		if err == nil {
			require.NoError(t, r.Close())
		}
		return err
	}
	for _, version := range []uint32{2, 3, 4, 5} {
		require.NoError(t, open(func(b []byte) { binary.LittleEndian.PutUint32(b[41:], version) }))
	}
	for _, version := range []uint32{8, 9, 99} {
		err := open(func(b []byte) { binary.LittleEndian.PutUint32(b[41:], version) })
		require.EqualError(t, err, fmt.Sprintf("000123.sst: unsupported: format_version %d (supported versions are 2 to 7)", version))
	}
	for i := range 8 * footerLen {
		if err := open(func(b []byte) { b[i/8] ^= 1 << (i % 8) }); err != nil {
			require.ErrorAs(t, err, new(*corrupt.Error), "bit %d", i)
		}
	}
	require.ErrorContains(t, open(func(b []byte) { binary.LittleEndian.PutUint64(b[45:], legacyMagic) }), "LevelDB table")
	require.ErrorContains(t, open(func(b []byte) { b[50]++ }), "wrong table magic number: want 88e241b785f4cff7")
	require.ErrorContains(t, open(func(b []byte) { b[0] = 5 }), "checksum type 5, but the table uses crc32c")
	require.ErrorContains(t, open(func(b []byte) { binary.LittleEndian.PutUint32(b[41:], 6) }), "does not match the footer's layout")
}

// toVersion6 converts a table from Writer to format version 6, which has context checksums.
func toVersion6(t testing.TB, data []byte, context uint32) []byte {
	t.Helper()
	r, err := Open(&bytesFile{data: data}, ReaderOptions{})
	require.NoError(t, err)
	defer r.Close()
	out := append([]byte(nil), data[:r.footer.metaindex.Offset]...)
	addContext := func(h block.Handle) {
		trailer := out[h.Offset+h.Size:]
		sum := binary.LittleEndian.Uint32(trailer[1:]) + block.ContextModifier(context, h.Offset)
		binary.LittleEndian.PutUint32(trailer[1:], sum)
	}
	l, err := r.Layout(0)
	require.NoError(t, err)
	for _, b := range l.Blocks {
		addContext(b.Handle)
	}
	addContext(r.footer.index)
	meta := block.NewBuilder(1)
	metas := map[string]block.Handle{metaIndex: r.footer.index}
	for _, m := range r.meta {
		addContext(m.Handle)
		metas[m.Name] = m.Handle
	}
	for _, name := range []string{metaFullFilter, metaIndex, metaProperties, metaRangeDel} {
		if h, ok := metas[name]; ok {
			addMeta(meta, name, h)
		}
	}
	h := block.Handle{Offset: uint64(len(out))}
	b := meta.Finish()
	h.Size = uint64(len(b))
	out = append(out, block.AppendTrailer(b, block.None, r.footer.checksum)...)
	addContext(h)
	off := uint64(len(out))
	foot := make([]byte, footerLen)
	foot[0] = byte(r.footer.checksum)
	copy(foot[1:], extendedMagic[:])
	binary.LittleEndian.PutUint32(foot[9:], context)
	binary.LittleEndian.PutUint32(foot[13:], uint32(h.Size))
	binary.LittleEndian.PutUint32(foot[41:], 6)
	binary.LittleEndian.PutUint64(foot[45:], magic)
	sum := block.Checksum(r.footer.checksum, foot) + block.ContextModifier(context, off)
	binary.LittleEndian.PutUint32(foot[5:], sum)
	return append(out, foot...)
}

// TestVersion6 reads a table with context checksums, and checks that corruption of any footer byte
// is detected.
func TestVersion6(t *testing.T) {
	data, c := smallTable(t, block.Snappy)
	data = toVersion6(t, data, 0xfeedbeef)
	r, err := Open(&bytesFile{data: data}, ReaderOptions{})
	require.NoError(t, err)
	require.NoError(t, readEverything(t, r, &c))
	require.NoError(t, r.Close())
	for at := len(data) - footerLen; at < len(data); at++ {
		bad := append([]byte(nil), data...)
		bad[at] ^= 0x10
		_, err := Open(&bytesFile{data: bad}, ReaderOptions{})
		require.Error(t, err, "footer byte %d", at-len(data)+footerLen)
	}
}

var _ iterator.Iterator = (*tableIter)(nil)
