package core

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// Space is the first byte of every Store key. It identifies the kind of entry.
type Space byte

// The spaces. Their values are stored, and must not change.
const (
	SpaceMeta     Space = 0x01 // the node's own metadata
	SpaceData     Space = 0x10 // records of the ranges that the node owns
	SpaceRegister Space = 0x20 // Paxos acceptor state, or an empty value if Head.Register has it
	SpaceHint     Space = 0x30 // hinted records for other nodes
	SpaceDead     Space = 0x40 // markers for records that are about to be reaped
	SpaceDigest   Space = 0x50 // digests of token ranges of SpaceData, for repair
	SpaceDeadline Space = 0x60 // an index of the values that expire and of the dead keys
	SpaceMetaCopy Space = 0xf0 // a copy of SpaceMeta, in case of corruption
	SpaceVersion  Space = 0xf8 // the heads of SpaceData without their values
)

// DirtyKey is the Store key of the ranges that need repair. SpaceMetaCopy omits it.
var DirtyKey = []byte{byte(SpaceMeta), 'd', 'i', 'r', 't', 'y'}

const (
	spaceBytes  = 1
	targetBytes = 8     // in hints, the ID of the target node
	keyHeader   = 8 + 2 // token and key length
	entryHead   = 0
	entryValue  = 1
)

// The Store key of a head has one of these forms. The second sorts the keys of an ordered namespace
// by their bytes. Its length of 0 is invalid in the first.
//
//	prefix ‖ token:8 ‖ length:2 ‖ key ‖ entryHead
//	prefix ‖ token:8 ‖ 0:2 ‖ key, with escapedZero for each zero byte ‖ terminator ‖ entryHead
const escapedZero, terminator = "\x00\xff", "\x00\x01"

// MaxStoreKeyBytes is the maximum length of the Store keys that this package builds.
const MaxStoreKeyBytes = spaceBytes + targetBytes + keyHeader + 2*distrib.MaxKeyBytes + len(terminator) + 1 + 3*binary.MaxVarintLen64

// DataPrefix returns the key prefix of the node's own records.
func DataPrefix() []byte { return []byte{byte(SpaceData)} }

// RegisterPrefix returns the key prefix of the node's registers.
func RegisterPrefix() []byte { return []byte{byte(SpaceRegister)} }

// HintPrefix returns the key prefix of the hints for the node target.
func HintPrefix(target uint64) []byte {
	return binary.BigEndian.AppendUint64([]byte{byte(SpaceHint)}, target)
}

// HeadKey returns the Store key of a record's head or of a register. token is the upper 64 bits of
// key's token on the ring.
func HeadKey(prefix []byte, token uint64, key []byte) []byte {
	if ring.IsOrdered(key) {
		return append(append(orderedBound(prefix, token, key), terminator...), entryHead)
	}
	b := make([]byte, 0, len(prefix)+keyHeader+len(key)+1)
	b = append(b, prefix...)
	b = binary.BigEndian.AppendUint64(b, token)
	b = binary.BigEndian.AppendUint16(b, uint16(len(key)))
	b = append(b, key...)
	return append(b, entryHead)
}

// orderedBound returns a scan bound for a key of an ordered namespace. The bound sorts after the
// entries of all lower keys in the partition, and before the entries of key.
func orderedBound(prefix []byte, token uint64, key []byte) []byte {
	b := make([]byte, 0, len(prefix)+keyHeader+len(key)+len(terminator)+1)
	b = append(b, prefix...)
	b = binary.BigEndian.AppendUint64(b, token)
	b = binary.BigEndian.AppendUint16(b, 0)
	for more := true; more; {
		var part []byte
		part, key, more = bytes.Cut(key, []byte{0})
		b = append(b, part...)
		if more {
			b = append(b, escapedZero...)
		}
	}
	return b
}

// endOfKey returns a Store key that follows all entries of key and precedes those of later keys.
func endOfKey(prefix []byte, token uint64, key []byte) []byte {
	b := HeadKey(prefix, token, key)
	b[len(b)-1] = entryValue + 1
	return b
}

