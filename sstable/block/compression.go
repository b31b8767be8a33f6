package block

import (
	"bytes"
	"compress/bzip2"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/flate"
	"github.com/klauspost/compress/s2"
	"github.com/klauspost/compress/snappy"
	"github.com/pierrec/lz4/v4"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/zstd"
)

// Compression identifies a compression algorithm. It is stored in each block's trailer.
type Compression uint8

// These are RocksDB's compression types (include/rocksdb/compression_type.h). BZip2 can be read but
// not written.
const (
	None   Compression = 0
	Snappy Compression = 1
	Zlib   Compression = 2
	BZip2  Compression = 3
	LZ4    Compression = 4
	LZ4HC  Compression = 5
	xpress Compression = 6 // available only on Windows
	Zstd   Compression = 7

	firstCustom Compression = 0x80 // types from here on belong to an application's own algorithms
)

// String returns the name that RocksDB stores in the property rocksdb.compression.
func (c Compression) String() string {
	switch c {
	case None:
		return "NoCompression"
	case Snappy:
		return "Snappy"
	case Zlib:
		return "Zlib"
	case BZip2:
		return "BZip2"
	case LZ4:
		return "LZ4"
	case LZ4HC:
		return "LZ4HC"
	case Zstd:
		return "ZSTD"
	}
	return fmt.Sprintf("Compression(%d)", uint8(c))
}

// Writable reports whether Compress supports c.
func (c Compression) Writable() bool {
	switch c {
	case None, Snappy, Zlib, LZ4, LZ4HC, Zstd:
		return true
	}
	return false
}

// CheckReadable returns an error that matches corrupt.ErrUnsupported unless Decompress supports c.
func (c Compression) CheckReadable() error {
	switch {
	case c.Writable() || c == BZip2:
		return nil
	case c == xpress:
		return corrupt.Unsupportedf("compression type Xpress")
	case c >= firstCustom:
		return corrupt.Unsupportedf("custom compression type %#x", uint8(c))
	}
	return corrupt.Unsupportedf("compression type %d", uint8(c))
}

// maxRatio returns an upper bound on the compression ratio of c. It keeps a short, corrupt block
// from causing a large allocation.
func (c Compression) maxRatio() uint64 {
	switch c {
	case Snappy:
		return 32
	case Zlib:
		return 1040
	case LZ4, LZ4HC:
		return 256
	case BZip2, Zstd:
		return 1 << 16
	}
	return 1
}

var errTooShort = errors.New("compressed data is truncated")

// Compress appends the compressed form of src to dst, in the format of a block payload or a blob
// value. Except with None and Snappy, it starts with the length of src as a varint32. Level 0
// selects the algorithm's default. dict may be nil, and only Zstd and Zlib use it. The result can
// be longer than src.
func Compress(dst, src []byte, c Compression, level int, dict *Dict) ([]byte, error) {
	if uint64(len(src)) > MaxSize {
		return dst, fmt.Errorf("compress: input of %d bytes exceeds the limit of %d", len(src), MaxSize)
	}
	if c != None && c != Snappy {
		dst = binary.AppendUvarint(dst, uint64(len(src)))
	}
	switch c {
	case None:
		return append(dst, src...), nil
	case Snappy:
		n := len(dst)
		dst = grow(dst, snappy.MaxEncodedLen(len(src)))
		// snappy.Encode searches harder, which takes far longer and gains little on a small block.
		return dst[:n+len(s2.EncodeSnappy(dst[n:cap(dst)], src))], nil
	case Zlib:
		return deflate(dst, src, level, dict)
	case LZ4:
		return lz4Compress(dst, src, 0)
	case LZ4HC:
		return lz4Compress(dst, src, max(level, 1))
	case Zstd:
		return zstd.Compress(dst, src, level, dict)
	}
	return dst, fmt.Errorf("compress: writing %v is not supported", c)
}

// MaxCompressedLen returns the spare capacity that dst needs for Compress to compress n bytes
// without reallocating.
func MaxCompressedLen(n int, c Compression) int {
	if c == Snappy {
		return snappy.MaxEncodedLen(n)
	}
	return n + n/128 + 128 // exceeds each other algorithm's bound plus the length prefix
}

// grow returns dst with spare capacity for at least n bytes.
func grow(dst []byte, n int) []byte {
	if cap(dst)-len(dst) >= n {
		return dst
	}
	out := make([]byte, len(dst), len(dst)+n)
	copy(out, dst)
	return out
}

// DecompressedSize returns the uncompressed length of src, and the part of src to pass to
// Decompress. It rejects a length that exceeds MaxSize or that the algorithm cannot produce from so
// few bytes.
func DecompressedSize(src []byte, c Compression) (size int, body []byte, err error) {
	var n uint64
	switch c {
	case None:
		return len(src), src, nil
	case Snappy:
		d, err := snappy.DecodedLen(src)
		if err != nil {
			return 0, nil, err
		}
		n, body = uint64(d), src
	case Zlib, BZip2, LZ4, LZ4HC, Zstd:
		v, next := uvarint32(src, 0)
		if next == 0 {
			return 0, nil, errTooShort
		}
		n, body = uint64(v), src[next:]
	default:
		return 0, nil, c.CheckReadable()
	}
	if stated, ok := zstd.ContentSize(body); c == Zstd && ok && stated != n {
		return 0, nil, fmt.Errorf("ZSTD length prefix is %d, but the frame header declares %d bytes", n, stated)
	}
	if n > MaxSize || n > (uint64(len(src))+64)*c.maxRatio() {
		return 0, nil, fmt.Errorf("%v: an uncompressed length of %d is impossible for %d compressed bytes", c, n, len(src))
	}
	return int(n), body, nil
}

