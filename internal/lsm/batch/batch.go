// Package batch encodes and decodes RocksDB's WriteBatch. A batch is applied atomically, and every
// record of the write-ahead log is a batch.
//
//	rep := make([]byte, batch.HeaderLen)
//	rep = batch.AppendOp(rep, ikey.KindSet, key, value) // or AppendFamilyOp
//	batch.SetHeader(rep, seq, 1)
//	r, err := batch.NewReader(rep)
//	for op, ok, err := r.Next(); ok; op, ok, err = r.Next() { ... } // an error also ends the loop
//
// The functions keep no state. A Reader is not safe for concurrent use, and the slices that it
// returns alias the batch. Malformed input never causes a panic or an allocation based on a length
// field.
//
// # Format
//
// The format is defined in RocksDB's db/write_batch.cc. Fixed-width integers are little-endian.
//
//	batch   = sequence number (fixed64), count (fixed32), op*
//	op      = tag (1 byte), operand*
//	operand = length (varint32), bytes
//
//	tag   op            operands     tag with a column family ID
//	0x00  Delete        key          0x04
//	0x01  Set           key, value   0x05
//	0x02  Merge         key, operand 0x06
//	0x03  LogData       blob
//	0x07  SingleDelete  key          0x08
//	0x0D  Noop
//	0x0F  RangeDelete   start, end   0x0E
//	0x11  BlobIndex     key, index   0x10
//	0x16  Entity        key, entity  0x17
//
// The tags in the last column are followed by a varint32 column family ID and then the operands.
// The other tags apply to the default column family, whose ID is 0.
//
// Every op except LogData and Noop is included in the count and consumes one sequence number,
// starting with the number in the header. A batch that contains only LogData has a count of 0 and
// changes no data. Cambium uses such batches to pad WAL pages (see AppendPadding), to start each
// WAL file (see AppendLogHeader) and to record an ingestion (see AppendIngestMark). Their blobs
// are:
//
//	padding     = "cambiumF", sync mark (fixed64), zeros
//	log header  = "cambiumH", previous WAL's number (fixed64), its last sequence number (fixed64)
//	ingest mark = "cambiumI", last sequence number assigned to the ingested tables (fixed64)
package batch

