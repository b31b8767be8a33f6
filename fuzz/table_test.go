package fuzz

import (
	"bytes"
	"context"
	"encoding/binary"
	"fmt"
	"testing"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/internal/lsm/rangedel"
	"github.com/cambiumdb/cambium/sstable"
	"github.com/cambiumdb/cambium/sstable/block"
)

const (
	tableName = "000007.sst"
	footerLen = 53
	maxSteps  = 2000 // a corrupt index may refer to one block many times
)

// newTable writes a table with one entry per key.
func newTable(t testing.TB, keys [][]byte, o sstable.WriterOptions) []byte {
	m := vfs.NewMem()
	w := sstable.NewWriter(create(t, m, tableName), o)
	for i, k := range keys {
		must(t, w.Add(ikey.Make(k, uint64(i+1), ikey.KindSet), append([]byte("value of "), k...)))
	}
	_, err := w.Finish()
	must(t, err)
	return load(t, m, tableName)
}

func seedKeys(n int) (keys [][]byte) {
	for i := range n {
		keys = append(keys, fmt.Appendf(nil, "key%04d", i*7))
	}
	return keys
}

// withoutChecksums returns a copy of table whose footer disables checksums, so that mutated bytes
// reach the decoders.
func withoutChecksums(table []byte) []byte {
	b := bytes.Clone(table)
	if len(b) >= footerLen {
		b[len(b)-footerLen] = byte(block.ChecksumNone)
		clear(b[max(0, len(b)-footerLen-4) : len(b)-footerLen]) // the metaindex's checksum
	}
	return b
}

func FuzzTable(f *testing.F) {
	for _, o := range []sstable.WriterOptions{
		{},
		{BlockSize: 200, BitsPerKey: 10},
		{BlockSize: 300, Compression: block.Snappy, RestartInterval: 3},
		{BlockSize: 300, Compression: block.Zstd, BitsPerKey: 5},
		{BlockSize: 50, BitsPerKey: 30, PartitionSize: 70},
		{BlockSize: 300, Compression: block.LZ4},
		{BlockSize: 300, Compression: block.Zlib},
	} {
		f.Add(newTable(f, seedKeys(60), o))
	}
	f.Add(rangeDelTable(f))
	for _, b := range fixtures(f, ".sst", 32<<10) {
		f.Add(b)
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		exerciseTable(t, b)
		exerciseTable(t, withoutChecksums(b))
	})
}

func rangeDelTable(f *testing.F) []byte {
	m := vfs.NewMem()
	w := sstable.NewWriter(create(f, m, tableName), sstable.WriterOptions{})
	must(f, w.AddRangeDelete([]byte("b"), []byte("d"), 9))
	must(f, w.AddRangeDelete([]byte("c"), []byte("x"), 7))
	must(f, w.Add(ikey.Make([]byte("c"), 8, ikey.KindDelete), nil))
	_, err := w.Finish()
	must(f, err)
	return load(f, m, tableName)
}

// exerciseTable opens b as a table and runs every read path. Its allocation limit lets each block
// expand by the largest possible compression ratio.
func exerciseTable(t *testing.T, b []byte) {
	before := allocated()
	var counters sstable.Counters
	r, err := sstable.Open(newFile("db/"+tableName, b), sstable.ReaderOptions{Counters: &counters})
	if err != nil {
		requireTypedError(t, err, tableName, isUnsupported)
	} else {
		walkTable(t, r)
		must(t, r.Close())
	}
	reads := counters.BlockReads.Load() + 2
	perRead := min(block.MaxSize, uint64(len(b)+64)*(1<<16)) + 4*mib
	if n := allocated() - before; n > 32*mib+reads*perRead {
		t.Fatalf("allocated %d bytes in %d block reads from a file of %d bytes", n, reads, len(b))
	}
}

