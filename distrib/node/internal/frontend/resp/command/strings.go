package command

import (
	"bytes"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
)

const errValueTooLarge Error = "ERR string exceeds maximum allowed size of 10 MiB"

// get returns Null for a collection, as MGET does.
func get(e *Entry, _ [][]byte) Reply {
	if !e.Exists || e.Type != distrib.TypeString {
		return Null
	}
	return Bulk(e.Value)
}

func strlen(e *Entry, _ [][]byte) Reply { return Int(int64(len(e.Value))) }

func exists(e *Entry, _ [][]byte) Reply { return Bool(e.Exists) }

func keyType(e *Entry, _ [][]byte) Reply {
	if !e.Exists {
		return Status("none")
	}
	return Status(e.Type.String())
}

// setOptions holds the options of SET.
type setOptions struct {
	condition string // "nx", "xx", "ifeq" or ""
	compare   []byte // for ifeq
	get       bool
	expiry    expiryOption
}

func parseSetOptions(args [][]byte) (o setOptions, err error) {
	for len(args) > 0 {
		switch name := Name(args[0]); {
		case name == "get":
			o.get, args = true, args[1:]
		case name != "nx" && name != "xx" && name != "ifeq":
			if args, err = o.expiry.parse(args, "keepttl"); err != nil {
				return o, err
			}
		case o.condition != "" && o.condition != name, name == "ifeq" && (len(args) < 2 || o.condition != ""):
			return o, ErrSyntax
		case name == "ifeq":
			o.condition, o.compare, args = name, args[1], args[2:]
		default:
			o.condition, args = name, args[1:]
		}
	}
	return o, nil
}

func (o *setOptions) dependsOnEntry() bool {
	return o.condition != "" || o.get || o.expiry.name == "keepttl"
}

func (o *setOptions) allows(e *Entry) bool {
	switch o.condition {
	case "nx":
		return !e.Exists
	case "xx":
		return e.Exists
	case "ifeq":
		return e.Exists && bytes.Equal(e.Value, o.compare)
	}
	return true
}

func set(e *Entry, args [][]byte) Reply {
	o, err := parseSetOptions(args[1:])
	if err != nil {
		return ErrorReply(err)
	}
	expires, err := o.expiry.resolve("set", e)
	if err != nil {
		return ErrorReply(err)
	}
	if e.Type != distrib.TypeString && (o.get || o.condition == "ifeq") {
		return errWrongType.Reply()
	}
	old := get(e, nil)
	reply := Null
	if o.allows(e) {
		e.set(args[0], expires)
		reply = OK
	}
	if o.get {
		return old
	}
	return reply
}

// setWithExpiry returns SETEX or PSETEX.
func setWithExpiry(name string, u timeUnit) func(*Entry, [][]byte) Reply {
	return func(e *Entry, args [][]byte) Reply {
		expires, err := u.parsePositive(name, args[0], e.Now)
		if err != nil {
			return ErrorReply(err)
		}
		e.set(args[1], expires)
		return OK
	}
}

func setIfAbsent(e *Entry, args [][]byte) Reply {
	if e.Exists {
		return Int(0)
	}
	e.set(args[0], 0)
	return Int(1)
}

func getSet(e *Entry, args [][]byte) Reply {
	old := get(e, nil)
	e.set(args[0], 0)
	return old
}

func getDelete(e *Entry, _ [][]byte) Reply {
	old := get(e, nil)
	deleteKey(e, nil)
	return old
}

func deleteKey(e *Entry, _ [][]byte) Reply {
	if !e.Exists {
		return Int(0)
	}
	e.delete()
	return Int(1)
}

func deleteIfEqual(e *Entry, args [][]byte) Reply {
	if !bytes.Equal(e.Value, args[0]) {
		return Int(0)
	}
	return deleteKey(e, nil)
}

func appendValue(e *Entry, args [][]byte) Reply {
	if len(e.Value)+len(args[0]) > distrib.MaxValueBytes {
		return errValueTooLarge.Reply()
	}
	e.set(slices.Concat(e.Value, args[0]), e.Expires)
	return strlen(e, nil)
}

func getRange(e *Entry, args [][]byte) Reply {
	first, err := ParseInt(args[0])
	last, lastErr := ParseInt(args[1])
	if err != nil || lastErr != nil {
		return ErrNotInteger.Reply()
	}
	if last < first && first < 0 {
		return Bulk(nil)
	}
	n := int64(len(e.Value))
	fromStart := func(i int64) int64 {
		if i < 0 {
			return max(n+i, 0)
		}
		return i
	}
	if first, last = fromStart(first), min(fromStart(last), n-1); first > last {
		return Bulk(nil)
	}
	return Bulk(bytes.Clone(e.Value[first : last+1])) // a slice would keep the whole value in memory
}

// padded returns a copy of value that zeros extend to at least size bytes.
func padded(value []byte, size int) []byte {
	b := make([]byte, max(size, len(value)))
	copy(b, value)
	return b
}

func setRange(e *Entry, args [][]byte) Reply {
	offset, err := ParseInt(args[0])
	switch patch := args[1]; {
	case err != nil:
		return ErrorReply(err)
	case offset < 0:
		return Error("ERR offset is out of range").Reply()
	case len(patch) == 0:
	case offset > int64(distrib.MaxValueBytes-len(patch)):
		return errValueTooLarge.Reply()
	default:
		value := padded(e.Value, int(offset)+len(patch))
		copy(value[offset:], patch)
		e.set(value, e.Expires)
	}
	return strlen(e, nil)
}

// parseBitOffset returns the index of a bit's byte, and its mask. Bit 0 is the most significant.
func parseBitOffset(arg []byte) (index int, mask byte, err error) {
	offset, err := ParseInt(arg)
	if err != nil || offset < 0 || offset >= 1<<32 {
		return 0, 0, Error("ERR bit offset is not an integer or out of range")
	}
	return int(offset / 8), 0x80 >> (offset % 8), nil
}

func getBit(e *Entry, args [][]byte) Reply {
	i, mask, err := parseBitOffset(args[0])
	if err != nil {
		return ErrorReply(err)
	}
	return Bool(i < len(e.Value) && e.Value[i]&mask != 0)
}

func setBit(e *Entry, args [][]byte) Reply {
	i, mask, err := parseBitOffset(args[0])
	bit := string(args[1])
	switch {
	case err != nil:
		return ErrorReply(err)
	case bit != "0" && bit != "1":
		return Error("ERR bit is not an integer or out of range").Reply()
	case i >= distrib.MaxValueBytes:
		return errValueTooLarge.Reply()
	}
	old, value := getBit(e, args), padded(e.Value, i+1)
	value[i] &^= mask
	if bit == "1" {
		value[i] |= mask
	}
	e.set(value, e.Expires)
	return old
}

func valueSize(e *Entry, _ [][]byte) int { return len(e.Value) }

func appendedSize(e *Entry, args [][]byte) int {
	return min(len(e.Value)+len(args[0]), distrib.MaxValueBytes)
}

func sizeWithRange(e *Entry, args [][]byte) int {
	offset, _ := ParseInt(args[0]) // setRange reports the error
	return max(len(e.Value), int(min(offset, int64(distrib.MaxValueBytes-len(args[1]))))+len(args[1]))
}

func sizeWithBit(e *Entry, args [][]byte) int {
	i, _, _ := parseBitOffset(args[0]) // setBit reports the error
	return max(len(e.Value), min(i+1, distrib.MaxValueBytes))
}
