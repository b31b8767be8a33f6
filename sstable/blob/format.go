// Package blob reads and writes RocksDB's integrated blob files, which store large values outside
// the tables. In place of such a value, a table stores a small Index (kind 0x11).
//
// The package is importable but carries no compatibility promise: its API may change in any
// release. Applications should use package engine.
//
//	w := blob.NewWriter(sw, blob.WriterOptions{FileNum: 16, Compression: block.Zstd})
//	idx, err := w.Add(key, value) // store idx.Encode(nil) in the table
//	info, err := w.Finish()
//	...
//	r, err := blob.Open(f, blob.ReaderOptions{FileNum: 16, Cache: c})
//	value, err := r.Get(key, idx)
//
// DeadSet and LiveSet track which records of a file are still referenced, so that the engine can
// punch holes over the others.
//
// A Reader is safe for concurrent use. Writer, DeadSet and LiveSet are not.
//
// # Format
//
// The format is defined in db/blob/blob_log_format.h and db/blob/blob_index.h of RocksDB 7.8.
// Fixed-width integers are little-endian. Checksums are masked CRC-32Cs, as in tables.
//
//	file = header, record*, footer
//
//	header (30 bytes)
//	  4  magic number 0x00248f37
//	  4  version 1
//	  4  column family ID
//	  1  flags; bit 0 means that the file has TTLs
//	  1  compression type
//	 16  expiration range
//
//	record (32 bytes, the key and the value)
//	  8  key length
//	  8  length of the compressed value
//	  8  expiration; see below
//	  4  checksum of the three fields above
//	  4  checksum of the key and the compressed value
//	  n  key
//	  m  compressed value
//
//	footer (32 bytes)
//	  4  magic number
//	  8  number of records
//	 16  expiration range
//	  4  checksum of the three fields above
//
//	index = type 1 (1 byte), file number, value offset, value size (each a varint64),
//	        compression type (1 byte)
//
// Every value uses the compression type in the header, even if compression made it larger. If the
// writer crashed, the file has no footer and may end in a partial record. Files and indexes with
// TTLs belong to RocksDB's older, stacked BlobDB and are not supported.
//
// RocksDB writes 0 as a record's expiration, and ignores the field in a file without TTLs. For a
// compressed value, this package stores the uncompressed length there (4 bytes), followed by the
// tag "size". The header's checksum covers the length, so a reader can trust it without reading the
// value.
package blob

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"math/bits"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/sstable/block"
)

// These are the lengths in bytes of the fixed parts of a file.
const (
	HeaderLen       = 30
	RecordHeaderLen = 32
	FooterLen       = 32
)

const (
	magic   = 0x00248f37
	version = 1
	sizeTag = 0x657a6973 // "size"

	indexInlinedTTL = 0
	indexBlob       = 1
	indexBlobTTL    = 2
)

// UnsupportedError reports a well-formed blob file or index that uses an unsupported feature.
type UnsupportedError struct {
	file    string // base name of the file, or empty for an index
	feature string
}

// Error returns a message that names the feature.
func (e *UnsupportedError) Error() string {
	if e.file == "" {
		return "blob index: " + e.feature + " is not supported"
	}
	return fmt.Sprintf("blob file %s: %s is not supported", e.file, e.feature)
}

// Unwrap returns corrupt.ErrUnsupported.
func (e *UnsupportedError) Unwrap() error { return corrupt.ErrUnsupported }

// Index locates a value in a blob file. File is the file number, Offset is the offset of the
// value's first byte, and Size is the value's stored length.
type Index struct {
	File, Offset, Size uint64
	Compression        block.Compression
}

// String formats the index for dumps.
func (x Index) String() string {
	return fmt.Sprintf("blob %06d [%#x,+%d] %v", x.File, x.Offset, x.Size, x.Compression)
}

// Encode appends the index to dst in the form that a table stores.
func (x Index) Encode(dst []byte) []byte {
	dst = append(dst, indexBlob)
	dst = binary.AppendUvarint(dst, x.File)
	dst = binary.AppendUvarint(dst, x.Offset)
	dst = binary.AppendUvarint(dst, x.Size)
	return append(dst, byte(x.Compression))
}