func walkTable(t *testing.T, r *sstable.Reader) {
	fail := func(err error) {
		if err != nil {
			requireTypedError(t, err, tableName, isUnsupported)
		}
	}
	var keys [][]byte
	it := r.NewIterator(sstable.IterOptions{NoFill: true})
	steps := 0
	for ok := it.First(); ok && steps < maxSteps; ok = it.Next() {
		if steps%50 == 0 {
			keys = append(keys, bytes.Clone(it.Key().User))
		}
		steps++
	}
	fail(it.Err())
	steps = 0
	for ok := it.Last(); ok && steps < maxSteps/4; ok = it.Prev() {
		steps++
	}
	fail(it.Err())
	for _, k := range append(keys[:min(len(keys), 8)], nil, []byte("key0100x")) {
		if it.SeekGE(ikey.Seek(k, ikey.MaxSeq)) {
			it.Prev()
		}
		fail(it.Err())
		if it.SeekLT(ikey.Seek(k, 3)) {
			it.Next()
		}
		fail(it.Err())
		_, err := r.MayContain(k)
		fail(err)
		v, _, err := r.Get(k, ikey.MaxSeq)
		fail(err)
		v.Release()
	}
	fail(it.Close())
	rangedel.NewSet(r.Order(), r.RangeDels()).Cover([]byte("c"), ikey.MaxSeq)
	_ = r.Properties()
	fail(r.Sample([]float64{0, 0.5, 0.99}, &sstable.WriterOptions{}, func(ikey.Key, []byte, float64) {}))
	_, err := r.Layout(100)
	fail(err)
	if steps < maxSteps/4 { // too slow if thousands of index entries refer to one block
		_, err = r.Verify(context.Background())
		fail(err)
	}
}

// tableBlocks holds the uncompressed blocks for assemble. A nil filter is omitted, and any other
// nil block is replaced by a valid one.
type tableBlocks struct{ data, index, filter, properties []byte }

// assemble builds a table without checksums from p.
func assemble(p tableBlocks) []byte {
	key := ikey.Make([]byte("key"), 5, ikey.KindSet).Encode(nil)
	if p.data == nil {
		b := block.NewBuilder(16)
		b.Add(key, []byte("value"))
		p.data = b.Finish()
	}
	var out []byte
	add := func(payload []byte) block.Handle {
		h := block.Handle{Offset: uint64(len(out)), Size: uint64(len(payload))}
		out = append(out, block.AppendTrailer(bytes.Clone(payload), block.None, block.ChecksumNone)...)
		return h
	}
	data := add(p.data)
	var ib block.IndexBuilder
	ib.Add(key, nil, data)
	index, userKeys := ib.Finish(nil)
	if p.index == nil {
		p.index = index
	}
	if p.properties == nil {
		p.properties = properties(userKeys)
	}
	indexAt := add(p.index)
	meta := block.NewBuilder(1)
	if p.filter != nil {
		meta.Add([]byte("fullfilter.rocksdb.BuiltinBloomFilter"), add(p.filter).Encode(nil))
	}
	meta.Add([]byte("rocksdb.properties"), add(p.properties).Encode(nil))
	metaAt := add(bytes.Clone(meta.Finish()))

	foot := metaAt.Encode([]byte{byte(block.ChecksumNone)})
	foot = append(indexAt.Encode(foot), make([]byte, footerLen)...)[:1+40]
	foot = binary.LittleEndian.AppendUint32(foot, 5)
	return append(out, binary.LittleEndian.AppendUint64(foot, 0x88e241b785f4cff7)...)
}

// properties returns a minimal valid properties block.
func properties(userKeys bool) []byte {
	b := block.NewBuilder(1 << 30)
	one := []byte{1}
	userKey := []byte{0}
	if userKeys {
		userKey = one
	}
	for _, p := range []struct {
		name  string
		value []byte
	}{
		{"rocksdb.block.based.table.index.type", make([]byte, 4)},
		{"rocksdb.block.based.table.whole.key.filtering", []byte("1")},
		{"rocksdb.comparator", []byte("leveldb.BytewiseComparator")},
		{"rocksdb.index.key.is.user.key", userKey},
		{"rocksdb.index.value.is.delta.encoded", one},
		{"rocksdb.num.data.blocks", one},
		{"rocksdb.num.entries", one},
	} {
		b.Add([]byte(p.name), p.value)
	}
	return bytes.Clone(b.Finish())
}

func FuzzFilter(f *testing.F) {
	f.Add([]byte{}, []byte("k"), uint8(10))
	f.Add(append(bytes.Repeat([]byte{0x5a}, 128), 0xff, 0, 6, 0, 0), []byte("\x03abc\x02de"), uint8(10))
	f.Add(append(bytes.Repeat([]byte{0xff}, 64), 6, 1, 0, 0, 0), []byte("\x01a\x01b\x01c"), uint8(1))
	f.Add([]byte{0xfe, 0, 0, 0, 0, 1}, bytes.Repeat([]byte("\x05hello"), 300), uint8(50))
	f.Fuzz(func(t *testing.T, filter, keys []byte, bits uint8) {
		exerciseTable(t, assemble(tableBlocks{filter: append([]byte{}, filter...)}))
		sorted := sortedKeys(keys)
		if len(sorted) == 0 {
			return
		}
		table := newTable(t, sorted, sstable.WriterOptions{BitsPerKey: float64(bits)})
		r, err := sstable.Open(newFile(tableName, table), sstable.ReaderOptions{})
		must(t, err)
		for _, k := range sorted {
			may, err := r.MayContain(k)
			must(t, err)
			v, ok, err := r.Get(k, ikey.MaxSeq)
			must(t, err)
			if !may || !ok {
				t.Fatalf("key %x was not found: MayContain %v, Get %v", k, may, ok)
			}
			v.Release()
		}
		must(t, r.Close())
	})
}

