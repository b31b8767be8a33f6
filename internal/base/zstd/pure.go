//go:build !cgo

package zstd

import (
	"bytes"
	"fmt"
	"io"
	"sync"

	"github.com/klauspost/compress/zstd"
)

// Implementation names the zstd library that this build uses.
const Implementation = "klauspost"

// defaultLevel is the default level of both libzstd and RocksDB.
const defaultLevel = 3

// coders caches a dictionary's encoders and decoder, created on first use.
type coders struct {
	mu  sync.Mutex // guards enc and dec
	enc map[zstd.EncoderLevel]*zstd.Encoder
	dec *zstd.Decoder
}

var (
	encodersMu sync.Mutex // guards encoders
	encoders   = map[zstd.EncoderLevel]*zstd.Encoder{}
	decoder    = sync.OnceValues(func() (*zstd.Decoder, error) { return newDecoder(nil) })
)

// maxWindow limits the history that a frame can make a decoder keep. The output is limited by the
// caller instead, because a block or a blob value may be much larger.
const maxWindow = 256 << 20

func newDecoder(d *Dict) (*zstd.Decoder, error) {
	opts := []zstd.DOption{
		zstd.WithDecoderConcurrency(0),
		zstd.WithDecoderMaxWindow(maxWindow),
		zstd.WithDecodeAllCapLimit(true),
	}
	switch {
	case d == nil:
	case d.Trained():
		opts = append(opts, zstd.WithDecoderDicts(d.raw))
	default:
		opts = append(opts, zstd.WithDecoderDictRaw(0, d.raw))
	}
	return zstd.NewReader(nil, opts...)
}

func newEncoder(level zstd.EncoderLevel, d *Dict) (*zstd.Encoder, error) {
	// Like libzstd, use Huffman coding even if a block has no repetitions.
	opts := []zstd.EOption{zstd.WithEncoderLevel(level), zstd.WithEncoderCRC(false), zstd.WithAllLitEntropyCompression(true)}
	switch {
	case d == nil:
	case d.Trained():
		opts = append(opts, zstd.WithEncoderDict(d.raw))
	default:
		opts = append(opts, zstd.WithEncoderDictRaw(0, d.raw))
	}
	return zstd.NewWriter(nil, opts...)
}

// encoderFor returns the shared encoder for level and d. Its EncodeAll method is safe for
// concurrent use.
func encoderFor(level int, d *Dict) (*zstd.Encoder, error) {
	if level == 0 {
		level = defaultLevel
	}
	el := zstd.EncoderLevelFromZstd(level)
	mu, m := &encodersMu, encoders
	if d != nil {
		mu = &d.coders.mu
	}
	mu.Lock()
	defer mu.Unlock()
	if d != nil {
		if d.coders.enc == nil {
			d.coders.enc = map[zstd.EncoderLevel]*zstd.Encoder{}
		}
		m = d.coders.enc
	}
	if e := m[el]; e != nil {
		return e, nil
	}
	e, err := newEncoder(el, d)
	if err == nil {
		m[el] = e
	}
	return e, err
}

// Compress appends src to dst as one compressed frame. Level 0 selects zstd's default. dict may be
// nil.
func Compress(dst, src []byte, level int, dict *Dict) ([]byte, error) {
	e, err := encoderFor(level, dict)
	if err != nil {
		return dst, err
	}
	n := len(dst)
	dst = e.EncodeAll(src, dst)
	if len(dst) == n {
		// This encoder writes nothing for empty input. Write an empty frame, as libzstd does.
		dst = append(dst, 0x28, 0xb5, 0x2f, 0xfd, 0x20, 0x00, 0x01, 0x00, 0x00)
	}
	return dst, nil
}

// Decompress decompresses the frames in body into dst and returns the number of bytes written. It
// fails if dst is too small.
func Decompress(dst, body []byte, dict *Dict) (int, error) {
	if len(body) == 0 {
		return 0, errTooShort
	}
	dec, err := dict.decoder()
	if err != nil {
		return 0, err
	}
	out, err := dec.DecodeAll(body, dst[:0:len(dst)])
	if err != nil {
		return 0, err
	}
	if len(out) > len(dst) || (len(out) > 0 && &out[0] != &dst[0]) {
		return 0, fmt.Errorf("decompressed data is more than %d bytes", len(dst))
	}
	return len(out), nil
}

func (d *Dict) decoder() (*zstd.Decoder, error) {
	if d == nil {
		return decoder()
	}
	d.coders.mu.Lock()
	defer d.coders.mu.Unlock()
	if d.coders.dec == nil {
		dec, err := newDecoder(d)
		if err != nil {
			return nil, err
		}
		d.coders.dec = dec
	}
	return d.coders.dec, nil
}

// decompressStream appends the decompressed contents of src to dst. It fails if they exceed limit
// bytes.
func decompressStream(dst, src []byte, limit int) ([]byte, error) {
	dec, err := zstd.NewReader(bytes.NewReader(src), zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxWindow(maxWindow))
	if err != nil {
		return dst, err
	}
	defer dec.Close()
	buf := bytes.NewBuffer(dst)
	n, err := io.Copy(buf, io.LimitReader(dec, int64(limit)+1))
	if err == nil && n > int64(limit) {
		err = errTooLong(limit)
	}
	return buf.Bytes(), err
}
