package backup

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/quorum"
)

func TestCollectionIsNeverRestoredAsString(t *testing.T) {
	var entry quorum.ExportEntry
	entry.Record = core.Record{
		{Value: distrib.Value{Type: distrib.TypeSet, Data: []byte("\x00\x00\x00\x01\x00\x00\x00\x01m")}},
		{Value: distrib.Value{Type: distrib.TypeSet, Dropped: true, Expires: 1}},
	}
	r := backupRecord(entry)
	restored, err := restoredRecord(r, vclock.Actor{})
	require.NoError(t, err)
	require.Equal(t, entry.Record[0].Value, restored[0].Value)
	require.Equal(t, distrib.Value{Deleted: true}, restored[1].Value)

	r.Siblings[0].Type = api.ValueType_HASH
	_, err = restoredRecord(r, vclock.Actor{})
	require.ErrorContains(t, err, "truncated")
	r.Siblings[0].Type = api.ValueType_STRING // as release 0.2.0 sees it
	_, err = restoredRecord(r, vclock.Actor{})
	require.ErrorContains(t, err, "a tombstone has a value")
}
