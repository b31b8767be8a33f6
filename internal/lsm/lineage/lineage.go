// Package lineage records which other files may hold the same writes as a table.
//
// A repair without a manifest merges all files that it finds. Two copies of a put are harmless,
// but a merge operand would be applied twice if one copy has been folded into another entry. The
// tables of a family with a merge operator therefore store their Lineage in a property. A History
// derives the same facts for RocksDB's tables from its LOG files.
//
// The types are not safe for concurrent use.
package lineage

import (
	"encoding/binary"

	"github.com/cambiumdb/cambium/sstable"
)

// Lineage describes the origin of one table.
type Lineage struct {
	FirstSeq   uint64   // the first write of a flush, or 0 for any other table
	FlushedSeq uint64   // the family's writes up to this sequence number are in tables
	Inputs     []uint64 // the tables that the compaction read, ascending
	Obsolete   []uint64 // the tables that were no longer live, but not yet deleted; ascending
}

// Property is the name of the table property. It holds uvarints: FirstSeq, FlushedSeq, and then for
// each list its length and the differences between its numbers.
const Property = "cambium.lineage"

// Encode returns the value of Property.
func (l Lineage) Encode() string {
	b := binary.AppendUvarint(binary.AppendUvarint(nil, l.FirstSeq), l.FlushedSeq)
	for _, list := range [...][]uint64{l.Inputs, l.Obsolete} {
		b = binary.AppendUvarint(b, uint64(len(list)))
		last := uint64(0)
		for _, num := range list {
			b, last = binary.AppendUvarint(b, num-last), num
		}
	}
	return string(b)
}

// Of returns the lineage of a table, or the zero value if it has none.
func Of(p sstable.Properties) (l Lineage) {
	b := []byte(p.User[Property])
	next := func() uint64 {
		x, n := binary.Uvarint(b)
		if n <= 0 {
			n = len(b)
		}
		b = b[n:]
		return x
	}
	l.FirstSeq = next()
	l.FlushedSeq = next()
	for _, list := range [...]*[]uint64{&l.Inputs, &l.Obsolete} {
		last := uint64(0)
		for n := next(); n > 0 && len(b) > 0; n-- {
			last += next()
			*list = append(*list, last)
		}
	}
	return l
}
