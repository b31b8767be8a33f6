package replica

import (
	"errors"
	"fmt"
	"slices"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

func (r *Replica) headKey(key []byte) []byte {
	return core.HeadKey(r.opts.Prefix, ring.TokenOf(key).Hi, key)
}

// prefixes returns the prefixes of the replica's records and, unless it holds hints, its registers.
func (r *Replica) prefixes() [][]byte {
	if core.Space(r.opts.Prefix[0]) == core.SpaceHint {
		return [][]byte{r.opts.Prefix}
	}
	return [][]byte{r.opts.Prefix, core.RegisterPrefix()}
}

// errNamespaceDropped refuses a request from a node that has not learned of the drop yet.
var errNamespaceDropped = fmt.Errorf("the key's namespace has been dropped: %w", core.ErrRefused)

// isOrphan implements Options.IsOrphan. A writer must call it with the key's lock held, so that
// DeleteOrphans cannot miss its write.
func (r *Replica) isOrphan(key []byte) bool { return r.opts.IsOrphan != nil && r.opts.IsOrphan(key) }

// lost returns the parts of the replica that its store refuses.
func (r *Replica) lost() damage.Lost {
	if g, ok := r.opts.Store.(*damage.Guard); ok && core.Space(r.opts.Prefix[0]) == core.SpaceData {
		return g.Lost()
	}
	return damage.Lost{}
}

// readHead reads a record without its separately stored values.
func (r *Replica) readHead(key []byte) (core.Head, error) {
	b, err := r.opts.Store.Get(r.headKey(key))
	if errors.Is(err, core.ErrNotFound) {
		return core.Head{}, nil
	}
	if err != nil {
		return core.Head{}, err
	}
	return r.decodeHead(r.opts.Prefix, key, b)
}

var errValueMissing = errors.New("a separately stored value is missing or has the wrong length")

// readValues reads the separately stored values of h into the matching versions of some.
func (r *Replica) readValues(key []byte, h *core.Head, some core.Record) (err error) {
	for _, m := range h.External {
		dot := h.Record[m.Sibling].Dot
		i := slices.IndexFunc(some, func(s distrib.Sibling) bool { return s.Dot == dot })
		if i < 0 {
			continue
		}
		if some[i].Value.Data, err = r.readValue(key, dot); err != nil {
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
func (r *Replica) loadValues(key []byte, h *core.Head, some core.Record) error {
	err := r.readValues(key, h, some)
	if errors.Is(err, errValueMissing) {
		return r.undecodableKey(r.opts.Prefix, key, err)
	}
	return err
}

// countLoaded counts the values of a record that has just been decoded.
func (r *Replica) countLoaded(record core.Record) {
	for i := range record {
		if len(record[i].Value.Data) > 0 {
			r.valuesLoaded.Add(1)
		}
	}
}

// readValue reads and counts a separately stored value. It returns nil if the value is missing.
func (r *Replica) readValue(key []byte, dot vclock.Dot) ([]byte, error) {
	r.valuesLoaded.Add(1)
	value, err := r.opts.Store.Get(core.ValueKey(r.headKey(key), dot))
	if errors.Is(err, core.ErrNotFound) {
		return nil, nil
	}
	return value, err
}

// scanBetween is like Scan for a range of store keys under prefix.
func (r *Replica) scanBetween(prefix, lower, upper []byte, visit func(token uint64, key []byte, h core.Head) error) error {
	return r.scanEntries(r.opts.Store.Scan, prefix, lower, upper, func(token uint64, key, encoded []byte) error {
		h, err := r.decodeHead(prefix, key, encoded)
		if err != nil {
			return err
		}
		return visit(token, key, h)
	})
}

// syncStore brings earlier writes to the given durability level. A duplicate write needs this,
// because the original may have been stored at a weaker level.
func (r *Replica) syncStore(sync core.Sync) error {
	if sync == core.SyncLater {
		return nil
	}
	if err := r.opts.Store.Apply(nil, sync); err != nil {
		return fmt.Errorf("sync earlier writes: %w", err)
	}
	return nil
}
