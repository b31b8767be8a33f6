package service

import (
	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// typeOf validates a type in a write request.
func typeOf(number api.ValueType) (distrib.Type, error) {
	t, err := core.ParseType(int32(number))
	if err != nil {
		return t, invalid("%s", err)
	}
	return t, nil
}

// checkAccepted returns an error if siblings hold the bytes of a collection and the request has not
// set accept_collections. Its reason is INVALID_ARGUMENT, because the clients of release 0.2.0
// would retry after a reason that they do not know.
func checkAccepted(acceptCollections bool, key []byte, siblings []*api.Sibling) error {
	for _, s := range siblings {
		if !acceptCollections && s.Type != api.ValueType_STRING && len(s.Value) > 0 {
			return invalid("wrong type: the key %q holds a %s, not a string; use a client of release 0.3.0 or later, or set accept_collections",
				key, distrib.Type(s.Type))
		}
	}
	return nil
}

// latestType returns api.ScanEntry.Type for a result of core.AsOf.
func latestType(current core.Record) api.ValueType {
	var latest distrib.Value
	for i := range current {
		if v := &current[i].Value; !v.Deleted && v.Time >= latest.Time {
			latest = *v
		}
	}
	return api.ValueType(latest.Type)
}