// DecodeIndex decodes an index. Any other type of index produces an *UnsupportedError. The errors
// do not name a file or a key, so the caller should add that context.
func DecodeIndex(b []byte) (x Index, err error) {
	if len(b) == 0 {
		return x, errors.New("blob index is empty")
	}
	switch b[0] {
	case indexBlob:
	case indexInlinedTTL:
		return x, &UnsupportedError{feature: "kind 0, an inlined value with a TTL,"}
	case indexBlobTTL:
		return x, &UnsupportedError{feature: "kind 2, a value with a TTL,"}
	default:
		return x, &UnsupportedError{feature: fmt.Sprintf("kind %d", b[0])}
	}
	rest := b[1:]
	for _, f := range []*uint64{&x.File, &x.Offset, &x.Size} {
		v, n := binary.Uvarint(rest)
		if n <= 0 {
			return Index{}, fmt.Errorf("blob index: invalid varint at byte %d of %d", len(b)-len(rest), len(b))
		}
		*f, rest = v, rest[n:]
	}
	if len(rest) != 1 {
		return Index{}, fmt.Errorf("blob index: %d bytes after the size, want 1", len(rest))
	}
	x.Compression = block.Compression(rest[0])
	return x, nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns the masked CRC-32C of the concatenation of parts.
func checksum(parts ...[]byte) uint32 {
	c := uint32(0)
	for _, p := range parts {
		c = crc32.Update(c, castagnoli, p)
	}
	return mask(c)
}

// mask converts a CRC to its stored form.
func mask(crc uint32) uint32 { return bits.RotateLeft32(crc, 17) + 0xa282ead8 }

func encodeHeader(family uint32, c block.Compression) []byte {
	b := binary.LittleEndian.AppendUint32(nil, magic)
	b = binary.LittleEndian.AppendUint32(b, version)
	b = binary.LittleEndian.AppendUint32(b, family)
	b = append(b, 0, byte(c))
	return append(b, make([]byte, 16)...)
}

// decodeHeader returns the compression type of the file's values. The header has no checksum, but
// its other fields are the same in every blob file of a column family. As in RocksDB, any
// other value is therefore corruption.
func decodeHeader(b []byte, family uint32) (block.Compression, error) {
	if m := binary.LittleEndian.Uint32(b); m != magic {
		return 0, fmt.Errorf("blob file header has a wrong magic number: want %08x got %08x", magic, m)
	}
	if v := binary.LittleEndian.Uint32(b[4:]); v != version {
		return 0, fmt.Errorf("blob file header has version %d, want %d", v, version)
	}
	if cf := binary.LittleEndian.Uint32(b[8:]); cf != family && family != AnyFamily {
		return 0, fmt.Errorf("blob file header has column family %d, want %d", cf, family)
	}
	if b[12] != 0 {
		return 0, fmt.Errorf("blob file header has TTL flags %#x, want none", b[12])
	}
	if lo, hi := binary.LittleEndian.Uint64(b[14:]), binary.LittleEndian.Uint64(b[22:]); lo != 0 || hi != 0 {
		return 0, fmt.Errorf("blob file header has an expiration range of %d to %d, want none", lo, hi)
	}
	return block.Compression(b[13]), nil
}

func encodeFooter(count uint64) []byte {
	b := binary.LittleEndian.AppendUint32(nil, magic)
	b = binary.LittleEndian.AppendUint64(b, count)
	b = append(b, make([]byte, 16)...)
	return binary.LittleEndian.AppendUint32(b, checksum(b))
}

// decodeFooter returns the record count. ok is false if b does not start with the magic number.
func decodeFooter(b []byte) (count uint64, ok bool, err error) {
	if binary.LittleEndian.Uint32(b) != magic {
		return 0, false, nil
	}
	want, got := binary.LittleEndian.Uint32(b[28:]), checksum(b[:28])
	if want != got {
		return 0, true, fmt.Errorf("checksum mismatch in blob footer: crc32c want %08x got %08x", want, got)
	}
	return binary.LittleEndian.Uint64(b[4:]), true, nil
}

// recordHeader is the fixed part of a record.
type recordHeader struct {
	keyLen, valueLen uint64
	blobCRC          uint32
	size             uint32 // uncompressed length of the value; valid only if hasSize is set
	hasSize          bool
}

// appendRecordHeader appends the header of a record whose value is compressed with c.
func appendRecordHeader(dst, key, stored []byte, c block.Compression) []byte {
	var expiration uint64
	if size, _, err := block.DecompressedSize(stored, c); c != block.None && err == nil {
		expiration = sizeTag<<32 | uint64(size)
	}
	n := len(dst)
	dst = binary.LittleEndian.AppendUint64(dst, uint64(len(key)))
	dst = binary.LittleEndian.AppendUint64(dst, uint64(len(stored)))
	dst = binary.LittleEndian.AppendUint64(dst, expiration)
	dst = binary.LittleEndian.AppendUint32(dst, checksum(dst[n:]))
	return binary.LittleEndian.AppendUint32(dst, checksum(key, stored))
}

func decodeRecordHeader(b []byte) (h recordHeader, err error) {
	want, got := binary.LittleEndian.Uint32(b[24:]), checksum(b[:24])
	if want != got {
		return h, fmt.Errorf("checksum mismatch in blob record header: crc32c want %08x got %08x", want, got)
	}
	h.keyLen = binary.LittleEndian.Uint64(b)
	h.valueLen = binary.LittleEndian.Uint64(b[8:])
	h.blobCRC = binary.LittleEndian.Uint32(b[28:])
	switch e := binary.LittleEndian.Uint64(b[16:]); {
	case e>>32 == sizeTag && uint32(e) <= block.MaxSize:
		h.size, h.hasSize = uint32(e), true
	case e != 0:
		return h, &UnsupportedError{feature: fmt.Sprintf("a record that expires at %d", e)}
	}
	return h, nil
}

// check verifies key and stored against the checksum in the header.
func (h recordHeader) check(key, stored []byte) error { return h.compare(checksum(key, stored)) }

func (h recordHeader) compare(got uint32) error {
	if got != h.blobCRC {
		return fmt.Errorf("checksum mismatch in blob record (%d-byte key, %d-byte value): crc32c want %08x got %08x", h.keyLen, h.valueLen, h.blobCRC, got)
	}
	return nil
}
