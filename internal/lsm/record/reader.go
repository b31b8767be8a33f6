package record

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"math"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/testing/mutants"
)

// TornError reports an incomplete or damaged record at the end of a file, which is the result of a
// crash during a write. All records before Offset are intact.
type TornError struct {
	File   string
	Offset int64 // start of the damaged record
	End    int64 // end of the last byte that is recognizably part of a record
	Intact int   // number of intact records after the damage; set only by package wal
	Reason string
	// Unfinished means that the record has no sign of damage. It stops at a page boundary, and a
	// clean end follows. A kill leaves only such tears, because the kernel writes whole pages.
	Unfinished bool
}

// Error returns a message of the form "FILE: torn record at 0xOFFSET: reason".
func (e *TornError) Error() string {
	return fmt.Sprintf("%s: torn record at %#x: %s", e.File, e.Offset, e.Reason)
}

// ExtendTo records that an intact fragment ends at the offset end. If that is past e.End, the
// record has a gap, and so is not merely unfinished.
func (e *TornError) ExtendTo(end int64) {
	if end > e.End {
		e.End = end
		e.Unfinished = false
	}
}

// UnsupportedError reports a file that uses a RocksDB feature that the Reader does not support.
type UnsupportedError struct {
	File    string
	Offset  int64
	Feature string
}

// Error returns a message that names the file, the offset and the feature.
func (e *UnsupportedError) Error() string {
	return fmt.Sprintf("%s at %#x: unsupported: %s", e.File, e.Offset, e.Feature)
}

// Unwrap returns corrupt.ErrUnsupported.
func (e *UnsupportedError) Unwrap() error { return corrupt.ErrUnsupported }

// Reader reads the records of a file in the legacy or the recyclable format.
type Reader struct {
	r        io.Reader
	name     string
	logNum   uint32
	classify bool // search past damage to distinguish a torn tail from corruption

	block       []byte // current block; shorter than BlockSize at the end of the file
	blockOffset int64  // file offset of block
	pos         int    // offset of the next unread byte in block
	lastBlock   bool   // block is the last one in the file
	readErr     error

	rec           []byte // buffer for a record that has several fragments
	start, end    int64  // file offsets of the last record returned
	extent        int64  // see Extent
	sawRecyclable bool   // see Recyclable
	zstd          bool   // see Compressed
	err           error  // sticky error of Next
}

// NewReader returns a Reader that reads a file from the start of r. name appears in errors.
// Recyclable fragments belong to the file only if they carry logNum.
//
// The Reader reports damage as corruption if an intact record follows it, and as a torn tail
// otherwise. Zeros or a record from a recycled file's previous use mark the end of the file, unless
// an intact record follows.
func NewReader(r io.Reader, name string, logNum uint64) *Reader {
	return &Reader{r: r, name: name, logNum: uint32(logNum), classify: true, blockOffset: -BlockSize}
}

// NewLogReader is like NewReader, but for a caller that classifies damage itself, using Resync, and
// that decompresses records. Next does not look past a problem. It returns a *TornError for any
// damage, and io.EOF at the first zeros.
func NewLogReader(r io.Reader, name string, logNum uint64) *Reader {
	rd := NewReader(r, name, logNum)
	rd.classify = false
	return rd
}

// Next returns the next record, which is valid until the next call. It returns io.EOF at a clean
// end of the file. Any other error is a *TornError, a *corrupt.Error, an *UnsupportedError or a
// wrapped read error. Errors are sticky.
func (r *Reader) Next() ([]byte, error) {
	if r.err != nil {
		return nil, r.err
	}
	rec, err := r.next()
	if err == nil {
		return rec, nil
	}
	r.err = err
	var torn *TornError
	if r.classify && (errors.As(err, &torn) || err == io.EOF) {
		r.err = r.classifyEnd(torn)
	}
	return nil, r.err
}

// classifyEnd searches past the point at which reading stopped, and returns a corruption error if
// an intact record follows. Otherwise it returns torn, or io.EOF if torn is nil.
func (r *Reader) classifyEnd(torn *TornError) error {
	bad, reason := r.blockOffset+int64(r.pos), "zeros"
	if torn != nil {
		bad, reason = torn.Offset, torn.Reason
	}
	found, err := r.Resync()
	switch {
	case err != nil:
		return err
	case found:
		return corrupt.Errorf(r.name, bad, "%s, but an intact record follows at %#x", reason, r.blockOffset+int64(r.pos))
	case torn != nil:
		torn.ExtendTo(r.extent)
		return torn
	}
	return io.EOF
}

// Offset returns the file offset of the last record that Next returned.
func (r *Reader) Offset() int64 { return r.start }

// End returns the file offset just after the last record that Next returned, which is the length of
// the intact prefix read so far.
func (r *Reader) End() int64 { return r.end }

// Extent returns the file offset just after the last intact fragment of this log that Next or
// Resync has passed, even if its record is incomplete.
func (r *Reader) Extent() int64 { return r.extent }

// Recyclable reports whether the Reader has seen a recyclable fragment with any log number.
func (r *Reader) Recyclable() bool { return r.sawRecyclable }