// Decompress decompresses body into dst, which must have the length that DecompressedSize returned.
// It fails unless the data fills dst exactly. It retains neither slice.
func Decompress(dst, body []byte, c Compression, dict *Dict) error {
	dst = dst[:len(dst):len(dst)]
	n := 0
	var err error
	switch c {
	case None:
		n = copy(dst, body)
		if n < len(body) {
			err = errors.New("data is longer than the buffer")
		}
	case Snappy:
		var out []byte
		out, err = snappy.Decode(dst, body)
		n = len(out)
		if err == nil && n > 0 && (n != len(dst) || &out[0] != &dst[0]) {
			err = fmt.Errorf("decompressed to %d bytes, want %d", n, len(dst))
		}
	case Zlib:
		n, err = inflate(dst, body, dict)
	case BZip2:
		n, err = readExactly(dst, bzip2.NewReader(bytes.NewReader(body)))
	case LZ4, LZ4HC:
		if len(body) == 0 {
			err = errTooShort
			break
		}
		buf := dst
		if len(buf) == 0 {
			buf = make([]byte, 1) // the decoder does not accept a nil buffer
		}
		n, err = lz4.UncompressBlockWithDict(body, buf, dict.Bytes())
	case Zstd:
		n, err = zstd.Decompress(dst, body, dict)
	default:
		return c.CheckReadable()
	}
	if err != nil {
		return fmt.Errorf("%v: %w", c, err)
	}
	if n != len(dst) {
		return fmt.Errorf("%v: decompressed to %d bytes, want %d", c, n, len(dst))
	}
	return nil
}

// readExactly fills dst from r, and fails if r has more data.
func readExactly(dst []byte, r io.Reader) (int, error) {
	n, err := io.ReadFull(r, dst)
	if err != nil {
		return n, fmt.Errorf("decompressed only %d of %d bytes: %w", n, len(dst), err)
	}
	var one [1]byte
	if m, err := r.Read(one[:]); m > 0 || (err != nil && err != io.EOF) {
		return n, fmt.Errorf("stream does not end after the expected %d bytes (%v)", len(dst), err)
	}
	return n, nil
}

// inflater is a pooled reader of raw DEFLATE streams.
type inflater struct {
	src bytes.Reader
	r   io.ReadCloser
}

var inflaters = sync.Pool{New: func() any {
	f := new(inflater)
	f.r = flate.NewReader(&f.src)
	return f
}}

func inflate(dst, body []byte, dict *Dict) (int, error) {
	f := inflaters.Get().(*inflater)
	defer inflaters.Put(f)
	f.src.Reset(body)
	if err := f.r.(flate.Resetter).Reset(&f.src, dict.Bytes()); err != nil {
		return 0, err
	}
	n, err := readExactly(dst, f.r)
	f.src.Reset(nil)
	return n, err
}

// sliceWriter is an io.Writer that appends to a slice.
type sliceWriter struct{ b []byte }

func (w *sliceWriter) Write(p []byte) (int, error) {
	w.b = append(w.b, p...)
	return len(p), nil
}

type deflater struct {
	out sliceWriter
	w   *flate.Writer
}

// deflaters has a pool for each level from -2 (Huffman only) to 9.
var deflaters [12]sync.Pool

func deflate(dst, src []byte, level int, dict *Dict) ([]byte, error) {
	if level == 0 {
		level = flate.DefaultCompression
	}
	if level < flate.HuffmanOnly || level > flate.BestCompression {
		return dst, fmt.Errorf("zlib compression level is %d, want -2 to 9", level)
	}
	if dict != nil {
		out := sliceWriter{b: dst}
		w, err := flate.NewWriterDict(&out, level, dict.Bytes())
		if err != nil {
			return dst, err
		}
		return deflateInto(w, &out, src)
	}
	pool := &deflaters[level+2]
	d, _ := pool.Get().(*deflater)
	if d == nil {
		d = new(deflater)
		w, err := flate.NewWriter(&d.out, level)
		if err != nil {
			return dst, err
		}
		d.w = w
	}
	d.out.b = dst
	d.w.Reset(&d.out)
	out, err := deflateInto(d.w, &d.out, src)
	d.out.b = nil
	pool.Put(d)
	return out, err
}

func deflateInto(w *flate.Writer, out *sliceWriter, src []byte) ([]byte, error) {
	if _, err := w.Write(src); err != nil {
		return out.b, err
	}
	err := w.Close()
	return out.b, err
}

var (
	lz4Fast = sync.Pool{New: func() any { return new(lz4.Compressor) }}
	lz4High = sync.Pool{New: func() any { return new(lz4.CompressorHC) }}
)

// lz4Compress appends src to dst as an LZ4 block. Level 0 selects the fast compressor, and levels 1
// to 9 select LZ4HC.
func lz4Compress(dst, src []byte, level int) ([]byte, error) {
	start := len(dst)
	dst = grow(dst, lz4.CompressBlockBound(len(src)))
	buf := dst[start:cap(dst)]
	var n int
	var err error
	if level == 0 {
		c := lz4Fast.Get().(*lz4.Compressor)
		n, err = c.CompressBlock(src, buf)
		lz4Fast.Put(c)
	} else {
		c := lz4High.Get().(*lz4.CompressorHC)
		c.Level = lz4.CompressionLevel(1 << (8 + min(level, 9)))
		n, err = c.CompressBlock(src, buf)
		lz4High.Put(c)
	}
	if err == nil && n == 0 && len(src) > 0 {
		err = errors.New("lz4: the compressor produced no output")
	}
	return dst[:start+n], err
}
