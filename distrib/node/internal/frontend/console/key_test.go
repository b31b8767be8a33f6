package console

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func TestExpiryTombstoneIsNoConflict(t *testing.T) {
	live, deleted := distrib.Value{Data: []byte("v")}, distrib.Value{Deleted: true}
	expiry := distrib.Value{Deleted: true, Expires: 1}
	for _, c := range []struct {
		name   string
		values []distrib.Value
		want   int
	}{
		{"beside a value", []distrib.Value{expiry, live}, 1},
		{"alone", []distrib.Value{expiry}, 1},
		{"concurrent delete", []distrib.Value{expiry, live, deleted}, 2},
	} {
		var record core.Record
		for i, v := range c.values {
			dot := vclock.Dot{Actor: vclock.Actor{Node: uint64(i)}, Counter: 1}
			record = append(record, distrib.Sibling{Dot: dot, Value: v})
		}
		answers := []answer[storedCopy]{{Node: "n1", Report: storedCopy{Record: core.AppendRecord(nil, record)}}}
		report := reportOf([]byte("k"), nil, answers, newFormatter(nil, 2))
		require.Len(t, report.Versions, c.want, c.name)
		require.Len(t, report.Replicas[0].Versions, len(record), c.name)
	}
}
