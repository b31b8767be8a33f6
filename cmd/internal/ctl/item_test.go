package ctl

import (
	"encoding/json"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/client"
)

func TestDistantExpiryHasJSON(t *testing.T) {
	v := distrib.Value{Data: []byte("v"), Expires: math.MaxInt64}
	text, err := json.Marshal(itemOf(&client.Item{Key: []byte("k"), Siblings: []distrib.Sibling{{Value: v}}}, true))
	require.NoError(t, err)
	require.Contains(t, string(text), `"expires":"9999-12-31T23:59:59.999Z"`)
}

func TestFailedItemIsNotReportedAsMissing(t *testing.T) {
	text, err := json.Marshal(failedItem{item: &item{Error: "no quorum"}})
	require.NoError(t, err)
	require.Contains(t, string(text), `"error":"no quorum"`)
	require.NotContains(t, string(text), "found")
}
