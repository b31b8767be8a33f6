package rpcutil

import (
	"errors"
	"fmt"
	"iter"

	"google.golang.org/protobuf/encoding/protowire"

	"github.com/cambiumdb/cambium/distrib/api"
)

// Field numbers from kv.proto.
const (
	fieldGet      protowire.Number = 3 // the first member of the oneof SessionRequest.op
	fieldBatch    protowire.Number = 8 // the last member of that oneof
	fieldRequests protowire.Number = 1 // SessionBatch.requests
)

// EachRequest calls visit with each encoded request in message, which is an encoded
// api.SessionRequest. If message is a batch, these are the requests of the batch. Otherwise visit
// is called once, with message itself. EachRequest stops at the first error and returns it. The
// bytes passed to visit may alias message.
//
// A decoded request can be a hundred times larger than its encoding. Decoding one request at a time
// lets the server apply its limits before it has allocated memory for the whole batch.
func EachRequest(message []byte, visit func(request []byte) error) error {
	if err := checkNesting(message, maxNesting); err != nil {
		return err
	}
	op, batch := onlyOp(message)
	if op == 0 {
		if len(message) > maxWholeBatchBytes && countField(message, fieldBatch) > 0 {
			return errWholeBatchTooLarge
		}
		// Protobuf allows several ops: the last one wins, and repeated ones are merged. Leave
		// those rules to the generated code.
		var whole api.SessionRequest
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
			err = errors.New("malformed batch: a request is not encoded as a message")
		default:
			err = visit(f.body)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// maxWholeBatchBytes limits a batch that has to be decoded at once, because it is nested or shares
// its request with another op.
const maxWholeBatchBytes = 64 << 10

var errWholeBatchTooLarge = fmt.Errorf("a batch of more than %d bytes must be the only op of its request, and must not be nested", maxWholeBatchBytes)

// CountEntries returns the number of entries in an encoded api.BatchGetRequest or
// api.BatchPutRequest.
func CountEntries(message []byte) int { return countField(message, fieldRequests) }

func countField(message []byte, number protowire.Number) (n int) {
	for f := range fields(message) {
		if f.number == number {
			n++
		}
	}
	return n
}

// maxNesting bounds the depth of batches within batches. A valid request has at most one level.
const maxNesting = 16

var errTooDeep = fmt.Errorf("batches are nested more than %d levels deep", maxNesting)

// checkNesting returns an error if the encoded api.SessionRequest is malformed or holds more than
// levels nested batches. The generated decoder recurses without a limit, so a deeply nested request
// would overflow the stack and end the process.
func checkNesting(request []byte, levels int) error {
	for op, err := range fields(request) {
		if err != nil {
			return err
		}
		if op.number != fieldBatch {
			continue
		}
		if levels == 0 {
			return errTooDeep
		}
		if levels < maxNesting && len(request) > maxWholeBatchBytes {
			return errWholeBatchTooLarge
		}
		for f, err := range fields(op.body) {
			if err == nil && f.number == fieldRequests {
				err = checkNesting(f.body, levels-1)
			}
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// onlyOp returns the field number and the bytes of the op of an encoded api.SessionRequest. It
// returns 0 if the request has no op, has more than one, or is malformed.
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

// field is one field of an encoded protobuf message.
type field struct {
	number protowire.Number
	body   []byte // nil unless the field is length-delimited
}

// fields iterates over the fields of the encoded message b. It stops after the first error.
func fields(b []byte) iter.Seq2[field, error] {
	return func(yield func(field, error) bool) {
		for len(b) > 0 {
			number, kind, n := protowire.ConsumeTag(b)
			var body []byte
			b = b[max(n, 0):]
			switch {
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
			b = b[n:]
			if !yield(field{number, body}, nil) {
				return
			}
		}
	}
}
