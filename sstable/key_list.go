package sstable

import (
	"bytes"
	"encoding/binary"

	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// PropertyKeys is the user property that WriterOptions.ListKeys adds. It holds the user keys of all
// point entries in order, each preceded by its length as a uvarint.
const PropertyKeys = "cambium.keys"

// maxKeyListBytes limits PropertyKeys. Each block of a table with more keys spans only a small
// share of the table's range.
const maxKeyListBytes = 64 << 10

// listKey adds a key to the list, or discards the list if it becomes too long.
func (w *Writer) listKey(user []byte) {
	w.keyList = append(binary.AppendUvarint(w.keyList, uint64(len(user))), user...)
	if len(w.keyList) > maxKeyListBytes {
		w.keyList = nil
		w.opts.ListKeys = false
	}
}

// narrowGaps replaces each gap by the keys that the table had in it, if the table lists them.
func (s *Salvaged) narrowGaps() {
	list := []byte(s.Properties.User[PropertyKeys])
	if len(list) == 0 || s.r.order != ikey.Bytewise {
		return
	}
	var narrow []Gap
	for wide := s.Gaps; len(list) > 0 && len(wide) > 0; {
		length, n := binary.Uvarint(list)
		if n <= 0 || length > uint64(len(list)-n) {
			return
		}
		key := list[n:][:length:length]
		if wide[0].End != nil && bytes.Compare(key, wide[0].End) >= 0 {
			wide = wide[1:]
			continue
		}
		if bytes.Compare(key, wide[0].Start) >= 0 {
			narrow = append(narrow, Gap{Start: key, End: s.r.order.Successor(key)})
		}
		list = list[n+len(key):]
	}
	s.Gaps = narrow
}
