package fuzz

import (
	"bytes"
	"context"
	"encoding/binary"
	"testing"

	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/sidecar"
	"github.com/cambiumdb/cambium/sstable/blob"
	"github.com/cambiumdb/cambium/sstable/block"
)

const blobName = "000012.blob"

// newBlob writes a blob file with one record per value, under two-byte keys.
func newBlob(t testing.TB, values [][]byte, c block.Compression) ([]byte, []blob.Index) {
	m := vfs.NewMem()
	w := blob.NewWriter(create(t, m, blobName), blob.WriterOptions{FileNum: 12, Compression: c})
	var xs []blob.Index
	for i, v := range values {
		x, err := w.Add([]byte{byte(i), byte(i >> 8)}, v)
		must(t, err)
		xs = append(xs, x)
	}
	_, err := w.Finish()
	must(t, err)
	return load(t, m, blobName), xs
}

func FuzzBlob(f *testing.F) {
	values := [][]byte{[]byte("a value"), {}, bytes.Repeat([]byte("long "), 100)}
	for _, c := range []block.Compression{block.None, block.Snappy, block.Zlib, block.LZ4, block.Zstd} {
		b, _ := newBlob(f, values, c)
		f.Add(b)
		f.Add(b[:len(b)-blob.FooterLen-3])
	}
	for _, b := range fixtures(f, ".blob", 1<<20) {
		f.Add(b[:4000]) // as if the writer had crashed
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		exerciseBlob(t, b)
		exerciseBlob(t, withChecksums(b))
		blobRoundTrip(t, b)
	})
}

// withChecksums returns a copy of a blob file with valid checksums, as far as its record lengths
// can be followed.
func withChecksums(file []byte) []byte {
	b := bytes.Clone(file)
	sum := func(p []byte) uint32 { return block.Checksum(block.ChecksumCRC32C, p) }
	for at := blob.HeaderLen; len(b)-at >= blob.RecordHeaderLen; {
		rec := b[at:]
		n := binary.LittleEndian.Uint64(rec) + binary.LittleEndian.Uint64(rec[8:])
		binary.LittleEndian.PutUint32(rec[24:], sum(rec[:24]))
		if n > uint64(len(rec)-blob.RecordHeaderLen) {
			break
		}
		end := blob.RecordHeaderLen + int(n)
		binary.LittleEndian.PutUint32(rec[28:], sum(rec[blob.RecordHeaderLen:end]))
		at += end
	}
	if foot := len(b) - blob.FooterLen; foot >= blob.HeaderLen && bytes.Equal(b[foot:foot+4], []byte{0x37, 0x8f, 0x24, 0}) {
		binary.LittleEndian.PutUint32(b[foot+28:], sum(b[foot:foot+28]))
	}
	return b
}

func exerciseBlob(t *testing.T, b []byte) {
	unsupported := isUnsupported
	records := uint64(0)
	before := allocated()
	r, err := blob.Open(newFile("db/"+blobName, b), blob.ReaderOptions{FileNum: 12})
	if err != nil {
		requireTypedError(t, err, blobName, unsupported)
		return
	}
	size := 0
	end, err := r.Iterate(func(rec blob.Record) error {
		size += blob.RecordHeaderLen + len(rec.Key) + len(rec.Stored)
		if size > len(b) {
			t.Fatalf("read %d bytes of records from a file of %d bytes", size, len(b))
		}
		records++
		if records > 20 {
			return nil // read only the first values
		}
		v, err := r.Get(rec.Key, rec.Index)
		if err != nil {
			requireTypedError(t, err, blobName, unsupported)
		}
		w, err2 := r.Value(nil, rec)
		if (err == nil) != (err2 == nil) {
			t.Fatalf("Get and Value disagree: %v and %v", err, err2)
		}
		equal(t, v, w, "value")
		return nil
	})
	if err != nil {
		requireTypedError(t, err, blobName, unsupported)
	}
	if end > int64(len(b)) {
		t.Fatalf("records end at offset %d in a file of %d bytes", end, len(b))
	}
	if _, err := r.Verify(context.Background(), nil); err != nil {
		requireTypedError(t, err, blobName, unsupported)
	}
	if _, err := blob.FindGap(t.Context(), newFile("db/"+blobName, b), 0, nil); err != nil {
		requireTypedError(t, err, blobName, unsupported)
	}
	perValue := min(block.MaxSize, uint64(len(b)+64)*(1<<16))
	if n := allocated() - before; n > 16*mib+(4*records+2)*(perValue+mib) {
		t.Fatalf("allocated %d bytes for %d records in a file of %d bytes", n, records, len(b))
	}
	must(t, r.Close())
}

func blobRoundTrip(t *testing.T, b []byte) {
	types := []block.Compression{block.None, block.Snappy, block.Zlib, block.LZ4, block.Zstd}
	values := chunks(b)
	values = values[:min(len(values), 1000)]
	file, xs := newBlob(t, values, types[len(b)%len(types)])
	r, err := blob.Open(newFile(blobName, file), blob.ReaderOptions{FileNum: 12})
	must(t, err)
	for i, x := range xs {
		v, err := r.Get([]byte{byte(i), byte(i >> 8)}, x)
		must(t, err)
		equal(t, values[i], v, "value")
	}
	_, err = r.Verify(context.Background(), nil)
	must(t, err)
	must(t, r.Close())
}