// Compressed reports whether the file declares that its records are zstd frames. Next does not
// decompress them.
func (r *Reader) Compressed() bool { return r.zstd }

// next reads fragments until it has a complete record.
func (r *Reader) next() ([]byte, error) {
	r.rec = r.rec[:0]
	started := false
	start := int64(0)
	for {
		f, state, err := r.peekFragment()
		if err != nil {
			return nil, err
		}
		at := r.blockOffset + int64(r.pos)
		if state != fragmentOK {
			return nil, r.stopError(state, f, at, start, started)
		}
		if skip, err := r.handleMetadata(f, at); err != nil {
			return nil, err
		} else if skip {
			r.pos += f.size
			continue
		}
		switch typ := f.legacyType(); {
		case typ == typeFull || typ == typeFirst:
			// Old writers could leave an empty First fragment at the end of a block and then start
			// the record again in the next block.
			if started && len(r.rec) > 0 {
				return nil, r.torn(start, "the record at %#x has no Last fragment", start)
			}
			start, started = at, true
			r.pos += f.size
			if typ == typeFull {
				r.start, r.end = at, r.blockOffset+int64(r.pos)
				return f.payload, nil
			}
			r.rec = append(r.rec[:0], f.payload...)
		case !started:
			err := r.torn(at, "fragment of type %d has no preceding First fragment", f.typ)
			r.pos += f.size
			return nil, err
		default:
			r.rec = append(r.rec, f.payload...)
			r.pos += f.size
			if typ == typeLast {
				r.start, r.end = start, r.blockOffset+int64(r.pos)
				return r.rec, nil
			}
		}
	}
}

// stopError returns the error for a fragment at offset at whose state is not fragmentOK. If started
// is true, the fragment interrupts a record that began at offset start.
func (r *Reader) stopError(s fragmentState, f fragment, at, start int64, started bool) error {
	if s == fragmentStale {
		r.pos += f.size
	}
	if s == fragmentEOF || s == fragmentStale || s == fragmentZero {
		if !started {
			return io.EOF
		}
		err := r.torn(start, "the record is cut off at %#x by %s", at, s)
		err.Unfinished = at%pageSize == 0
		return err
	}
	err := r.torn(at, "%s", f.problem)
	if started {
		err = r.torn(start, "invalid fragment at %#x: %s", at, f.problem)
	}
	err.End = at + int64(min(max(f.size, RecyclableHeaderLen), len(r.block)-r.pos))
	err.Unfinished = r.endsInside(f)
	return err
}

// endsInside reports whether the invalid fragment f is the start of an interrupted append. That
// applies only to the legacy format, because the WAL's recyclable fragments do not cross pages. An
// intact fragment must have shown that format, because random bytes can resemble such a header.
func (r *Reader) endsInside(f fragment) bool {
	isLegacy := r.extent > 0 && !r.sawRecyclable && !f.recyclable()
	if !isLegacy || !f.partOfRecord() || len(r.block) == BlockSize || len(r.block)%pageSize != 0 {
		return false
	}
	b := r.block[r.pos:]
	if len(b) < legacyHeaderLen {
		return true
	}
	onlyLengthIsWrong := binary.LittleEndian.Uint32(b) == checksum(b[6:])
	return f.size > len(b) && r.pos+f.size <= BlockSize && !onlyLengthIsWrong
}

func (r *Reader) torn(at int64, format string, args ...any) *TornError {
	return &TornError{File: r.name, Offset: at, End: r.extent, Reason: fmt.Sprintf(format, args...)}
}

// handleMetadata processes the fragment types that are not part of a record. skip is true if f is
// such a fragment.
func (r *Reader) handleMetadata(f fragment, at int64) (skip bool, err error) {
	switch {
	case f.typ >= typeIgnorable:
		return true, nil
	case f.typ == typeSetCompression:
		kind := uint32(math.MaxUint32)
		if len(f.payload) == 4 {
			kind = binary.LittleEndian.Uint32(f.payload)
		}
		if kind == compressionZstd && at == 0 && !r.classify {
			r.zstd = true
			return true, nil
		}
		if kind == 0 {
			return true, nil
		}
		return false, &UnsupportedError{File: r.name, Offset: at, Feature: fmt.Sprintf("record compression type %d (wal_compression)", int32(kind))}
	case f.typ == typeTimestampSize || f.typ == typeRecyclableTimestampSize:
		return false, &UnsupportedError{File: r.name, Offset: at, Feature: "user-defined timestamps"}
	case f.typ > typeRecyclableTimestampSize:
		return false, &UnsupportedError{File: r.name, Offset: at, Feature: fmt.Sprintf("log record type %d", f.typ)}
	}
	return false, nil
}

// fragmentState classifies the bytes at the Reader's position.
type fragmentState uint8

const (
	fragmentOK    fragmentState = iota
	fragmentEOF                 // end of the file
	fragmentZero                // zeros; nothing was written here
	fragmentStale               // intact fragment with a different log number
	fragmentBad                 // damaged; see fragment.problem
)