// salvageWithKeyList salvages a table with a damaged first block, and list as its list of keys.
func salvageWithKeyList(t *testing.T, list []byte) {
	table := newTable(t, seedKeys(6), sstable.WriterOptions{BlockSize: 50, UserProperties: map[string]string{sstable.PropertyKeys: string(list)}})
	table[0] ^= 1
	_, err := sstable.Salvage(newFile(tableName, table), nil)
	must(t, err)
}

func FuzzProperties(f *testing.F) {
	f.Add(properties(true), "user.name", []byte("value"))
	f.Add(properties(false), "", []byte{})
	f.Add(properties(true), "keys", []byte("\x07key0000\x07key0007"))
	f.Fuzz(func(t *testing.T, props []byte, name string, value []byte) {
		exerciseTable(t, assemble(tableBlocks{properties: append([]byte{}, props...)}))
		salvageWithKeyList(t, value)
		name = "user." + name
		o := sstable.WriterOptions{UserProperties: map[string]string{name: string(value)}}
		r, err := sstable.Open(newFile(tableName, newTable(t, seedKeys(2), o)), sstable.ReaderOptions{})
		must(t, err)
		if got := r.Properties().User[name]; got != string(value) {
			t.Fatalf("property %q: want %x got %x", name, value, got)
		}
		must(t, r.Close())
	})
}

func FuzzIndex(f *testing.F) {
	var ib block.IndexBuilder
	for i := range 20 {
		last := ikey.Make(fmt.Appendf(nil, "key%02d", i), 5, ikey.KindSet).Encode(nil)
		next := ikey.Make(fmt.Appendf(nil, "key%02d", i+1), 5, ikey.KindSet).Encode(nil)
		ib.Add(last, next, block.Handle{Offset: uint64(i) * 1000, Size: 990})
	}
	index, _ := ib.Finish(nil)
	f.Add(index, uint8(3))
	f.Add(index, uint8(0))
	f.Add(index, uint8(7))
	f.Fuzz(func(t *testing.T, b []byte, format uint8) {
		requireAllocLimit(t, 4*mib+uint64(len(b))*8, func() { exerciseIndex(t, b, format) })
		exerciseTable(t, assemble(tableBlocks{index: append([]byte{}, b...)}))
	})
}

func exerciseIndex(t *testing.T, b []byte, format uint8) {
	var it block.IndexIter
	f := block.IndexFormat{UserKeys: format&1 != 0, DeltaValue: format&2 != 0, FirstKey: format&4 != 0}
	if err := it.Init(b, f, block.Origin{File: tableName}); err != nil {
		requireTypedError(t, err, tableName, isUnsupported)
		return
	}
	check := func() {
		if err := it.Err(); err != nil {
			requireTypedError(t, err, tableName, isUnsupported)
		}
	}
	steps := 0
	for ok := it.First(); ok; ok = it.Next() {
		_, _ = it.UserKey(), it.FirstKey()
		steps++
		if steps > len(b) {
			t.Fatalf("read more than %d entries from a block of %d bytes", steps, len(b))
		}
	}
	check()
	steps = 0
	for ok := it.Last(); ok && steps < maxSteps; ok = it.Prev() {
		steps++
	}
	check()
	for _, k := range []string{"", "key10", "zz"} {
		it.SeekGE([]byte(k), ikey.MakeTrailer(3, ikey.KindSet))
		check()
	}
}

// TestAssemble checks that assemble and withoutChecksums produce readable tables.
func TestAssemble(t *testing.T) {
	for _, b := range [][]byte{assemble(tableBlocks{}), withoutChecksums(newTable(t, [][]byte{[]byte("key")}, sstable.WriterOptions{}))} {
		r, err := sstable.Open(newFile(tableName, b), sstable.ReaderOptions{})
		must(t, err)
		v, ok, err := r.Get([]byte("key"), ikey.MaxSeq)
		must(t, err)
		if !ok || !bytes.Contains(v.Bytes, []byte("value")) {
			t.Fatalf("key: %v %q", ok, v.Bytes)
		}
		v.Release()
		must(t, r.Close())
	}
}
