//go:build cgo

package zstd

import (
	"bytes"
	"io"
	"slices"
	"sync"

	"github.com/DataDog/zstd"
)

// Implementation names the zstd library that this build uses.
const Implementation = "libzstd"

// defaultLevel is the default level of both libzstd and RocksDB.
const defaultLevel = 3

var contexts = sync.Pool{New: func() any { return zstd.NewCtx() }}

// coders caches a dictionary's digested form for each compression level, created on first use.
// Decompression does not depend on the level and uses the entry for level 1.
type coders struct {
	mu     sync.Mutex // guards levels
	levels map[int]*zstd.BulkProcessor
}

func (d *Dict) processor(level int) (*zstd.BulkProcessor, error) {
	d.coders.mu.Lock()
	defer d.coders.mu.Unlock()
	if p := d.coders.levels[level]; p != nil {
		return p, nil
	}
	p, err := zstd.NewBulkProcessor(d.raw, level)
	if err != nil {
		return nil, err
	}
	if d.coders.levels == nil {
		d.coders.levels = make(map[int]*zstd.BulkProcessor)
	}
	d.coders.levels[level] = p
	return p, nil
}

// Compress appends src to dst as one compressed frame. Level 0 selects zstd's default. dict may be
// nil.
func Compress(dst, src []byte, level int, dict *Dict) ([]byte, error) {
	if level == 0 {
		level = defaultLevel
	}
	start := len(dst)
	dst = slices.Grow(dst, zstd.CompressBound(len(src)))
	room := dst[start:cap(dst):cap(dst)]
	var out []byte
	var err error
	if dict != nil {
		var p *zstd.BulkProcessor
		if p, err = dict.processor(level); err == nil {
			out, err = p.Compress(room, src)
		}
	} else {
		c := contexts.Get().(zstd.Ctx)
		out, err = c.CompressLevel(room, src, level)
		contexts.Put(c)
	}
	return dst[:start+len(out)], err
}

// Decompress decompresses the frames in body into dst and returns the number of bytes written. It
// fails if dst is too small.
func Decompress(dst, body []byte, dict *Dict) (int, error) {
	if len(body) == 0 {
		return 0, errTooShort
	}
	if len(dst) == 0 {
		var room [1]byte
		return Decompress(room[:], body, dict)
	}
	if dict != nil {
		p, err := dict.processor(1)
		if err != nil {
			return 0, err
		}
		out, err := p.Decompress(dst, body)
		return len(out), err
	}
	c := contexts.Get().(zstd.Ctx)
	n, err := c.DecompressInto(dst, body)
	contexts.Put(c)
	return n, err
}

// decompressStream appends the decompressed contents of src to dst. It fails if they exceed limit
// bytes.
func decompressStream(dst, src []byte, limit int) ([]byte, error) {
	r := zstd.NewReader(bytes.NewReader(src))
	defer r.Close()
	buf := bytes.NewBuffer(dst)
	n, err := io.Copy(buf, io.LimitReader(r, int64(limit)+1))
	if err == nil && n > int64(limit) {
		err = errTooLong(limit)
	}
	return buf.Bytes(), err
}
