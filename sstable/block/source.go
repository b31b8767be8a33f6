package block

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"path"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/base/vfs"
	"github.com/cambiumdb/cambium/internal/lsm/cache"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// Counters counts block reads. Its fields may be read concurrently with updates.
type Counters struct {
	BlockReads  atomic.Uint64 // blocks read from the file rather than the cache
	BlockBytes  atomic.Uint64 // size of those blocks on disk, including trailers
	CacheHits   atomic.Uint64 // blocks found in the cache
	DeviceReads atomic.Uint64 // read calls on the file
	DeviceBytes atomic.Uint64 // bytes requested by them, including readahead and alignment
}

// Source reads the blocks of one file. Its fields must not change after its first use. Its methods
// are safe for concurrent use.
type Source struct {
	File vfs.File
	Name string // file name for error messages
	Size int64  // file size in bytes
	// Cache may be nil. FileNum identifies the file in the cache and must be unique.
	Cache       *cache.Cache
	FileNum     uint64
	Checksum    ChecksumType
	ContextBase uint32 // from format version 6 on; see ContextModifier
	Dict        *Dict  // dictionary for data blocks; may be nil
	Counters    *Counters
}

// ReadOptions configures a call to Source.Read.
type ReadOptions struct {
	Priority  cache.Priority
	NoFill    bool       // look the block up in the cache, but do not add it
	Data      bool       // a data block: Source.Dict applies, and it may be cached compressed
	Readahead *Readahead // if nil, only the block itself is read
}

// NewSource returns a Source for the file f of the given size, with no cache and no checksum
// verification. The caller sets the remaining fields before using it.
func NewSource(f vfs.File, size int64) *Source {
	return &Source{File: f, Name: path.Base(f.Name()), Size: size}
}

// Origin returns the location of the block at h.
func (s *Source) Origin(h Handle) Origin {
	return Origin{File: s.Name, Offset: int64(h.Offset)}
}

// Read returns the uncompressed block at h. The block is pinned until the caller releases it. A
// block that fails its checksum or cannot be decompressed produces a corrupt.Error, unless its
// compression type is unsupported. A failed read produces an error that wraps the file's error.
func (s *Source) Read(h Handle, o ReadOptions) (*cache.Handle, error) {
	if b, err := s.ReadCached(h, o); b != nil || err != nil {
		return b, err
	}
	return s.ReadFile(h, o)
}

// ReadCached is like Read, but returns nil if the block is not in the cache.
func (s *Source) ReadCached(h Handle, o ReadOptions) (*cache.Handle, error) {
	b := s.Cache.Get(s.key(h))
	if b == nil {
		return nil, nil
	}
	if s.Counters != nil {
		s.Counters.CacheHits.Add(1)
	}
	if !b.Compressed() {
		return b, nil
	}
	defer b.Release()
	return s.decompress(h, b.Bytes(), o, s.Cache.AllocDecompressed)
}

// ReadFile is like Read, but does not look in the cache.
func (s *Source) ReadFile(h Handle, o ReadOptions) (*cache.Handle, error) {
	var own Readahead
	ra := o.Readahead
	if ra == nil {
		ra = &own
		defer own.Close()
	}
	phys, err := ra.readPhysical(s, h)
	if err != nil {
		return nil, err
	}
	typ, err := s.verify(h, phys)
	if err != nil {
		return nil, err
	}
	stored := phys[:h.Size+1]
	if typ == None || !o.Data || len(stored) > cache.MaxCompressedBytes {
		return s.decompress(h, stored, o, s.Cache.Alloc)
	}
	b, err := s.decompress(h, stored, o, s.Cache.AllocDecompressed)
	if err == nil && !o.NoFill {
		s.Cache.InsertCompressed(s.key(h), stored, o.Priority)
	}
	return b, err
}

// Prefetch verifies the checksum of the data block at h and passes the block to Prepopulate. It
// reports whether the block was cached. ra must contain the block.
func (s *Source) Prefetch(h Handle, ra *Readahead) bool {
	if s.checkHandle(h) != nil {
		return false
	}
	phys := ra.Bytes(int64(h.Offset), int(h.Size)+TrailerLen)
	_, err := s.verify(h, phys)
	return err == nil && Prepopulate(s.Cache, s.key(h), phys, nil)
}

// Prepopulate adds a data block that no reader has requested yet to c if c has room, and reports
// whether it did. phys is the block's payload and trailer. raw is its uncompressed form, or nil.
func Prepopulate(c *cache.Cache, k cache.Key, phys, raw []byte) bool {
	payload := len(phys) - TrailerLen
	if Compression(phys[payload]) == None {
		return c.Prepopulate(k, phys[:payload])
	}
	return c.PrepopulateCompressed(k, phys[:payload+1], raw)
}

// InsertFrequent is like Prepopulate, but evicts other blocks if c is full. See cache.Frequent.
func InsertFrequent(c *cache.Cache, k cache.Key, phys []byte) {
	payload := len(phys) - TrailerLen
	if Compression(phys[payload]) != None {
		c.InsertCompressed(k, phys[:payload+1], cache.Frequent)
		return
	}
	h := c.Alloc(payload)
	copy(h.Bytes(), phys)
	c.Insert(k, h, cache.Frequent)
	h.Release()
}

func (s *Source) key(h Handle) cache.Key { return cache.Key{File: s.FileNum, Offset: h.Offset} }

