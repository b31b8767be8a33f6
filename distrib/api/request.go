package api

import (
	"errors"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
)

// Numbers of fields in kv.proto: the first and the last of a SessionRequest's op, and that of a SessionBatch.
const (
	fieldGet, fieldBatch protowire.Number = 3, 8
	fieldRequests        protowire.Number = 1
)

// EachRequest calls visit with each request of an encoded SessionRequest: those of its batch, or else itself. It ends at the
// first error. The bytes are valid as long as message is.
func EachRequest(message []byte, visit func(request []byte) error) error {
	op, batch := onlyOp(message)
	if op == 0 { // the last of several counts, and those of one kind are merged: that is left to generated code
		var whole SessionRequest
		err := whole.UnmarshalVT(message)
		if err == nil && whole.GetBatch() != nil {
			op = fieldBatch
			batch, err = whole.GetBatch().MarshalVT()
		}
		if err != nil {
			return err
		}
	}
	if op != fieldBatch {
		return visit(message)
	}
	for f, err := range fields(batch) {
		switch {
		case err != nil || f.number != fieldRequests:
		case f.body == nil:
			err = errors.New("a request of a batch is no message")
		default:
			err = visit(f.body)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// onlyOp finds the op of an encoded SessionRequest. 0: it has none, or several, or cannot be read.
func onlyOp(request []byte) (op protowire.Number, body []byte) {
	for f, err := range fields(request) {
		switch {
		case err == nil && (f.number < fieldGet || f.number > fieldBatch):
		case err != nil || op != 0 || f.body == nil:
			return 0, nil
		default:
			op, body = f.number, f.body
		}
	}
	return op, body
}

// field is one of a message.
type field struct {
	number protowire.Number
	body   []byte // nil: it has no length
}

// fields yields those of a message, up to the first error.
func fields(b []byte) iter.Seq2[field, error] {
	return func(yield func(field, error) bool) {
		for len(b) > 0 {
			number, kind, n := protowire.ConsumeTag(b)
			var body []byte
			switch b = b[max(n, 0):]; {
			case n < 0:
			case kind == protowire.BytesType:
				body, n = protowire.ConsumeBytes(b)
			default:
				n = protowire.ConsumeFieldValue(number, kind, b)
			}
			if n < 0 {
				yield(field{}, protowire.ParseError(n))
				return
			}
			if b = b[n:]; !yield(field{number, body}, nil) {
				return
			}
		}
	}
}
