package sstable

import (
	"encoding/binary"
	"errors"
	"math"
	"math/bits"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/sstable/block"
)

const (
	footerLen      = 53
	footerHandles  = 40 // bytes reserved for the two handles
	magic          = 0x88e241b785f4cff7
	legacyMagic    = 0xdb4775248b80fb57
	plainMagic     = 0x8242229663bf9564
	oldPlainMagic  = 0x4f3418eb7a8f13b8
	cuckooMagic    = 0x926789d0c5f17873
	minVersion     = 2
	maxVersion     = 7
	writeVersion   = 5
	contextVersion = 6 // first version whose checksums depend on the block's offset
	managerVersion = 7 // first version that names a compression manager
)

// extendedMagic follows the checksum type in a footer of format version 6 or later.
var extendedMagic = [4]byte{0x3e, 0x00, 0x7a, 0x00}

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

// decodeFooter decodes the footer b, which starts at file offset off. It leaves the checks that
// need other parts of the file to the Reader; see checkFooter and checkFeatures.
func decodeFooter(file string, b []byte, off int64) (footer, error) {
	switch m := binary.LittleEndian.Uint64(b[footerLen-8:]); m {
	case magic:
	case legacyMagic:
		return footer{}, unsupported(file, "LevelDB table (format_version 0)")
	case plainMagic, oldPlainMagic:
		return footer{}, unsupported(file, "plain table")
	case cuckooMagic:
		return footer{}, unsupported(file, "cuckoo table")
	default:
		return footer{}, corrupt.Errorf(file, off+footerLen-8, "wrong table magic number: want %016x got %016x", uint64(magic), m)
	}
	f := footer{version: binary.LittleEndian.Uint32(b[footerLen-12:]), checksum: block.ChecksumType(b[0])}
	if f.version >= contextVersion && [4]byte(b[1:5]) == extendedMagic {
		return f, f.decodeContext(file, b, off)
	}
	if f.version == 0 || (f.version >= contextVersion && (f.version <= maxVersion || isDamagedVersion(f.version))) {
		return footer{}, corrupt.Errorf(file, off, "format_version %d does not match the footer's layout", f.version)
	}
	h := b[1 : 1+footerHandles]
	var n, m int
	// The properties precede the metaindex. Offset 0 comes from a zeroed sector that ends in the
	// footer, and that has also turned the checksums off.
	if f.metaindex, n = block.DecodeHandle(h); n == 0 || f.metaindex.Offset == 0 {
		return footer{}, corrupt.Errorf(file, off+1, "footer has an invalid metaindex handle")
	}
	if f.index, m = block.DecodeHandle(h[n:]); m == 0 {
		return footer{}, corrupt.Errorf(file, off+1+int64(n), "footer has an invalid index handle")
	}
	return f, nil
}

// isDamagedVersion reports whether an unknown version in a footer without a checksum is more likely
// to be damage than a future format. That is the case if the version is far too large, or if one
// flipped bit explains it.
func isDamagedVersion(version uint32) bool {
	for known := uint32(minVersion); known < contextVersion; known++ {
		if bits.OnesCount32(version^known) == 1 {
			return true
		}
	}
	return version > math.MaxInt8
}

// decodeContext decodes the fields of format version 6 and later. It verifies the footer's checksum
// first, so that it does not mistake damage for an unknown feature.
func (f *footer) decodeContext(file string, b []byte, off int64) error {
	stored := binary.LittleEndian.Uint32(b[5:])
	f.context = binary.LittleEndian.Uint32(b[9:])
	size := uint64(binary.LittleEndian.Uint32(b[13:]))
	if f.context == 0 {
		return corrupt.Errorf(file, off+9, "footer has a context checksum base of zero")
	}
	if f.checksum.Known() && f.checksum != block.ChecksumNone {
		c := [footerLen]byte(b)
		clear(c[5:9])
		if got := block.Checksum(f.checksum, c[:]) + block.ContextModifier(f.context, uint64(off)); got != stored {
			return corrupt.Errorf(file, off, "checksum mismatch in footer: %v want %08x got %08x", f.checksum, stored, got)
		}
	}
	if f.version > maxVersion {
		return unsupportedVersion(file, f.version)
	}
	if binary.LittleEndian.Uint64(b[33:]) != 0 {
		return unsupported(file, "reserved bytes in the footer, which a newer RocksDB has used")
	}
	if uint64(off) < size+block.TrailerLen {
		return corrupt.Errorf(file, off+13, "metaindex of %d bytes does not fit before the footer at offset %d", size, off)
	}
	f.metaindex = block.Handle{Offset: uint64(off) - block.TrailerLen - size, Size: size}
	return nil
}

// checkFooter returns an error if the footer has an unknown version or checksum type, or is damaged
// so that it turns the checksums off. No checksum protects those fields. The Reader therefore
// believes an unusual value only if the footer also leads to a well-formed metaindex.
func (r *Reader) checkFooter(tail *block.Readahead) error {
	f := r.footer
	src := *r.src
	checked := f.checksum.Known() && f.checksum != block.ChecksumNone
	if checked && f.version <= maxVersion {
		return nil
	}
	for src.Checksum = block.ChecksumCRC32C; src.Checksum.Known() && !checked; src.Checksum++ {
		_, err := src.CompressionOf(f.metaindex, tail)
		if err == nil {
			return corrupt.Errorf(src.Name, src.Size-footerLen, "footer has checksum type %d, but the table uses %v", uint8(f.checksum), src.Checksum)
		}
		if _, mismatch := corrupt.As(err); !mismatch {
			return err
		}
	}
	src.Checksum = block.ChecksumNone
	switch found, err := isMetaindex(&src, f.metaindex, tail); {
	case err != nil:
		return err
	case !found:
		return corrupt.Errorf(src.Name, src.Size-footerLen, "footer (version %d, checksum type %d) leads to no metaindex", f.version, uint8(f.checksum))
	case f.version > maxVersion:
		return unsupportedVersion(src.Name, f.version)
	case !f.checksum.Known():
		return unsupported(src.Name, "checksum type %d", uint8(f.checksum))
	}
	return nil
}

// isMetaindex reports whether the bytes at h are a block that has an entry for the properties. It
// returns an error only for a failed read.
func isMetaindex(src *block.Source, h block.Handle, tail *block.Readahead) (bool, error) {
	var own block.Readahead
	defer own.Close()
	if !tail.Contains(h) {
		tail = &own
	}
	var scratch []byte
	var it block.RawIter
	data, err := src.ReadUncached(h, tail, &scratch)
	if err == nil {
		err = it.Init(data, src.Origin(h))
	}
	for err == nil && it.Next() {
		if string(it.Key()) == metaProperties {
			return true, nil
		}
	}
	if _, damaged := corrupt.As(err); damaged || errors.Is(err, corrupt.ErrUnsupported) {
		err = nil
	}
	return false, err
}
