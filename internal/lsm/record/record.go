// Package record frames records into 32 KiB blocks. The write-ahead log and the MANIFEST both use
// this format, which is identical to RocksDB's (db/log_format.h).
//
//	w := record.NewWriter(file, 0, false) // a MANIFEST has legacy headers and no log number
//	err := w.Write(edit)
//	r := record.NewReader(file, "MANIFEST-000005", 0)
//	for rec, err := r.Next(); err == nil; rec, err = r.Next() { ... } // io.EOF at a clean end
//
// The functions keep no state. Writer and Reader are not safe for concurrent use. Malformed input
// never makes a Reader panic, or use more memory than one block plus the longest record in the
// file.
//
// # Format
//
// A file is a sequence of blocks of BlockSize bytes, of which the last may be short. A block is a
// sequence of fragments. If a block has no room for another header, the rest of it is zeros. A
// record that fits in its block is stored as one Full fragment. Any other record is stored as a
// First fragment, zero or more Middle fragments and a Last fragment.
//
//	legacy     = checksum (4), payload length (2), type (1), payload
//	recyclable = checksum (4), payload length (2), type (1), log number (4), payload
//
//	type     meaning
//	0        nothing was written here
//	1 to 4   Full, First, Middle, Last
//	5 to 8   the same with a recyclable header
//	9        compression type of the records
//	10, 11   sizes of user-defined timestamps (not supported)
//	12...    unknown (not supported)
//	128...   may be skipped
//
// Integers are little-endian. The checksum is a masked CRC-32C of all bytes after the length field.
// A fragment whose log number differs from the file's is left over from the previous use of a
// recycled file, and marks the end of the log.
//
// If the first fragment has type 9 and the payload 7 (fixed32), every record is a sequence of zstd
// frames. A First or Middle fragment does not have to fill its block. The writer of a compressed
// file must avoid two layouts, because RocksDB 7.8 loses the record:
//
//   - Consecutive fragments of a record must not start at the same offset within their blocks.
//     RocksDB mistakes the second one for the first.
//   - The zeros at the end of a block must not lie between two fragments of a record.
package record

import (
	"encoding/binary"
	"hash/crc32"
	"io"
)

// BlockSize is the length in bytes of a block.
const BlockSize = 32768

// These are the lengths of the two kinds of fragment header.
const (
	legacyHeaderLen     = 7
	RecyclableHeaderLen = 11
)

const (
	typeZero         = 0
	typeFull         = 1
	typeFirst        = 2
	typeMiddle       = 3
	typeLast         = 4
	recyclableOffset = 4 // added to the four types above for a recyclable header

	typeSetCompression          = 9
	typeTimestampSize           = 10
	typeRecyclableTimestampSize = 11
	typeIgnorable               = 128
	typeRecyclablePredecessor   = 131

	compressionZstd = 7 // payload of typeSetCompression
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// checksum returns the masked CRC-32C of b, which starts at a header's type byte.
func checksum(b []byte) uint32 {
	crc := crc32.Checksum(b, castagnoli)
	return (crc>>15 | crc<<17) + 0xa282ead8
}

// headerLen returns the length of a fragment header.
func headerLen(recyclable bool) int {
	if recyclable {
		return RecyclableHeaderLen
	}
	return legacyHeaderLen
}

// TrailerLen returns the number of zeros that must be written at blockOffset before the next
// fragment. It is the rest of the block if a header does not fit there, and 0 otherwise.
func TrailerLen(blockOffset int, recyclable bool) int {
	if room := BlockSize - blockOffset; room < headerLen(recyclable) {
		return room
	}
	return 0
}

// AppendRecord appends rec to dst as one or more fragments. blockOffset is the offset of the first
// appended byte within its block, from 0 to BlockSize. logNum is used only if recyclable is true.
func AppendRecord(dst []byte, blockOffset int, logNum uint32, recyclable bool, rec []byte) []byte {
	for first := true; ; first = false {
		if n := TrailerLen(blockOffset, recyclable); n > 0 {
			dst = append(dst, make([]byte, n)...)
			blockOffset = 0
		} else if blockOffset == BlockSize {
			blockOffset = 0
		}
		n := min(len(rec), BlockSize-blockOffset-headerLen(recyclable))
		last := n == len(rec)
		dst = AppendFragment(dst, logNum, recyclable, first, last, rec[:n])
		if last {
			return dst
		}
		rec, blockOffset = rec[n:], BlockSize
	}
}

// AppendFragment appends one fragment to dst. The caller must make sure that it fits in the current
// block. first and last indicate whether the fragment starts and ends its record.
func AppendFragment(dst []byte, logNum uint32, recyclable, first, last bool, payload []byte) []byte {
	var typ byte
	switch {
	case first && last:
		typ = typeFull
	case first:
		typ = typeFirst
	case last:
		typ = typeLast
	default:
		typ = typeMiddle
	}
	if recyclable {
		typ += recyclableOffset
	}
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0, byte(len(payload)), byte(len(payload)>>8), typ)
	if recyclable {
		dst = binary.LittleEndian.AppendUint32(dst, logNum)
	}
	dst = append(dst, payload...)
	binary.LittleEndian.PutUint32(dst[start:], checksum(dst[start+6:]))
	return dst
}

// CompressionHeaderLen is the number of bytes that AppendCompression adds.
const CompressionHeaderLen = legacyHeaderLen + 4

// AppendCompression appends the fragment that declares all records to be zstd frames. It must be
// the first fragment of the file.
func AppendCompression(dst []byte) []byte {
	start := len(dst)
	dst = append(dst, 0, 0, 0, 0, 4, 0, typeSetCompression)
	dst = binary.LittleEndian.AppendUint32(dst, compressionZstd)
	binary.LittleEndian.PutUint32(dst[start:], checksum(dst[start+6:]))
	return dst
}

// LogNumber returns the log number in a file's first fragment, skipping a compression fragment.
// start is a prefix of the file. Fragments store only the low 32 bits of the number. ok is false if
// the fragment has no log number.
func LogNumber(start []byte) (num uint32, ok bool) {
	if len(start) > CompressionHeaderLen && start[6] == typeSetCompression {
		start = start[CompressionHeaderLen:]
	}
	if len(start) < RecyclableHeaderLen || !hasLogNum(start[6]) {
		return 0, false
	}
	return binary.LittleEndian.Uint32(start[7:]), true
}

// Writer appends records to an io.Writer, with one call to Write per record. The first error is
// sticky, because the file may then end in a partial record and must not be appended to.
type Writer struct {
	w          io.Writer
	logNum     uint32
	recyclable bool
	offset     int64
	buf        []byte
	err        error
}

// NewWriter returns a Writer for an empty file. logNum is used only if recyclable is true.
func NewWriter(w io.Writer, logNum uint64, recyclable bool) *Writer {
	return &Writer{w: w, logNum: uint32(logNum), recyclable: recyclable}
}

// Write appends rec, which may be empty. It does not retain rec and does not sync the file.
func (w *Writer) Write(rec []byte) error {
	if w.err != nil {
		return w.err
	}
	w.buf = AppendRecord(w.buf[:0], int(w.offset%BlockSize), w.logNum, w.recyclable, rec)
	n, err := w.w.Write(w.buf)
	if err == nil && n < len(w.buf) {
		err = io.ErrShortWrite
	}
	w.offset += int64(n)
	w.err = err
	if cap(w.buf) > 1<<20 {
		w.buf = nil
	}
	return err
}
