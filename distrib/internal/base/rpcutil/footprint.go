package rpcutil

import (
	"fmt"

	"google.golang.org/protobuf/reflect/protoreflect"
)

const (
	// A decoded message takes about messageBytes, plus fieldBytes for each field of its type.
	messageBytes = 48
	fieldBytes   = 16
	// elementBytes is the most that an element takes in a list of numbers or strings.
	elementBytes = 16
	// maxDepth bounds the nesting of messages. The generated decoders recurse without a limit.
	maxDepth = 16
)

// Footprint describes the memory of a decoded message, apart from copies of its bytes.
type Footprint struct {
	Entries int   // the messages in its own repeated fields
	Bytes   int64 // an estimate for all nested messages and lists
}

// Measure returns the footprint of an encoded message of the given type, without decoding it. Two
// bytes can decode to hundreds, so a server must do this first. It must not decode the message if
// Measure returns an error.
func Measure(message []byte, t protoreflect.MessageDescriptor) (p Footprint, err error) {
	err = p.add(message, t.Fields(), 0)
	return p, err
}

func (p *Footprint) add(message []byte, known protoreflect.FieldDescriptors, depth int) error {
	if depth > maxDepth {
		return fmt.Errorf("messages are nested more than %d levels deep", maxDepth)
	}
	for f, err := range fields(message) {
		if err != nil {
			return err
		}
		switch d := known.ByNumber(f.number); {
		case d == nil:
		case d.Message() != nil:
			if depth == 0 && d.IsList() {
				p.Entries++
			}
			inner := d.Message().Fields()
			p.Bytes += int64(messageBytes + fieldBytes*inner.Len())
			if err := p.add(f.body, inner, depth+1); err != nil {
				return err
			}
		case d.IsList() && d.Kind() == protoreflect.Fixed64Kind && len(f.body)%8 != 0:
			// The generated decoder would read past the end of the field.
			return fmt.Errorf("field %s has %d bytes, want a multiple of 8", d.Name(), len(f.body))
		case d.IsList():
			p.Bytes += elementBytes * int64(maxElements(d.Kind(), f.body))
		}
	}
	return nil
}

// maxElements returns an upper bound on the elements in one occurrence of a repeated field.
func maxElements(kind protoreflect.Kind, body []byte) int {
	switch kind {
	case protoreflect.StringKind, protoreflect.BytesKind:
		return 1
	case protoreflect.Fixed64Kind:
		return max(len(body)/8, 1)
	}
	return max(len(body), 1) // numbers may be packed
}
