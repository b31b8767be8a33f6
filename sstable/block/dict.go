package block

import "github.com/cambiumdb/cambium/internal/base/zstd"

// Dict is a table's compression dictionary (the meta block rocksdb.compression_dict). It is safe
// for concurrent use. A nil *Dict means no dictionary.
type Dict = zstd.Dict

// NewDict returns a dictionary that retains raw. It returns nil if raw is empty.
func NewDict(raw []byte) *Dict { return zstd.NewDict(raw) }
