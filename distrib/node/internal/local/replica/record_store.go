package replica

import (
	"errors"
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// recordStore is a store that can read and decode the records under one prefix, and their
// registers. It takes no locks, and knows nothing of the derived data.
type recordStore struct {
	core.Store
	prefix          []byte
	orphans         func(key []byte) bool // Options.IsOrphan
	skipUndecodable func(storeKey []byte)

	valuesLoaded atomic.Int64
}

func (rs *recordStore) headKey(key []byte) []byte {
	return core.HeadKey(rs.prefix, ring.TokenOf(key).Hi, key)
}

// prefixes returns the prefixes of the replica's records and, unless it holds hints, its registers.
func (rs *recordStore) prefixes() [][]byte {
	if core.Space(rs.prefix[0]) == core.SpaceHint {
		return [][]byte{rs.prefix}
	}
	return [][]byte{rs.prefix, core.RegisterPrefix()}
}

// errNamespaceDropped refuses a request from a node that has not learned of the drop yet.
var errNamespaceDropped = fmt.Errorf("the key's namespace has been dropped: %w", core.ErrRefused)

// isOrphan implements Options.IsOrphan. A writer must call it with the key's lock held, so that
// DeleteOrphans cannot miss its write.
func (rs *recordStore) isOrphan(key []byte) bool { return rs.orphans != nil && rs.orphans(key) }

// lost returns the parts of the replica that its store refuses.
func (rs *recordStore) lost() damage.Lost {
	if g, ok := rs.Store.(*damage.Guard); ok && core.Space(rs.prefix[0]) == core.SpaceData {
		return g.Lost()
	}
	return damage.Lost{}
}

// readHead reads a record without its separately stored values.
func (rs *recordStore) readHead(key []byte) (core.Head, error) {
	b, err := rs.Store.Get(rs.headKey(key))
	if errors.Is(err, core.ErrNotFound) {
		return core.Head{}, nil
	}
	if err != nil {
		return core.Head{}, err
	}
	return rs.decodeHead(rs.prefix, key, b)
}

var errValueMissing = errors.New("a separately stored value is missing or has the wrong length")

// readValues reads the separately stored values of h into the matching versions of some.
func (rs *recordStore) readValues(key []byte, h *core.Head, some core.Record) (err error) {
	for _, m := range h.External {
		dot := h.Record[m.Sibling].Dot
		i := slices.IndexFunc(some, func(s distrib.Sibling) bool { return s.Dot == dot })
		if i < 0 {
			continue
		}
		if some[i].Value.Data, err = rs.readValue(key, dot); err != nil {
			return fmt.Errorf("read value of version %s: %w", dot, err)
		}
		if n := len(some[i].Value.Data); n != m.Bytes {
			return fmt.Errorf("version %s has %d bytes instead of %d: %w", dot, n, m.Bytes, errValueMissing)
		}
	}
	return nil
}

// loadValues is like readValues for a caller that holds the key's lock. A missing value is then
// damage to the record.
func (rs *recordStore) loadValues(key []byte, h *core.Head, some core.Record) error {
	err := rs.readValues(key, h, some)
	if errors.Is(err, errValueMissing) {
		return rs.undecodableKey(rs.prefix, key, err)
	}
	return err
}

// countLoaded counts the values of a record that has just been decoded.
func (rs *recordStore) countLoaded(record core.Record) {
	for i := range record {
		if len(record[i].Value.Data) > 0 {
			rs.valuesLoaded.Add(1)
		}
	}
}

// readValue reads and counts a separately stored value. It returns nil if the value is missing.
func (rs *recordStore) readValue(key []byte, dot vclock.Dot) ([]byte, error) {
	rs.valuesLoaded.Add(1)
	value, err := rs.Store.Get(core.ValueKey(rs.headKey(key), dot))
	if errors.Is(err, core.ErrNotFound) {
		return nil, nil
	}
	return value, err
}

// scanBetween is like Replica.Scan for a range of store keys under prefix.
func (rs *recordStore) scanBetween(prefix, lower, upper []byte, visit func(token uint64, key []byte, h core.Head) error) error {
	return rs.scanEntries(rs.Store.Scan, prefix, lower, upper, func(token uint64, key, encoded []byte) error {
		h, err := rs.decodeHead(prefix, key, encoded)
		if err != nil {
			return err
		}
		return visit(token, key, h)
	})
}

// sync brings earlier writes to the given durability level. A duplicate write needs this,
// because the original may have been stored at a weaker level.
func (rs *recordStore) sync(sync core.Sync) error {
	if sync == core.SyncLater {
		return nil
	}
	if err := rs.Store.Apply(nil, sync); err != nil {
		return fmt.Errorf("sync earlier writes: %w", err)
	}
	return nil
}
