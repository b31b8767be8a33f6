package rpcutil

import (
	"iter"

	"google.golang.org/protobuf/encoding/protowire"
)

// field is one field of an encoded protobuf message.
type field struct {
	number protowire.Number
	raw    []byte // the whole field, with its tag
	body   []byte // nil unless the field is length-delimited
}

// fields iterates over the fields of the encoded message b. It stops after the first error. The
// caller must then reject the message, because the generated decoders accept some malformed tags
// and numbers, and would go on to decode the fields that the caller has not seen.
func fields(b []byte) iter.Seq2[field, error] {
	return func(yield func(field, error) bool) {
		for len(b) > 0 {
			number, kind, tagBytes := protowire.ConsumeTag(b)
			var body []byte
			n := tagBytes
			switch {
			case tagBytes < 0:
			case kind == protowire.BytesType:
				body, n = protowire.ConsumeBytes(b[tagBytes:])
			default:
				n = protowire.ConsumeFieldValue(number, kind, b[tagBytes:])
			}
			if n < 0 {
				yield(field{}, protowire.ParseError(n))
				return
			}
			if !yield(field{number, b[:tagBytes+n], body}, nil) {
				return
			}
			b = b[tagBytes+n:]
		}
	}
}
