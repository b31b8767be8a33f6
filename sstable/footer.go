package sstable

import (
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/internal/corrupt"
	"github.com/cambiumdb/cambium/sstable/block"
)

const (
	footerLen      = 53
	footerHandles  = 40 // bytes reserved for the two handles
	magic          = 0x88e241b785f4cff7
	legacyMagic    = 0xdb4775248b80fb57
	plainMagic     = 0x8242229663bf9564
	cuckooMagic    = 0x926789d0c5f17873
	minVersion     = 2
	maxVersion     = 6
	writeVersion   = 5
	contextVersion = 6 // first version whose checksums depend on the block's offset
)

// extendedMagic follows the checksum type in a footer of format version 6.
var extendedMagic = [4]byte{0x3e, 0x00, 0x7a, 0x00}

// UnsupportedError reports a table that uses a format or feature that this package cannot read. It
// does not imply that the table is corrupt.
type UnsupportedError struct{ file, feature string }

// Error returns a message that names the file and the feature.
func (e *UnsupportedError) Error() string {
	return fmt.Sprintf("%s: unsupported: %s", e.file, e.feature)
}

// footer is the decoded last 53 bytes of a table. The package comment describes the layout.
type footer struct {
	version   uint32
	checksum  block.ChecksumType
	context   uint32
	metaindex block.Handle
	index     block.Handle // from version 6 on, readMeta takes it from the metaindex
}

func (f footer) encode() []byte {
	b := make([]byte, 1, footerLen)
	b[0] = byte(f.checksum)
	b = f.metaindex.Encode(b)
	b = f.index.Encode(b)
	b = b[:1+footerHandles]
	b = binary.LittleEndian.AppendUint32(b, f.version)
	return binary.LittleEndian.AppendUint64(b, magic)
}

// decodeFooter decodes the footer b, which starts at file offset off.
func decodeFooter(file string, b []byte, off int64) (footer, error) {
	switch m := binary.LittleEndian.Uint64(b[footerLen-8:]); m {
	case magic:
	case legacyMagic:
		return footer{}, &UnsupportedError{file, "LevelDB table (format_version 0)"}
	case plainMagic:
		return footer{}, &UnsupportedError{file, "plain table"}
	case cuckooMagic:
		return footer{}, &UnsupportedError{file, "cuckoo table"}
	default:
		return footer{}, corrupt.Errorf(file, off+footerLen-8, "wrong table magic number: want %016x got %016x", uint64(magic), m)
	}
	f := footer{version: binary.LittleEndian.Uint32(b[footerLen-12:]), checksum: block.ChecksumType(b[0])}
	if f.version < minVersion || f.version > maxVersion {
		return footer{}, &UnsupportedError{file, fmt.Sprintf("format_version %d (supported versions are 2 to 6)", f.version)}
	}
	if !f.checksum.Known() {
		return footer{}, corrupt.Errorf(file, off, "unknown checksum type %d", b[0])
	}
	if f.version >= contextVersion {
		return f, f.decodeContext(file, b, off)
	}
	h := b[1 : 1+footerHandles]
	var n, m int
	if f.metaindex, n = block.DecodeHandle(h); n == 0 {
		return footer{}, corrupt.Errorf(file, off+1, "footer has an invalid metaindex handle")
	}
	if f.index, m = block.DecodeHandle(h[n:]); m == 0 {
		return footer{}, corrupt.Errorf(file, off+1+int64(n), "footer has an invalid index handle")
	}
	return f, nil
}

// decodeContext decodes the fields that are specific to format version 6.
func (f *footer) decodeContext(file string, b []byte, off int64) error {
	if [4]byte(b[1:5]) != extendedMagic {
		return corrupt.Errorf(file, off+1, "wrong extended magic number in footer: want %x got %x", extendedMagic, b[1:5])
	}
	stored := binary.LittleEndian.Uint32(b[5:])
	f.context = binary.LittleEndian.Uint32(b[9:])
	size := uint64(binary.LittleEndian.Uint32(b[13:]))
	if f.context == 0 {
		return corrupt.Errorf(file, off+9, "footer has a context checksum base of zero")
	}
	if f.checksum != block.ChecksumNone {
		var c [footerLen]byte
		copy(c[:], b)
		clear(c[5:9])
		got := block.Checksum(f.checksum, c[:]) + block.ContextModifier(f.context, uint64(off))
		if got != stored {
			return corrupt.Errorf(file, off, "checksum mismatch in footer: %v want %08x got %08x", f.checksum, stored, got)
		}
	}
	if binary.LittleEndian.Uint64(b[33:]) != 0 {
		return &UnsupportedError{file, "footer uses reserved bytes, so it is from a newer RocksDB"}
	}
	if uint64(off) < size+block.TrailerLen {
		return corrupt.Errorf(file, off+13, "metaindex of %d bytes does not fit before the footer at offset %d", size, off)
	}
	f.metaindex = block.Handle{Offset: uint64(off) - block.TrailerLen - size, Size: size}
	return nil
}