// KeysAround returns two keys of a partition that enclose bound, an arbitrary Store key. The
// entries of every key <= below precede bound. The entries of every key > above follow it. A result
// is nil if bound lies in no partition of space, or too close to the partition's end.
func KeysAround(space Space, bound []byte) (below, above []byte) {
	if len(bound) <= spaceBytes+keyHeader || bound[0] != byte(space) || binary.BigEndian.Uint16(bound[spaceBytes+8:]) != 0 {
		return nil, nil
	}
	for i, part := range bytes.Split(bound[spaceBytes+keyHeader:], []byte{0}) {
		if i == 0 {
			above = bytes.Clone(part)
		} else if rest, escaped := bytes.CutPrefix(part, []byte(escapedZero[1:])); escaped {
			above = append(append(above, 0), rest...)
		} else {
			break
		}
	}
	inPartition := func(key []byte) bool {
		return ring.IsOrdered(key) && ring.TokenOf(key).Hi == binary.BigEndian.Uint64(bound[spaceBytes:])
	}
	if !inPartition(above) {
		return nil, nil
	}
	below = bytes.Clone(above[:len(above)-1])
	if last := above[len(above)-1]; last > 0 {
		below = append(below, last-1, 0xff, 0xff)
		below = below[:min(len(below), distrib.MaxKeyBytes)]
	}
	if !inPartition(below) {
		return nil, above
	}
	return below, above
}

// DigestGridBits is the number of token bits that each level of the tree of digests adds.
const DigestGridBits = 6

// AppendDigestKey appends the Store key of the digest of the 2^shift aligned tokens around token.
func AppendDigestKey(dst []byte, token uint64, shift uint8) []byte {
	return append(binary.BigEndian.AppendUint64(append(dst, byte(SpaceDigest)), token>>shift<<shift), shift)
}

// CompareKeys orders keys as a Store does: by the upper 64 bits of their tokens, then by length,
// and then by their bytes. The keys of ordered namespaces count as having the length 0.
func CompareKeys(a, b []byte) int {
	return cmp.Or(cmp.Compare(ring.TokenOf(a).Hi, ring.TokenOf(b).Hi), cmp.Compare(storedLength(a), storedLength(b)), bytes.Compare(a, b))
}

func storedLength(key []byte) int {
	if ring.IsOrdered(key) {
		return 0
	}
	return len(key)
}

// ValueKey returns the Store key of the external value with dot d, given the key of its record's
// head.
func ValueKey(head []byte, d vclock.Dot) []byte {
	b := make([]byte, 0, len(head)+3*binary.MaxVarintLen64)
	b = append(b, head[:len(head)-1]...)
	return appendDot(append(b, entryValue), d)
}

// ParseKey parses a Store key that starts with prefix. head reports whether it belongs to a
// record's head rather than to an external value. key may alias storeKey.
func ParseKey(prefix, storeKey []byte) (token uint64, key []byte, head bool, err error) {
	b, ok := bytes.CutPrefix(storeKey, prefix)
	if ok && len(b) >= keyHeader+2 {
		token = binary.BigEndian.Uint64(b)
		if key, b = cutKey(b[8:]); len(b) > 0 {
			if head = b[0] == entryHead; (head && len(b) == 1) || (b[0] == entryValue && len(b) >= 4) {
				return token, key, head, nil
			}
		}
	}
	return 0, nil, false, fmt.Errorf("store key %x is not a valid record key", storeKey)
}

// cutKey decodes the length and the key at the start of b. rest is empty if they are malformed.
func cutKey(b []byte) (key, rest []byte) {
	n, b := int(binary.BigEndian.Uint16(b)), b[2:]
	if n > 0 {
		n = min(n, len(b))
		key, rest = b[:n:n], b[n:]
	} else {
		key, rest, _ = bytes.Cut(b, []byte(terminator))
		key = slices.Clip(key)
	}
	zeros := bytes.Count(key, []byte{0})
	switch {
	case ring.IsOrdered(key) != (n == 0):
		return nil, nil
	case n > 0 || zeros == 0:
		return key, rest
	case bytes.Count(key, []byte(escapedZero)) != zeros:
		return nil, nil
	}
	return bytes.ReplaceAll(key, []byte(escapedZero), []byte{0}), rest
}

// TokenBounds returns bounds for Store.Scan and Store.DeleteRange that cover all entries under
// prefix with tokens from first to last, inclusive.
func TokenBounds(prefix []byte, first, last uint64) (lower, upper []byte) {
	lower = binary.BigEndian.AppendUint64(bytes.Clone(prefix), first)
	if last+1 != 0 {
		return lower, binary.BigEndian.AppendUint64(bytes.Clone(prefix), last+1)
	}
	upper = bytes.Clone(prefix)
	for i := len(upper) - 1; i >= 0; i-- {
		upper[i]++
		if upper[i] != 0 {
			break
		}
	}
	return lower, upper
}
