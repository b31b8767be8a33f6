package node

import (
	"bytes"
	"errors"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
	"github.com/cambiumdb/cambium/engine"
)

// The store keeps the keys from firstVersionKey on in their own column family, so that compactions
// of values neither rewrite the versions nor displace them from the cache. The first write creates
// that family.
const versionsFamily = "versions"

var firstVersionKey = []byte{byte(core.SpaceVersion)}

func isVersionKey(key []byte) bool { return bytes.Compare(key, firstVersionKey) >= 0 }

// familyOf returns the column family of key, or engine.ErrNoFamily if that does not exist yet.
func (db *openDB) familyOf(key []byte) (*engine.Family, error) {
	if isVersionKey(key) {
		return db.Family(versionsFamily)
	}
	return db.Family(engine.DefaultFamily)
}

// familyForWrite is like familyOf, but creates the family.
func (db *openDB) familyForWrite(key []byte) (*engine.Family, error) {
	if f, err := db.familyOf(key); err == nil {
		return f, nil
	}
	// Many lookups hit the compressed tier of the cache, where zstd would be too slow.
	_, err := db.CreateFamily(versionsFamily, &engine.FamilyOptions{Compression: engine.Snappy})
	if err != nil && !errors.Is(err, engine.ErrExists) {
		return nil, err
	}
	return db.familyOf(key)
}

// familiesIn returns the existing column families that overlap [lower, upper), in key order.
func (db *openDB) familiesIn(lower, upper []byte) (list []*engine.Family) {
	starts := [][]byte{lower}
	if !isVersionKey(lower) && (upper == nil || isVersionKey(upper)) {
		starts = append(starts, firstVersionKey)
	}
	for _, key := range starts {
		if f, err := db.familyOf(key); err == nil {
			list = append(list, f)
		}
	}
	return list
}

// damagedKeys limits a range of the engine's repair report to the keys that its family can hold.
func damagedKeys(r engine.LostRange) damage.KeyRange {
	switch {
	case r.Family == versionsFamily && !isVersionKey(r.Start):
		r.Start = firstVersionKey
	case r.Family == engine.DefaultFamily && (r.End == nil || isVersionKey(r.End)):
		r.End = firstVersionKey
	}
	return damage.KeyRange{Lower: r.Start, Upper: r.End}
}
