package block

import (
	"encoding/binary"

	"github.com/cambiumdb/cambium/internal/ikey"
)

// IndexBuilder builds an index block, which maps a separator to the handle of each data block. A
// separator is greater than or equal to its block's last key, and less than the next block's first
// key. Separators are user keys. If two adjacent blocks share a user key, the whole index uses
// internal keys instead.
type IndexBuilder struct {
	entries      []indexEntry
	keys         []byte // separators, encoded as internal keys
	internalKeys bool
	userLen      int // total length of the separators' user keys
}

type indexEntry struct {
	end    int // end of the separator in IndexBuilder.keys
	handle Handle
}

// Add appends an entry for the data block at h. last is that block's last key. next is the first
// key of the following block, or nil at the end of the table. Both are encoded internal keys, and
// Add does not retain them.
func (b *IndexBuilder) Add(last []byte, next []byte, h Handle) {
	n := len(last) - ikey.TrailerLen
	start := len(b.keys)
	shortened := false
	if next != nil {
		m := len(next) - ikey.TrailerLen
		if string(last[:n]) == string(next[:m]) {
			b.internalKeys = true
		}
		b.keys, shortened = ikey.Separator(b.keys, last[:n], next[:m])
	} else {
		b.keys = append(b.keys, last[:n]...)
	}
	b.userLen += len(b.keys) - start
	if shortened {
		t := ikey.MakeTrailer(ikey.MaxSeq, ikey.KindSeparator)
		b.keys = binary.LittleEndian.AppendUint64(b.keys, uint64(t))
	} else {
		b.keys = append(b.keys, last[n:]...)
	}
	b.entries = append(b.entries, indexEntry{end: len(b.keys), handle: h})
}

// EstimatedSize returns the approximate length of the finished block.
func (b *IndexBuilder) EstimatedSize() int {
	n := b.userLen + 13*len(b.entries) + 8
	if b.internalKeys {
		n += ikey.TrailerLen * len(b.entries)
	}
	return n
}

// Finish appends the index block to dst, and reports whether its separators are user keys. The
// block uses the delta-encoded format, but every entry is a restart point and so has a full handle.
func (b *IndexBuilder) Finish(dst []byte) (out []byte, userKeys bool) {
	cut := ikey.TrailerLen
	if b.internalKeys {
		cut = 0
	}
	base := len(dst)
	dst = grow(dst, b.EstimatedSize())
	restarts := make([]uint32, 0, max(len(b.entries), 1))
	start := 0
	for _, e := range b.entries {
		restarts = append(restarts, uint32(len(dst)-base))
		key := b.keys[start : e.end-cut]
		dst = append(dst, 0)
		dst = binary.AppendUvarint(dst, uint64(len(key)))
		dst = append(dst, key...)
		dst = e.handle.Encode(dst)
		start = e.end
	}
	if len(restarts) == 0 {
		restarts = append(restarts, 0)
	}
	for _, r := range restarts {
		dst = binary.LittleEndian.AppendUint32(dst, r)
	}
	return binary.LittleEndian.AppendUint32(dst, uint32(len(restarts))), !b.internalKeys
}