import (
	"encoding/binary"
	"errors"
	"fmt"
	"iter"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// HeaderLen is the length of the batch header, which holds the sequence number and the count.
const HeaderLen = 12

// These tags occur only in batches. The other tags are ikey.Kind values. Each tagCF* tag is
// followed by a column family ID.
const (
	tagCFDelete       = 0x04
	tagCFSet          = 0x05
	tagCFMerge        = 0x06
	tagCFSingleDelete = 0x08
	tagBeginPrepare   = 0x09
	tagEndPrepare     = 0x0A
	tagCommit         = 0x0B
	tagRollback       = 0x0C
	tagNoop           = 0x0D
	tagCFRangeDelete  = 0x0E
	tagCFBlobIndex    = 0x10
	tagBeginPersisted = 0x12
	tagBeginUnprepare = 0x13
	tagDeleteWithTS   = 0x14
	tagCommitWithTS   = 0x15
	tagCFEntity       = 0x17
	tagCFTimedPut     = 0x19
)

// Op is one operation of a batch. A RangeDelete has its start in Key and its exclusive end in
// Value. A LogData has its blob in Value. Both slices alias the batch.
type Op struct {
	Family     uint32
	Kind       ikey.Kind
	Key, Value []byte
}

// AppendOp appends an op for the default column family to rep, which must already start with a
// header. It does not update the count, so the caller must call SetHeader.
//
// kind must be Set, Merge, BlobIndex, Entity, Delete, SingleDelete, RangeDelete or LogData. Delete
// and SingleDelete ignore value, and LogData ignores key. For RangeDelete, key is the start of the
// range and value is its end.
func AppendOp(rep []byte, kind ikey.Kind, key, value []byte) []byte {
	return AppendFamilyOp(rep, 0, kind, key, value)
}

// familyTags maps a kind to its tag with a column family ID.
var familyTags = [...]byte{
	ikey.KindDelete: tagCFDelete, ikey.KindSet: tagCFSet, ikey.KindMerge: tagCFMerge, ikey.KindSingleDelete: tagCFSingleDelete,
	ikey.KindRangeDelete: tagCFRangeDelete, ikey.KindBlobIndex: tagCFBlobIndex, ikey.KindEntity: tagCFEntity,
}

// AppendFamilyOp is like AppendOp, for any column family. For LogData, family must be 0.
func AppendFamilyOp(rep []byte, family uint32, kind ikey.Kind, key, value []byte) []byte {
	if family == 0 {
		rep = append(rep, byte(kind))
	} else {
		rep = binary.AppendUvarint(append(rep, familyTags[kind]), uint64(family))
	}
	if kind != ikey.KindLogData {
		rep = appendBytes(rep, key)
	}
	if kind != ikey.KindDelete && kind != ikey.KindSingleDelete {
		rep = appendBytes(rep, value)
	}
	return rep
}

func appendBytes(dst, b []byte) []byte {
	dst = binary.AppendUvarint(dst, uint64(len(b)))
	return append(dst, b...)
}

// OpOverhead is the maximum number of bytes that AppendFamilyOp adds in addition to the key and the
// value.
const OpOverhead = 1 + 3*binary.MaxVarintLen32

// OpLen returns the number of bytes that AppendOp adds for a key and a value of the given lengths.
func OpLen(kind ikey.Kind, keyLen, valueLen int) int {
	n := 1
	if kind != ikey.KindLogData {
		n += uvarintLen(keyLen) + keyLen
	}
	if kind != ikey.KindDelete && kind != ikey.KindSingleDelete {
		n += uvarintLen(valueLen) + valueLen
	}
	return n
}

func uvarintLen(n int) int {
	l := 1
	for ; n >= 0x80; n >>= 7 {
		l++
	}
	return l
}

// SetHeader writes the sequence number of the first op and the op count to the start of rep. rep
// must be at least HeaderLen bytes long.
func SetHeader(rep []byte, seq uint64, count uint32) {
	binary.LittleEndian.PutUint64(rep, seq)
	binary.LittleEndian.PutUint32(rep[8:], count)
}

// Header returns the sequence number and the op count of rep. ok is false if rep is shorter than a
// header.
func Header(rep []byte) (seq uint64, count uint32, ok bool) {
	if len(rep) < HeaderLen {
		return 0, 0, false
	}
	return binary.LittleEndian.Uint64(rep), binary.LittleEndian.Uint32(rep[8:]), true
}

// Merge appends the ops of rep to the batch dst and returns the combined batch. If the sequence
// numbers of rep do not directly follow those of dst, if either count is 0, or if the total count
// overflows, Merge returns dst unchanged and false. It can be used as wal.Options.Merge.
func Merge(dst, rep []byte) (merged []byte, ok bool) {
	seq, count, ok1 := Header(dst)
	next, more, ok2 := Header(rep)
	if !ok1 || !ok2 || count == 0 || more == 0 || seq+uint64(count) != next || count+more < more {
		return dst, false
	}
	SetHeader(dst, seq, count+more)
	return append(dst, rep[HeaderLen:]...), true
}

// UnsupportedError reports a well-formed batch that uses a RocksDB feature that Cambium does not
// support.
type UnsupportedError struct {
	feature string
}

// Error returns a message that names the feature.
func (e *UnsupportedError) Error() string { return "unsupported in a write batch: " + e.feature }

// Unwrap returns corrupt.ErrUnsupported.
func (e *UnsupportedError) Unwrap() error { return corrupt.ErrUnsupported }

// Reader iterates over the ops of a batch.
type Reader struct {
	rest   []byte
	offset int // offset of rest in the batch
	seq    uint64
	count  uint32
	seen   uint32
	err    error // returned by every call to Next once done is set
	done   bool
}

// NewReader returns a Reader for rep. The caller must not modify rep while the Reader or one of its
// ops is in use.
func NewReader(rep []byte) (*Reader, error) {
	r := &Reader{} // stays on the caller's stack as long as NewReader is inlined
	if err := r.init(rep); err != nil {
		return nil, err
	}
	return r, nil
}

func (r *Reader) init(rep []byte) error {
	seq, count, ok := Header(rep)
	if !ok {
		return fmt.Errorf("write batch: %d bytes are too short for the %d-byte header", len(rep), HeaderLen)
	}
	if seq > ikey.MaxSeq || uint64(count) > ikey.MaxSeq-seq {
		return fmt.Errorf("write batch: sequence number %d plus %d ops overflows 56 bits", seq, count)
	}
	*r = Reader{rest: rep[HeaderLen:], offset: HeaderLen, seq: seq, count: count}
	return nil
}

// Seq returns the sequence number in the batch header.
func (r *Reader) Seq() uint64 { return r.seq }

// Count returns the op count in the batch header.
func (r *Reader) Count() uint32 { return r.count }

// Next returns the next op, including LogData but skipping Noop. It returns false at the end of the
// batch or after an error. A count that does not match the ops is an error, and an unsupported
// feature is an *UnsupportedError. Next returns SingleDelete as Delete and TimedPut as Set.
func (r *Reader) Next() (op Op, ok bool, err error) {
	for !r.done {
		if len(r.rest) == 0 {
			r.done = true
			if r.seen != r.count {
				r.err = fmt.Errorf("write batch: header counts %d ops, found %d", r.count, r.seen)
			}
			break
		}
		tag := r.rest[0]
		start := r.offset
		r.skip(1)
		if tag == tagNoop {
			continue
		}
		op, err := r.readOp(tag)
		if err != nil {
			r.done = true
			if _, is := err.(*UnsupportedError); !is {
				err = fmt.Errorf("write batch: op at byte %d: %w", start, err)
			}
			r.err = err
			break
		}
		if op.Kind != ikey.KindLogData {
			r.seen++
		}
		return op, true, nil
	}
	return Op{}, false, r.err
}

// readOp decodes the operands that follow tag.
func (r *Reader) readOp(tag byte) (Op, error) {
	kind, cf := ikey.Kind(tag), uint32(0)
	switch tag {
	case tagCFDelete, tagCFSet, tagCFMerge, tagCFSingleDelete, tagCFRangeDelete, tagCFBlobIndex, tagCFEntity, tagCFTimedPut:
		var err error
		if cf, err = r.uvarint32(); err != nil {
			return Op{}, fmt.Errorf("column family id: %w", err)
		}
		kind = kindWithoutCF(tag)
	}
	switch kind {
	case ikey.KindLogData:
		blob, err := r.bytes()
		return Op{Kind: kind, Value: blob}, err
	case ikey.KindDelete, ikey.KindSingleDelete:
		key, err := r.bytes()
		return Op{Family: cf, Kind: ikey.KindDelete, Key: key}, err
	case ikey.KindSet, ikey.KindMerge, ikey.KindRangeDelete, ikey.KindBlobIndex, ikey.KindEntity, ikey.KindTimedSet:
		key, err := r.bytes()
		if err != nil {
			return Op{}, err
		}
		value, err := r.bytes()
		if err == nil && kind == ikey.KindTimedSet {
			var ok bool
			if value, ok = ikey.TimedValue(value); !ok {
				err = errors.New("TimedPut has no time")
			}
			kind = ikey.KindSet
		}
		return Op{Family: cf, Kind: kind, Key: key, Value: value}, err
	}
	return Op{}, &UnsupportedError{feature: unsupportedFeature(tag)}
}

// kindWithoutCF maps a tag that has a column family ID to the corresponding kind.
func kindWithoutCF(tag byte) ikey.Kind {
	switch tag {
	case tagCFDelete:
		return ikey.KindDelete
	case tagCFSet:
		return ikey.KindSet
	case tagCFMerge:
		return ikey.KindMerge
	case tagCFSingleDelete:
		return ikey.KindSingleDelete
	case tagCFRangeDelete:
		return ikey.KindRangeDelete
	case tagCFBlobIndex:
		return ikey.KindBlobIndex
	case tagCFEntity:
		return ikey.KindEntity
	}
	return ikey.KindTimedSet
}

func unsupportedFeature(tag byte) string {
	switch tag {
	case tagBeginPrepare, tagEndPrepare, tagCommit, tagRollback, tagBeginPersisted, tagBeginUnprepare:
		return "two-phase commit marker"
	case tagDeleteWithTS, tagCommitWithTS:
		return "user-defined timestamp"
	}
	return fmt.Sprintf("tag 0x%02x", tag)
}

func (r *Reader) skip(n int) { r.rest, r.offset = r.rest[n:], r.offset+n }

func (r *Reader) uvarint32() (uint32, error) {
	v, n := binary.Uvarint(r.rest)
	if n <= 0 || v > 1<<32-1 {
		return 0, fmt.Errorf("invalid varint32 at byte %d", r.offset)
	}
	r.skip(n)
	return uint32(v), nil
}

func (r *Reader) bytes() ([]byte, error) {
	n, err := r.uvarint32()
	if err != nil {
		return nil, err
	}
	if uint64(n) > uint64(len(r.rest)) {
		return nil, fmt.Errorf("operand of %d bytes at byte %d exceeds the %d remaining bytes", n, r.offset, len(r.rest))
	}
	b := r.rest[:n:n]
	r.skip(int(n))
	return b, nil
}

// Ops returns the ops in encoded, which is a part of a batch that this process has built. It has no
// header, and starts and ends between two ops. Ops panics if encoded is malformed.
func Ops(encoded []byte) iter.Seq[Op] {
	return func(yield func(Op) bool) {
		for r := (Reader{rest: encoded}); len(r.rest) > 0; {
			op, _, err := r.Next()
			if err != nil {
				panic(fmt.Sprintf("batch: cannot decode a batch that was just encoded: %v", err))
			}
			if !yield(op) {
				return
			}
		}
	}
}
