package blob

import (
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
)

// References appends the indexes in a table entry to dst. An entry of kind ikey.KindBlobIndex has
// one. An entity has one for each column that RocksDB has moved to a blob file. The errors do not
// name a file or a key.
func References(dst []Index, kind ikey.Kind, value []byte) ([]Index, error) {
	switch {
	case kind == ikey.KindBlobIndex:
		x, err := DecodeIndex(value)
		if err != nil {
			return dst, err
		}
		return append(dst, x), nil
	case kind == ikey.KindEntity && !entity.IsInline(value):
		columns, err := entity.Columns(value)
		for _, c := range columns {
			if c.InBlob && err == nil {
				dst, err = References(dst, ikey.KindBlobIndex, c.Value)
			}
		}
		return dst, err
	}
	return dst, nil
}
