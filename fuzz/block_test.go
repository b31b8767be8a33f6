package fuzz

import (
	"bytes"
	"testing"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/block"
)

func FuzzBlock(f *testing.F) {
	b := block.NewBuilder(4)
	for _, k := range seedKeys(20) {
		b.Add(ikey.Make(k, 9, ikey.KindSet).Encode(nil), k)
	}
	f.Add(bytes.Clone(b.Finish()), []byte("key0042"))
	const hashed = "\x00\x09\x01a\x01\x00\x00\x00\x00\x00\x00\x00v" + "\x00\x00\x00\x00" + "\x00\x01\x00" + "\x01\x00\x00\x80"
	f.Add([]byte(hashed), []byte("a"))
	const separated = "\x00\x09\x01\x00a\x01\x00\x00\x00\x00\x00\x00\x00" + "v" + "\x00\x00\x00\x00\x0d\x00\x00\x00\x01\x00\x00\x10"
	f.Add([]byte(separated), []byte("a"))
	f.Fuzz(func(t *testing.T, b, key []byte) {
		requireAllocLimit(t, 4*mib+uint64(len(b))*16, func() {
			exerciseBlock(t, b, key)
			exerciseRawBlock(t, b)
		})
		exerciseTable(t, assemble(tableBlocks{data: append([]byte{}, b...)}))
		blockRoundTrip(t, b)
	})
}

func exerciseBlock(t *testing.T, b, key []byte) {
	var it block.Iter
	if err := it.Init(b, block.Origin{File: tableName}); err != nil {
		requireTypedError(t, err, tableName, isUnsupported)
		return
	}
	check := func() {
		if err := it.Err(); err != nil {
			requireTypedError(t, err, tableName, isUnsupported)
		}
	}
	steps, size := 0, 0
	for ok := it.First(); ok; ok = it.Next() {
		size += len(it.Value())
		steps++
		if steps > len(b) || size > len(b) {
			t.Fatalf("read %d entries with %d bytes of values from a block of %d bytes", steps, size, len(b))
		}
	}
	check()
	steps = 0
	for ok := it.Last(); ok && steps < maxSteps; ok = it.Prev() {
		steps++
	}
	check()
	trailer := ikey.MakeTrailer(5, ikey.KindSet)
	it.SeekGE(key, trailer)
	check()
	it.SeekLT(key, trailer)
	check()
	it.SeekForGet(key, trailer)
	check()
}

func exerciseRawBlock(t *testing.T, b []byte) {
	var it block.RawIter
	if err := it.Init(b, block.Origin{File: tableName}); err != nil {
		requireTypedError(t, err, tableName, isUnsupported)
		return
	}
	for steps := 0; it.Next(); steps++ {
		if steps > len(b) || len(it.Value()) > len(b) {
			t.Fatalf("read %d entries from a block of %d bytes", steps, len(b))
		}
	}
	if err := it.Err(); err != nil {
		requireTypedError(t, err, tableName, isUnsupported)
	}
}

// blockRoundTrip builds a block from keys derived from b, and reads it back.
func blockRoundTrip(t *testing.T, b []byte) {
	keys := sortedKeys(b)
	w := block.NewBuilder(1 + len(b)%20)
	for _, k := range keys {
		w.Add(ikey.Make(k, 7, ikey.KindSet).Encode(nil), k)
	}
	var it block.Iter
	must(t, it.Init(w.Finish(), block.Origin{}))
	i := 0
	for ok := it.First(); ok; ok = it.Next() {
		equal(t, keys[i], it.Key().User, "key")
		equal(t, keys[i], it.Value(), "value")
		i++
	}
	must(t, it.Err())
	if i != len(keys) {
		t.Fatalf("read %d of %d entries", i, len(keys))
	}
	for _, k := range keys {
		if !it.SeekForGet(k, ikey.MakeTrailer(ikey.MaxSeq, ikey.KindSet)) {
			t.Fatalf("key %x was not found", k)
		}
		equal(t, k, it.Key().User, "key after the seek")
	}
}

func FuzzDecompress(f *testing.F) {
	text := bytes.Repeat([]byte("some text that compresses, "), 20)
	for typ := range 8 {
		c := block.Compression(typ)
		f.Add(uint8(typ), text)
		if c.Writable() {
			b, err := block.Compress(nil, text, c, 0, nil)
			must(f, err)
			f.Add(uint8(typ), b)
		}
	}
	f.Fuzz(func(t *testing.T, typ uint8, b []byte) {
		c := block.Compression(typ % 9)
		size, body, err := block.DecompressedSize(b, c)
		if err == nil && size <= 4*mib {
			requireAllocLimit(t, 32*mib+4*uint64(size), func() { _ = block.Decompress(make([]byte, size), body, c, nil) })
		}
		if !c.Writable() {
			return
		}
		packed, err := block.Compress(nil, b, c, 0, nil)
		must(t, err)
		size, body, err = block.DecompressedSize(packed, c)
		must(t, err)
		out := make([]byte, size)
		must(t, block.Decompress(out, body, c, nil))
		equal(t, b, out, c.String())
	})
}
