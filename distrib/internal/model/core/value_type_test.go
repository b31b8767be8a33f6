package core

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

func TestEncodingsKeepType(t *testing.T) {
	for _, size := range []int{1, MaxInlineBytes + 1} {
		h := &Head{Record: Record{{Dot: vclock.Dot{Counter: 1}, Value: distrib.Value{Data: make([]byte, size), Type: distrib.TypeList}}}}
		record, err := DecodeRecord(AppendRecord(nil, h.Record))
		require.NoError(t, err)
		head, err := DecodeHead(AppendHead(nil, h, h.Lengths()))
		require.NoError(t, err)
		versions, err := DecodeVersions(AppendVersions(nil, h, h.Lengths()))
		require.NoError(t, err)
		for _, r := range []Record{record, head.Record, versions.Record} {
			require.Equal(t, distrib.TypeList, r[0].Value.Type)
		}
	}
	for _, v := range []distrib.Value{{Type: distrib.TypeList + 1}, {Type: distrib.TypeSet, Deleted: true}} {
		_, err := DecodeRecord(AppendRecord(nil, Record{{Dot: vclock.Dot{Counter: 1}, Value: v}}))
		require.ErrorContains(t, err, "invalid type or is a tombstone")
	}
}