func FuzzBlobIndex(f *testing.F) {
	f.Add(blob.Index{File: 12, Offset: 70, Size: 500, Compression: block.Zstd}.Encode(nil))
	f.Add([]byte{0, 1, 2})
	f.Add([]byte{2, 1, 2, 3, 4, 0})
	file, _ := newBlob(f, [][]byte{[]byte("a value"), []byte("another")}, block.None)
	f.Fuzz(func(t *testing.T, b []byte) {
		requireAllocLimit(t, mib, func() {
			x, err := blob.DecodeIndex(b)
			if err != nil {
				return
			}
			y, err := blob.DecodeIndex(x.Encode(nil))
			must(t, err)
			if x != y {
				t.Fatalf("index %v became %v after re-encoding", x, y)
			}
			r, err := blob.Open(newFile(blobName, file), blob.ReaderOptions{FileNum: 12})
			must(t, err)
			x.File = 12
			if _, err := r.Get([]byte{0, 0}, x); err != nil {
				requireTypedError(t, err, blobName, isUnsupported)
			}
			must(t, r.Close())
		})
	})
}

func FuzzDeadSet(f *testing.F) {
	_, xs := newBlob(f, [][]byte{make([]byte, 100), make([]byte, 9000), make([]byte, 50), make([]byte, 5000)}, block.None)
	var d blob.DeadSet
	f.Add(d.Encode(nil))
	d.Add(2, xs[1])
	d.Add(2, xs[3])
	f.Add(d.Encode(nil))
	f.Fuzz(func(t *testing.T, b []byte) {
		before := allocated()
		d, rest, err := blob.DecodeDeadSet(b)
		// A single range can fill all 65,536 containers of the bitmap, and each costs a few words.
		if n := allocated() - before; n > 64<<20 {
			t.Fatalf("decoding %d bytes allocated %d bytes", len(b), n)
		}
		if err != nil {
			return
		}
		again, none, err := blob.DecodeDeadSet(d.Encode(nil))
		must(t, err)
		state := sidecar.ManifestState{DBID: "id", Manifest: 5, ManifestBytes: 100}
		files, err := sidecar.DecodeGarbageMap("f", sidecar.EncodeGarbageMap(state, []sidecar.BlobGarbage{{Num: 7, Dead: d}}), state)
		must(t, err)
		if len(files) != 1 || !bytes.Equal(files[0].Dead.Encode(nil), d.Encode(nil)) {
			t.Fatalf("set %x changed in a round trip through CAMBIUM-DEAD", d.Encode(nil))
		}
		if len(none) > 0 || len(rest) > len(b) || !bytes.Equal(again.Encode(nil), d.Encode(nil)) {
			t.Fatalf("set %x became %x after re-encoding", d.Encode(nil), again.Encode(nil))
		}
		end := int64(0)
		for off, n := range d.Holes(vfs.HoleUnit, nil) {
			if off < end || n <= 0 || off%vfs.HoleUnit != 0 || n%vfs.HoleUnit != 0 {
				t.Fatalf("invalid hole of %d bytes at offset %d; the previous hole ended at %d", n, off, end)
			}
			end = off + n
		}
	})
}

// A value may contain the bytes of a record. That record must not end the gap.
func TestGapIgnoresRecordInDamagedValue(t *testing.T) {
	inner, _ := newBlob(t, [][]byte{[]byte("v")}, block.None)
	file, xs := newBlob(t, [][]byte{nil, inner[:len(inner)-blob.FooterLen], nil}, block.None)
	file[xs[1].Offset] ^= 1
	gap, err := blob.FindGap(t.Context(), newFile(blobName, file), 0, nil)
	must(t, err)
	equal(t, []byte{0, 0}, gap.Before, "key before the gap")
	if want := xs[1].Offset + xs[1].Size; gap.End != want {
		t.Errorf("the gap ends at %d, want %d", gap.End, want)
	}
}

// A value may contain 24 bytes and their checksum, such as a short block of a table.
func TestGapIgnoresUnsupportedHeaderInDamagedValue(t *testing.T) {
	value := bytes.Repeat([]byte{1}, 24)
	value = binary.LittleEndian.AppendUint32(value, block.Checksum(block.ChecksumCRC32C, value))
	file, xs := newBlob(t, [][]byte{nil, value, nil}, block.None)
	file[xs[0].Offset+xs[0].Size] ^= 1 // the length of the second key
	gap, err := blob.FindGap(t.Context(), newFile(blobName, file), 0, nil)
	must(t, err)
	if want := xs[1].Offset + xs[1].Size; gap.End != want {
		t.Errorf("the gap ends at %d, want %d", gap.End, want)
	}
}