func (s fragmentState) String() string {
	return [...]string{"a valid fragment", "the end of the file", "zeros", "a record of another log", "an invalid fragment"}[s]
}

// peekFragment decodes the next fragment without consuming it.
func (r *Reader) peekFragment() (fragment, fragmentState, error) {
	for {
		b := r.block[r.pos:]
		// Skip the zeros at the end of a block that has no room for another header.
		if tail := BlockSize - r.pos; len(b) == 0 || (len(b) == tail && (tail < legacyHeaderLen || (tail < RecyclableHeaderLen && allZero(b)))) {
			if r.lastBlock {
				return fragment{}, fragmentEOF, nil
			}
			if err := r.nextBlock(); err != nil {
				return fragment{}, fragmentEOF, err
			}
			continue
		}
		f, s := parseFragment(b, r.logNum)
		if restOfPage := b[:min(len(b), pageSize-r.pos%pageSize)]; s == fragmentZero && !allZero(restOfPage) {
			return fragment{problem: "zeros in place of a fragment header"}, fragmentBad, nil
		}
		if f.recyclable() && (s == fragmentOK || s == fragmentStale) {
			r.sawRecyclable = true
		}
		if s == fragmentOK && f.partOfRecord() {
			r.extent = r.blockOffset + int64(r.pos+f.size)
		}
		return f, s, nil
	}
}

// nextBlock reads the next block of the file.
func (r *Reader) nextBlock() error {
	if r.readErr != nil {
		return r.readErr
	}
	if r.block == nil {
		r.block = make([]byte, BlockSize)
	}
	n, err := io.ReadFull(r.r, r.block[:BlockSize])
	if err == io.EOF || err == io.ErrUnexpectedEOF || (err != nil && mutants.Enabled(mutants.EndLogAtReadError)) {
		r.lastBlock = true
	} else if err != nil {
		r.readErr = fmt.Errorf("read %s at %#x: %w", r.name, r.blockOffset+BlockSize, err)
		r.block, r.pos, r.lastBlock = r.block[:0], 0, true
		return r.readErr
	}
	r.block, r.pos = r.block[:n], 0
	r.blockOffset += BlockSize
	return nil
}

// usedLen returns the length of block without its trailing pages of zeros. Preallocation leaves
// many such pages, and no header has its type byte in one.
func usedLen(block []byte) int {
	var zeros [pageSize]byte
	n := len(block)
	for n >= pageSize && bytes.Equal(block[n-pageSize:n], zeros[:]) {
		n -= pageSize
	}
	return n
}

// scanBudget limits the bytes that Resync checksums per block. It is far more than accidental
// header matches need, but it keeps a crafted file from making Resync slow. The limit does not
// apply at multiples of pageSize, where the WAL starts records after a sync.
const (
	scanBudget = 64 * BlockSize
	pageSize   = 4096
)

// Resync searches for the next intact fragment that starts a record of this log. The caller may use
// it after Next has returned io.EOF or reported damage. If Resync finds a record, Next continues
// from there. Once the Reader has seen a recyclable fragment, Resync ignores legacy ones.
//
// A match may lie inside a payload, since a user's value may itself contain log records. Resync
// therefore does not search the intact fragments of a recycled file's previous use.
func (r *Reader) Resync() (found bool, err error) {
	budget := scanBudget
	r.skipStale()
	for {
		for used := usedLen(r.block); ; r.pos++ {
			if r.pos%pageSize == 0 {
				r.skipStale()
			}
			if r.pos+legacyHeaderLen > used {
				break
			}
			b := r.block[r.pos:]
			if r.pos%pageSize == 0 { // the search skips Middle and Last fragments, but they count for Extent
				if f, s := parseFragment(b, r.logNum); s == fragmentOK && f.partOfRecord() && (f.recyclable() || !r.sawRecyclable) {
					r.extent = r.blockOffset + int64(r.pos+f.size)
				}
			}
			typ := b[6]
			if typ != recyclableOffset+typeFull && typ != recyclableOffset+typeFirst && (r.sawRecyclable || (typ != typeFull && typ != typeFirst)) {
				continue
			}
			if typ > recyclableOffset && (len(b) < RecyclableHeaderLen || binary.LittleEndian.Uint32(b[7:]) != r.logNum) {
				continue
			}
			size := int(binary.LittleEndian.Uint16(b[4:]))
			if size > len(b) || (budget < size && r.pos%pageSize != 0) {
				continue
			}
			budget -= size + legacyHeaderLen
			if _, s := parseFragment(b, r.logNum); s == fragmentOK {
				r.err = nil
				return true, nil
			}
		}
		if r.lastBlock {
			r.pos = len(r.block)
			return false, r.readErr
		}
		if err := r.nextBlock(); err != nil {
			return false, err
		}
		budget = scanBudget
	}
}

// skipStale advances past the consecutive fragments of another log in the current block.
func (r *Reader) skipStale() {
	for {
		f, s := parseFragment(r.block[r.pos:], r.logNum)
		if s != fragmentStale {
			return
		}
		r.pos += f.size
	}
}
