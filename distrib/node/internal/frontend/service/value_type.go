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
