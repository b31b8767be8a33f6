package zstd

import "encoding/binary"

// Dict is a compression dictionary, either trained or raw content. It is safe for concurrent use. A
// nil *Dict means no dictionary.
type Dict struct {
	raw    []byte
	coders coders
}

// dictMagic starts a trained dictionary. Any other dictionary is raw content.
const dictMagic = 0xEC30A437

// NewDict returns a dictionary that retains raw. It returns nil if raw is empty.
func NewDict(raw []byte) *Dict {
	if len(raw) == 0 {
		return nil
	}
	return &Dict{raw: raw}
}

// Bytes returns the bytes that were passed to NewDict.
func (d *Dict) Bytes() []byte {
	if d == nil {
		return nil
	}
	return d.raw
}

// Len returns the size of the dictionary in bytes.
func (d *Dict) Len() int { return len(d.Bytes()) }

// Trained reports whether d has zstd's header rather than being raw content.
func (d *Dict) Trained() bool {
	return d != nil && len(d.raw) >= 8 && binary.LittleEndian.Uint32(d.raw) == dictMagic
}
