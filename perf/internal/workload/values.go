package workload

import (
	"bytes"
	"encoding/binary"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/splitmix"
)

// Values generates and verifies benchmark values. A value is a pure function of the seed, the key
// index, a version and the size. A value of 16 bytes or more starts with an 8-byte tag derived from
// the key index and the 8-byte version, both little-endian. A reader can therefore verify it
// without knowing the history of writes. Values is safe for concurrent use.
type Values struct {
	salt  uint64
	ratio float64
}

const (
	valueHeader = 16   // tag and version
	valuePiece  = 1024 // keeps repetitions within a compressor's block and window
)

// NewValues returns a generator of values whose compression ratio is about compressible:1.
func NewValues(seed uint64, compressible float64) Values {
	return Values{salt: splitmix.Salt(seed, "values"), ratio: max(1, compressible)}
}

func (v Values) tag(index int64) uint64 { return splitmix.At(v.salt, index) }

// Fill overwrites dst with the given version of the value for key number index.
func (v Values) Fill(dst []byte, index int64, version uint64) {
	state := splitmix.Mix(v.tag(index) ^ splitmix.Mix(version+splitmix.Gamma))
	header := 0
	if len(dst) >= valueHeader {
		header = valueHeader
		binary.LittleEndian.PutUint64(dst, v.tag(index))
		binary.LittleEndian.PutUint64(dst[8:], version)
	}
	for rest := dst; len(rest) > 0; header = 0 {
		piece := rest[:min(valuePiece, len(rest))]
		rest = rest[len(piece):]
		fresh := max(1, header, int(float64(len(piece))/v.ratio))
		for p := piece[header:fresh]; len(p) > 0; {
			state += splitmix.Gamma
			x := splitmix.Mix(state)
			if len(p) >= 8 {
				binary.LittleEndian.PutUint64(p, x)
				p = p[8:]
				continue
			}
			for i := range p {
				p[i] = byte(x >> (8 * i))
			}
			break
		}
		for have := fresh; have < len(piece); have *= 2 {
			copy(piece[have:], piece[:have])
		}
	}
}

// BelongsTo reports whether value has the tag of key number index. It does not check the rest of
// the value, and it accepts any value that is too short to have a tag.
func (v Values) BelongsTo(value []byte, index int64) bool {
	return len(value) < valueHeader || binary.LittleEndian.Uint64(value) == v.tag(index)
}

// Version returns the version stored in value, which must be at least 16 bytes long.
func (v Values) Version(value []byte) uint64 { return binary.LittleEndian.Uint64(value[8:]) }

// Check verifies every byte of a value of key number index. A value that is too short to have a
// header must be version 0.
func (v Values) Check(value []byte, index int64) error {
	var version uint64
	if len(value) >= valueHeader {
		if !v.BelongsTo(value, index) {
			return fmt.Errorf("value of %d bytes begins with %x: it belongs to another key", len(value), value[:8])
		}
		version = v.Version(value)
	}
	want := make([]byte, len(value))
	v.Fill(want, index, version)
	if !bytes.Equal(want, value) {
		at := 0
		for want[at] == value[at] {
			at++
		}
		return fmt.Errorf("value of %d bytes differs from the written value at byte %d: got %02x want %02x",
			len(value), at, value[at], want[at])
	}
	return nil
}
