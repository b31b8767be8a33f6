package replica

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/local/damage"
)

// The functions in this file decode all entries that the replica reads from its store. If an entry
// is undecodable, they report it to the store's damage.Guard, so that the node heals the key.

// undecodable reports the entry of storeKey, and returns an error that wraps damage.ErrUndecodable.
func (rs *recordStore) undecodable(storeKey []byte, cause error) error {
	if skip := rs.skipUndecodable; skip != nil {
		skip(storeKey)
	} else if g, ok := rs.Store.(*damage.Guard); ok {
		g.ReportUndecodable(storeKey, cause)
	}
	return fmt.Errorf("%w: %w", damage.ErrUndecodable, cause)
}

// undecodableKey is like undecodable for the head, register or marker of key under prefix.
func (rs *recordStore) undecodableKey(prefix, key []byte, cause error) error {
	return rs.undecodable(core.HeadKey(prefix, ring.TokenOf(key).Hi, key), fmt.Errorf("key %q: %w", key, cause))
}

// scanFunc is the type of core.Store.Scan and of core.Store.ScanReverse.
type scanFunc func(lower, upper []byte, visit func(storeKey, value []byte) error) error

// scanEntries calls visit for the heads, registers or markers under prefix. It continues past
// undecodable entries, so that one quarantine finds them all, and returns the first such error.
func (rs *recordStore) scanEntries(scan scanFunc, prefix, lower, upper []byte, visit func(token uint64, key, value []byte) error) error {
	var first error
	failures := 0
	err := scan(lower, upper, func(storeKey, value []byte) error {
		token, key, isHead, err := core.ParseKey(prefix, storeKey)
		switch {
		case err != nil:
			err = rs.undecodable(storeKey, err)
		case !isHead:
		case token != ring.TokenOf(key).Hi:
			// The page would be out of order, and the key may never have been written.
			err = rs.undecodable(storeKey, fmt.Errorf("store key %x has the wrong token", storeKey))
		default:
			err = visit(token, key, value)
		}
		if err == nil || !errors.Is(err, damage.ErrUndecodable) || failures == damage.MaxUndecodable {
			return err
		}
		if rs.skipUndecodable == nil {
			first = cmp.Or(first, err)
			failures++
		}
		return nil
	})
	return cmp.Or(first, err)
}

// decodeHead decodes the head of key or its entry in the index of versions, and counts its values.
func (rs *recordStore) decodeHead(prefix, key, encoded []byte) (h core.Head, err error) {
	if core.Space(prefix[0]) == core.SpaceVersion {
		h, err = core.DecodeVersions(encoded)
	} else {
		h, err = core.DecodeHead(encoded)
		rs.countLoaded(h.Record)
	}
	if err != nil {
		return h, rs.undecodableKey(prefix, key, err)
	}
	return h, nil
}

// decodeSeparate decodes the non-empty entry of key in core.SpaceRegister.
func (rs *recordStore) decodeSeparate(key, encoded []byte) (register.State, error) {
	s, err := register.DecodeState(encoded)
	if err != nil {
		return s, rs.undecodableKey(core.RegisterPrefix(), key, err)
	}
	return s, nil
}

// decodeInline decodes h.Register. h may be the head of key or its entry in the index of versions.
// After a failure, decodeInline rereads the head to find out which of the two to report.
func (rs *recordStore) decodeInline(key []byte, h *core.Head) (register.State, error) {
	s, cause := register.DecodeState(h.Register)
	if cause == nil {
		return s, nil
	}
	head, err := rs.readHead(key)
	if err != nil {
		return s, err
	}
	if _, err := register.DecodeState(head.Register); head.Register != nil && err != nil {
		return s, rs.undecodableKey(rs.prefix, key, cause)
	}
	return s, rs.undecodableKey(versionPrefix, key, cause)
}

// decodeMarker returns the marker of key, which must not be empty.
func (r *Reaper) decodeMarker(key, encoded []byte) (marker, error) {
	if len(encoded) == 0 {
		return nil, r.store.undecodableKey(firstDead, key, errors.New("the marker is empty"))
	}
	return encoded, nil
}
