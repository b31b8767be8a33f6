package sim

import (
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/collection"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// The data of a value is either a counter or the ID of its write. The ID may be repeated, and may
// be the only member of a collection. Such data always ends with the ID, and determines the value's
// type; see typeOf.

const opBytes = len(distrib.OpID{})

// hasTypedValues reports whether a seed writes collections.
func hasTypedValues(seed uint64) bool { return seed%5 < 2 }

// randomValue returns data, or sometimes a collection whose member it is.
func (w *world) randomValue(data []byte) []byte {
	if !w.typedValues || w.chance(500) {
		return data
	}
	return must(collection.Encode(distrib.TypeSet, []collection.Member{{Name: data}}))
}

// typeOf returns the type with which clients write data. A set and a list have the same encoding.
func typeOf(data []byte) distrib.Type {
	switch {
	case len(data) <= opBytes || len(data)%opBytes == 0:
		return distrib.TypeString
	case data[len(data)-1]%2 == 0:
		return distrib.TypeSet
	}
	return distrib.TypeList
}

// opOf returns the ID of the write that data ends with.
func opOf(data []byte) distrib.OpID { return distrib.OpID(data[len(data)-opBytes:]) }

// checkTypes checks that the values in a record have kept their types. Large values are omitted
// from a record on disk, so checkValue checks their types in the responses.
func (k *keyHistory) checkTypes(w *world, record core.Record) {
	for _, v := range record {
		if len(v.Value.Data) > 0 && v.Value.Type != typeOf(v.Value.Data) {
			w.history.violation(w, "%q: the version %s has become a %s", k.key, recordString{v}, v.Value.Type)
		}
	}
}

// checkSiblingCount checks the number of siblings that a put or a delete reports.
//
// An eventual write reports the count of a replica that has it or has overwritten it. Only the
// versions that clients have written count, and not the tombstones that replace expired values.
// A linearizable write leaves only its own value.
func (k *keyHistory) checkSiblingCount(w *world, x *write, p *api.PutResponse) {
	var isRight bool
	got := int(p.Siblings)
	switch {
	case isLastWriteWins(k.key) && x.Eventual:
		isRight = got == 1
	case x.Eventual:
		isRight = slices.ContainsFunc(k.stored, func(s storedRecord) bool { return max(s.written, 1) == got && x.isIn(s.record) })
	case x.Delete:
		isRight = got == 0
	default:
		isRight = got == 1
	}
	if !isRight {
		w.history.violation(w, "%q: write %s reports %d siblings, which no replica had", k.key, shortOp(x.Op), p.Siblings)
	}
}

// storedRecord is a record that a node has stored, as an owner or as a hint.
type storedRecord struct {
	record  core.Record
	written int // the number of its versions that clients have written
}