// decompress decompresses the block at h into a buffer from alloc, and caches the result unless
// o.NoFill is set. stored is the block's payload followed by its compression type.
func (s *Source) decompress(h Handle, stored []byte, o ReadOptions, alloc func(n int) *cache.Handle) (*cache.Handle, error) {
	payload, typ := stored[:len(stored)-1], Compression(stored[len(stored)-1])
	size, body, err := DecompressedSize(payload, typ)
	if err != nil {
		return nil, s.decompressError(h, err)
	}
	b := alloc(size)
	if err := Decompress(b.Bytes(), body, typ, s.dict(o.Data)); err != nil {
		b.Release()
		return nil, s.decompressError(h, err)
	}
	if !o.NoFill {
		s.Cache.Insert(s.key(h), b, o.Priority)
	}
	return b, nil
}

// ReadUncached returns the uncompressed block at h, bypassing the cache. The result aliases ra or
// *scratch, and is valid until either is used again.
func (s *Source) ReadUncached(h Handle, ra *Readahead, scratch *[]byte) ([]byte, error) {
	raw, _, err := s.ReadStored(h, ra, scratch)
	return raw, err
}

// StoredBlock is a block in the form in which it is stored in a file.
type StoredBlock struct {
	Payload     []byte
	Compression Compression
	NeedsDict   bool // decompressing the payload requires the file's dictionary
}

// ReadStored is like ReadUncached, but also returns the block's stored form, which aliases ra.
func (s *Source) ReadStored(h Handle, ra *Readahead, scratch *[]byte) (raw []byte, stored StoredBlock, err error) {
	phys, err := ra.readPhysical(s, h)
	if err != nil {
		return nil, stored, err
	}
	typ, err := s.verify(h, phys)
	if err != nil {
		return nil, stored, err
	}
	payload := phys[:h.Size:h.Size]
	stored = StoredBlock{Payload: payload, Compression: typ, NeedsDict: typ != None && s.dict(true) != nil}
	if typ == None {
		return payload, stored, nil
	}
	size, body, err := DecompressedSize(payload, typ)
	if err != nil {
		return nil, stored, s.decompressError(h, err)
	}
	if cap(*scratch) < size {
		*scratch = make([]byte, size)
	}
	dst := (*scratch)[:size]
	if err := Decompress(dst, body, typ, s.dict(true)); err != nil {
		return nil, stored, s.decompressError(h, err)
	}
	return dst, stored, nil
}

// ReadPatched reads an uncompressed block that was modified in place without updating its checksum.
// restore must undo the modification on a copy of the payload, and that copy must match the
// checksum. ReadPatched returns a copy of the modified payload.
func (s *Source) ReadPatched(h Handle, ra *Readahead, restore func(payload []byte)) ([]byte, error) {
	phys, err := ra.readPhysical(s, h)
	if err != nil {
		return nil, err
	}
	original := bytes.Clone(phys)
	restore(original[:h.Size])
	typ, err := s.verify(h, original)
	if err != nil {
		return nil, err
	}
	if typ != None {
		return nil, s.corrupt(h, "block was modified in place, but it is compressed")
	}
	return bytes.Clone(phys[:h.Size]), nil
}

func (s *Source) dict(data bool) *Dict {
	if data {
		return s.Dict
	}
	return nil
}

func (s *Source) corrupt(h Handle, format string, args ...any) error {
	return corrupt.Errorf(s.Name, int64(h.Offset), format, args...)
}

func (s *Source) decompressError(h Handle, err error) error {
	return corrupt.Wrap(s.Name, int64(h.Offset), fmt.Errorf("decompress block: %w", err))
}

// checkHandle returns a corruption error if h extends outside the file or exceeds MaxSize.
func (s *Source) checkHandle(h Handle) error {
	size := uint64(max(s.Size, 0))
	switch {
	case h.Size > MaxSize:
		return s.corrupt(h, "block of %d bytes exceeds the limit of %d", h.Size, MaxSize)
	case size < TrailerLen || h.Offset > size-TrailerLen || h.Size > size-TrailerLen-h.Offset:
		return s.corrupt(h, "block of %d bytes lies outside the file, which has %d bytes", h.Size, s.Size)
	}
	return nil
}

// verify checks the checksum of phys, which is the payload and trailer of the block at h, and
// returns the block's compression type.
func (s *Source) verify(h Handle, phys []byte) (Compression, error) {
	n := len(phys) - 4
	typ := Compression(phys[n-1])
	if s.Checksum == ChecksumNone {
		return typ, nil
	}
	want := binary.LittleEndian.Uint32(phys[n:])
	got := Checksum(s.Checksum, phys[:n]) + ContextModifier(s.ContextBase, h.Offset)
	if want != got && !mutants.Enabled(mutants.SkipBlockChecksum) {
		return 0, s.corrupt(h, "checksum mismatch in block of %d bytes: %v want %08x got %08x", h.Size, s.Checksum, want, got)
	}
	return typ, nil
}

// readAt reads between need and len(p) bytes at off and returns the number read. For direct I/O,
// the caller must align p and off.
func (s *Source) readAt(p []byte, off int64, need int) (int, error) {
	if s.Counters != nil {
		s.Counters.DeviceReads.Add(1)
		s.Counters.DeviceBytes.Add(uint64(len(p)))
	}
	n, err := s.File.ReadAt(p, off)
	if n >= need {
		return n, nil
	}
	if err == nil || errors.Is(err, io.EOF) {
		err = io.ErrUnexpectedEOF
	}
	return n, fmt.Errorf("read %s at offset %d: got %d of %d bytes: %w", s.File.Name(), off, n, need, err)
}

// CompressionOf reads and verifies the block at h, and returns its compression type.
func (s *Source) CompressionOf(h Handle, ra *Readahead) (Compression, error) {
	phys, err := ra.readPhysical(s, h)
	if err != nil {
		return 0, err
	}
	return s.verify(h, phys)
}
