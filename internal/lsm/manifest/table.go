package manifest

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// Table is the metadata of one sorted table. Versions share it by pointer, so it must not be
// modified once it is in a version.
type Table struct {
	Num  uint64 // file number
	Size uint64 // file size in bytes

	// Smallest and Largest bound all entries, including range tombstones. Largest is exclusive if
	// its trailer is ikey.RangeDelSentinel.
	Smallest, Largest ikey.Key
	// SmallestSeq and LargestSeq bound the sequence numbers of the entries.
	SmallestSeq, LargestSeq uint64

	// OldestBlob is the lowest-numbered blob file that the table references, or 0 if there is none.
	OldestBlob uint64
	// OldestAncestorTime and CreationTime are in Unix seconds, or 0 if unknown.
	OldestAncestorTime, CreationTime uint64
	// MarkedForCompaction requests that the table be compacted at the next opportunity.
	MarkedForCompaction bool

	// Extra preserves the other custom fields that RocksDB wrote, in their original order.
	Extra []Field

	// Order is the order of the keys. It is not stored, but set when the table joins a version.
	Order *ikey.Order
	// Stats comes from the table's properties and is not stored in the manifest. The engine sets it
	// before other goroutines can see the table, either before Set.Apply or right after Recover.
	Stats TableStats

	refs *atomic.Int32 // number of live versions that include the file; shared by all its Tables
}

// TableStats summarizes the contents of a table.
type TableStats struct {
	Entries      uint64 // all entries, tombstones included
	Deletes      uint64 // point tombstones
	RangeDeletes uint64
	Hidden       uint64 // entries shadowed by a newer one for the same key, kept for snapshots
	// Compacted is true if a compaction wrote the table to the last level, and kept nothing for
	// snapshots. Only newer writes and expiry can make such a table smaller.
	Compacted bool
	// MetadataBytes is the size of the index and the filter.
	MetadataBytes uint64
	// Expiring is the number of entries with a TTL. MinExpiry and MaxExpiry bound their expiry
	// times, in Unix milliseconds.
	Expiring, MinExpiry, MaxExpiry uint64
	// BlobRefs lists the table's references to each blob file, sorted by file number. It is valid
	// only if BlobRefsKnown is set. Tables written by RocksDB do not record it.
	BlobRefs      []BlobRef
	BlobRefsKnown bool
	// Known reports whether the other fields have been set.
	Known bool
}

// BlobRef counts the values in blob file Num that one table references. As in Blob, Bytes includes
// the header, key and value of each record.
type BlobRef struct {
	Num, Count, Bytes uint64
}

// Tags of the NewFile4 custom fields that are kept in Table.Extra.
const (
	fieldChecksum     = 7
	fieldChecksumFunc = 8
	fieldTemperature  = 9
	fieldEpoch        = 13
)

// epoch returns the table's epoch number, or 0 if it has none. RocksDB 7.10 and later use epoch
// numbers to order L0, where a higher number means a newer table.
func (t *Table) epoch() uint64 {
	for _, f := range t.Extra {
		if f.Tag == fieldEpoch {
			n, _ := binary.Uvarint(f.Value)
			return n
		}
	}
	return 0
}

// OrderFields returns the fields of Extra that position the table in L0. A table that takes its
// place needs them, whereas the other fields describe only this file.
func (t *Table) OrderFields() []Field {
	return slices.DeleteFunc(slices.Clone(t.Extra), func(f Field) bool { return f.Tag != fieldEpoch })
}

// Contains reports whether a user key lies within the table's bounds.
func (t *Table) Contains(user []byte) bool {
	return t.Order.Compare(t.Smallest.User, user) <= 0 && !t.endsBefore(user)
}

// endsBefore reports whether all keys in the table are less than the user key.
func (t *Table) endsBefore(user []byte) bool {
	c := t.Order.Compare(t.Largest.User, user)
	return c < 0 || (c == 0 && t.Largest.IsExclusiveBound())
}

// Overlaps reports whether the table overlaps the inclusive user key range [lo, hi]. A nil bound is
// unbounded.
func (t *Table) Overlaps(lo, hi []byte) bool {
	if lo != nil && t.endsBefore(lo) {
		return false
	}
	return hi == nil || t.Order.Compare(t.Smallest.User, hi) <= 0
}

// String returns a human-readable summary of the table's number, bounds, size and sequence numbers.
func (t *Table) String() string {
	if t == nil {
		return "no table"
	}
	var b strings.Builder
	fmt.Fprintf(&b, "%06d[%s .. %s] %d bytes seq %d..%d", t.Num, t.Smallest, t.Largest, t.Size, t.SmallestSeq, t.LargestSeq)
	if t.OldestBlob != 0 {
		fmt.Fprintf(&b, " blob>=%06d", t.OldestBlob)
	}
	if t.MarkedForCompaction {
		b.WriteString(" marked")
	}
	return b.String()
}

// Blob is the metadata of one blob file. It is immutable once it is in a version, so an edit that
// adds garbage creates a new Blob for the new version.
type Blob struct {
	Num uint64 // file number
	// Count is the number of values written to the file. Bytes is the total size of their records,
	// including headers and keys.
	Count, Bytes uint64
	// GarbageCount and GarbageBytes measure the values that no table references.
	GarbageCount, GarbageBytes uint64
	// ChecksumMethod and ChecksumValue hold the file checksum that RocksDB recorded, if any.
	ChecksumMethod, ChecksumValue string
	// Extra preserves the custom fields that RocksDB wrote, in their original order.
	Extra []Field

	refs *atomic.Int32 // number of live versions that include the file; shared by all its Blobs
}

// String returns a human-readable summary of the blob file.
func (b *Blob) String() string {
	return fmt.Sprintf("%06d.blob %d values %d bytes, garbage %d values %d bytes", b.Num, b.Count, b.Bytes, b.GarbageCount, b.GarbageBytes)
}
