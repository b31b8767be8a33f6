package batch

import "github.com/cambiumdb/cambium/internal/ikey"

// kindDropped marks an op of a dropped column family. It never leaves this package.
const kindDropped = ikey.Kind(tagCFSet)

// WithoutFamilies returns a copy of rep without the ops of column families 1 to last, whatever
// their kind. The copy has the same sequence number and counts only the remaining ops. The errors
// are those of Reader.Next.
func WithoutFamilies(rep []byte, last uint32) ([]byte, error) {
	r, err := NewReader(rep)
	if err != nil {
		return nil, err
	}
	r.dropped = last
	out, count := make([]byte, HeaderLen, len(rep)), r.count
	for {
		op, ok, err := r.Next()
		switch {
		case err != nil:
			return nil, err
		case !ok:
			SetHeader(out, r.seq, count)
			return out, nil
		case op.Kind == kindDropped:
			count--
		default:
			out = AppendOp(out, op.Kind, op.Key, op.Value)
		}
	}
}

// skipOperands moves past the operands of an op of the given kind.
func (r *Reader) skipOperands(kind ikey.Kind) error {
	_, err := r.bytes()
	if err == nil && kind != ikey.KindDelete && kind != ikey.KindSingleDelete {
		_, err = r.bytes()
	}
	return err
}
