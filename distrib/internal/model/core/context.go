package core

import (
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// MaxContextBytes is the size of the largest context that DecodeContext accepts. It is enough for
// about 6,000 actors.
const MaxContextBytes = 64 << 10

const contextVersion = 2

// TypicalContextBytes is a capacity hint: the approximate size of a context with a few actors.
const TypicalContextBytes = 64

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// AppendContext appends to dst the opaque token that a client passes from a read of key to its next
// write:
//
//	version:1 ‖ xxh3 of the key:8 ‖ causal context ‖ crc32c of the preceding bytes:4
//
// Integers are big-endian. The token is never empty, even if seen is, because a write without a
// token overwrites all versions.
func AppendContext(dst, key []byte, seen vclock.Clock) []byte {
	b := append(slices.Grow(dst, TypicalContextBytes), contextVersion)
	b = binary.BigEndian.AppendUint64(b, xxh3.Hash(key))
	b = seen.Append(b)
	return binary.BigEndian.AppendUint32(b, crc32.Checksum(b[len(dst):], castagnoli))
}

// DecodeContext decodes a context that AppendContext encoded for key. Empty input is the empty
// context. It returns an error if b is corrupt or belongs to another key.
func DecodeContext(key, b []byte) (vclock.Clock, error) {
	const header, trailer = 1 + 8, 4
	switch {
	case len(b) == 0:
		return vclock.Clock{}, nil
	case len(b) > MaxContextBytes:
		return vclock.Clock{}, fmt.Errorf("context of %d bytes, the limit is %d", len(b), MaxContextBytes)
	case len(b) < header+trailer:
		return vclock.Clock{}, fmt.Errorf("context of %d bytes is too short to be valid; pass the context from a read of this key unchanged", len(b))
	}
	body, sum := b[:len(b)-trailer], binary.BigEndian.Uint32(b[len(b)-trailer:])
	if got := crc32.Checksum(body, castagnoli); got != sum {
		return vclock.Clock{}, fmt.Errorf("context is corrupt: crc32c want %08x got %08x; pass the context from a read of this key unchanged", sum, got)
	}
	if body[0] != contextVersion {
		return vclock.Clock{}, fmt.Errorf("context has format version %d, but this release supports only %d; read the key again",
			body[0], contextVersion)
	}
	if binary.BigEndian.Uint64(body[1:header]) != xxh3.Hash(key) {
		return vclock.Clock{}, fmt.Errorf("context belongs to a key other than %q; pass the context from a read of this key", key)
	}
	seen, rest, err := vclock.Decode(body[header:])
	if err == nil && len(rest) > 0 {
		err = errors.New("it has trailing bytes")
	}
	if err != nil {
		return vclock.Clock{}, fmt.Errorf("context is corrupt: %w", err)
	}
	return seen, nil
}
