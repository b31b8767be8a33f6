package engine

import (
	"fmt"
	"iter"
	"time"

	"github.com/cambiumdb/cambium/internal/lsm/batch"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// BatchOpKind is the type of an operation in a Batch.
type BatchOpKind uint8

const (
	// BatchPut is an operation added by Put, PutTTL or PutExpiring.
	BatchPut BatchOpKind = iota + 1
	// BatchDelete is an operation added by Delete.
	BatchDelete
	// BatchDeleteRange is an operation added by DeleteRange.
	BatchDeleteRange
	// BatchMerge is an operation added by Merge.
	BatchMerge
)

// String returns "put", "delete", "delete range" or "merge".
func (k BatchOpKind) String() string {
	switch k {
	case BatchPut:
		return "put"
	case BatchDelete:
		return "delete"
	case BatchDeleteRange:
		return "delete range"
	case BatchMerge:
		return "merge"
	}
	return fmt.Sprintf("BatchOpKind(%d)", uint8(k))
}

// BatchOp is one operation of a Batch; see Batch.All.
type BatchOp struct {
	Kind BatchOpKind
	// Family is the name of the column family, or empty for the default one.
	Family string
	// Key is the key, or the start of a deleted range. It is nil only for a range without a start
	// in a family that has a Comparator.
	Key []byte
	// Value is the value of a put or the operand of a merge, in which case it is never nil.
	Value []byte
	// End is the exclusive end of a deleted range, or nil if the range has no end.
	End []byte
	// Expiry is the time at which the value of a put expires, or the zero time if it does not.
	Expiry time.Time
}

// All returns the operations of the batch in the order in which they were added. It omits empty
// ranges and the operations that were rejected; see Err. The slices point into the batch. The
// caller must not modify them, and they are valid until the next Reset.
//
// Calling PutExpiring(op.Key, op.Value, op.Expiry), Delete(op.Key), DeleteRange(op.Key, op.End)
// or Merge(op.Key, op.Value) for each operation copies the batch into another.
func (b *Batch) All() iter.Seq[BatchOp] {
	return func(yield func(BatchOp) bool) {
		index := uint32(0)
		for op := range batch.Ops(b.rep[batch.HeaderLen:]) {
			out, open := BatchOp{Key: op.Key}, b.open[index]
			index++
			if op.Family != 0 {
				out.Family = b.familyWithID(op.Family).meta.Name
			}
			switch op.Kind {
			case ikey.KindDelete:
				out.Kind = BatchDelete
			case ikey.KindRangeDelete:
				out.Kind = BatchDeleteRange
				if !open.end {
					out.End = op.Value
				}
				if open.start {
					out.Key = nil
				}
			case ikey.KindMerge:
				out.Kind, out.Value = BatchMerge, op.Value
			default:
				var v storedValue
				_, err := v.decode(nil, op.Key, ikey.MakeTrailer(0, op.Kind), op.Value)
				mustDecode(err)
				out.Kind, out.Value, out.Expiry = BatchPut, v.bytes, v.expiry()
			}
			if !yield(out) {
				return
			}
		}
	}
}

// mustDecode panics if decoding the contents of a Batch has failed.
func mustDecode(err error) {
	if err != nil {
		panic(fmt.Sprintf("engine: cannot decode a batch that it just encoded: %v", err))
	}
}
