package engine

import (
	"bytes"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/internal/base/corrupt"
	"github.com/cambiumdb/cambium/internal/lsm/dberr"
	"github.com/cambiumdb/cambium/internal/lsm/entity"
	"github.com/cambiumdb/cambium/internal/lsm/ikey"
	"github.com/cambiumdb/cambium/sstable/blob"
)

// decodeEntity decodes an entity that has no columns in blob files.
func decodeEntity(key, value []byte) (entity.Entity, error) {
	e, err := entity.Decode(value)
	if err != nil {
		return e, entryError(key, err)
	}
	return e, nil
}

// decodeBlobEntity decodes an entity whose columns RocksDB may have moved to blob files. It reads
// only the expiry time from there. If inBlob is true, e.Value is a blob reference.
func (f *Family) decodeBlobEntity(key, value []byte) (e entity.Entity, inBlob bool, err error) {
	columns, err := entity.Columns(value)
	if err != nil {
		return e, false, entryError(key, err)
	}
	expiry, err := entity.Inline(value, entity.ExpiryOnly, func(ref []byte) ([]byte, error) {
		h, err := f.readBlob(key, ref, f.db.budget.shouldCacheBlob)
		if err != nil {
			return nil, err
		}
		defer h.Release()
		return bytes.Clone(h.Bytes()), nil
	})
	if err != nil {
		return e, false, err
	}
	if e, err = decodeEntity(key, expiry); err == nil && len(columns) > 0 && len(columns[0].Name) == 0 {
		e.Value, inBlob = columns[0].Value, columns[0].InBlob
	}
	return e, inBlob, err
}

// entryError converts an error from decoding the value of key to ErrUnsupported or ErrCorruption.
func entryError(key []byte, err error) error {
	kind := ErrCorruption
	if errors.Is(err, corrupt.ErrUnsupported) {
		kind = ErrUnsupported
	}
	return dberr.Wrap(kind, err, fmt.Sprintf("key %s: %v", quoteKey(key), err))
}

// refersToBlobs reports whether an entry refers to a blob file. Such an entry must not come from a
// WAL or an external table, because the manifest would not know of the reference.
func refersToBlobs(key []byte, kind ikey.Kind, value []byte) (bool, error) {
	refs, err := blob.References(nil, kind, value)
	if err != nil {
		return false, entryError(key, err)
	}
	return len(refs) > 0, nil
}
