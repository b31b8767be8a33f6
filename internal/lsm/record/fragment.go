package record

import (
	"encoding/binary"
	"fmt"
)

// fragment is a decoded physical record. payload aliases the block.
type fragment struct {
	typ      byte
	numbered bool   // see recyclable
	logNum   uint32 // set only for recyclable fragments
	payload  []byte
	size     int    // length of the header and the payload
	problem  string // set if the state is fragmentBad
}

// recyclable reports whether the header has a log number.
func (f fragment) recyclable() bool { return f.numbered }

// legacyType returns the fragment's type, with a recyclable type mapped to its legacy equivalent.
func (f fragment) legacyType() byte {
	if f.typ > typeLast && f.typ <= recyclableOffset+typeLast {
		return f.typ - recyclableOffset
	}
	return f.typ
}

// partOfRecord reports whether the fragment holds record data rather than metadata.
func (f fragment) partOfRecord() bool { return f.legacyType() <= typeLast }

func hasLogNum(typ byte) bool {
	return (typ > recyclableOffset && typ <= recyclableOffset+typeLast) || typ == typeRecyclableTimestampSize || typ == typeRecyclablePredecessor
}

// hasUnknownRecyclableType reports whether b starts with an intact fragment of an unknown type that
// has a recyclable header. RocksDB reserves the odd types for such fragments, but it reads the ones
// that it does not know with a legacy header, so both forms are accepted.
func hasUnknownRecyclableType(b []byte, length int) bool {
	size := RecyclableHeaderLen + length
	return b[6] > typeRecyclableTimestampSize && b[6]&1 == 1 && size <= len(b) && binary.LittleEndian.Uint32(b) == checksum(b[6:size])
}

// parseFragment decodes the fragment at the start of b. b must be nonempty and must extend to the
// end of the block or of the file.
func parseFragment(b []byte, logNum uint32) (fragment, fragmentState) {
	if len(b) < legacyHeaderLen {
		if allZero(b) {
			return fragment{}, fragmentZero
		}
		return fragment{problem: fmt.Sprintf("file ends %d bytes into a fragment header", len(b))}, fragmentBad
	}
	f := fragment{typ: b[6]}
	length := int(binary.LittleEndian.Uint16(b[4:]))
	if f.typ == typeZero && length == 0 {
		return f, fragmentZero
	}
	f.numbered = hasLogNum(f.typ) || hasUnknownRecyclableType(b, length)
	header := legacyHeaderLen
	if f.recyclable() {
		header = RecyclableHeaderLen
		if len(b) < header {
			f.problem = fmt.Sprintf("fragment header is truncated to %d bytes", len(b))
			return f, fragmentBad
		}
		f.logNum = binary.LittleEndian.Uint32(b[7:])
	}
	f.size = header + length
	switch {
	case f.typ == typeZero:
		f.problem = fmt.Sprintf("unknown fragment type %d", f.typ)
		return f, fragmentBad
	case f.size > len(b):
		f.problem = fmt.Sprintf("fragment has length %d, but only %d bytes remain in the block", length, len(b)-header)
		return f, fragmentBad
	}
	if want, got := binary.LittleEndian.Uint32(b), checksum(b[6:f.size]); want != got {
		f.problem = fmt.Sprintf("checksum mismatch: crc32c want %08x got %08x", want, got)
		return f, fragmentBad
	}
	if f.recyclable() && f.logNum != logNum {
		return f, fragmentStale
	}
	f.payload = b[header:f.size:f.size]
	return f, fragmentOK
}

func allZero(b []byte) bool {
	for _, c := range b {
		if c != 0 {
			return false
		}
	}
	return true
}
