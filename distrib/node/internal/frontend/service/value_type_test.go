package service

import (
	"bytes"
	"crypto/sha256"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/api"
)

// oneMember is valid as a string, a set and a list.
var oneMember = []byte("\x00\x00\x00\x01\x00\x00\x00\x01m")

func requireRefused(t *testing.T, r *api.SessionResponse, text string) {
	t.Helper()
	require.Equal(t, api.ReasonInvalidArgument, r.GetFailure().GetReason(), "%v", r)
	require.Contains(t, r.GetFailure().Message, text)
	require.Nil(t, r.GetFailure().Current)
}

func TestTypedWritesAreValidated(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		key := []byte("k")
		digest := sha256.Sum256(oneMember)
		reservation := reserve(&api.ReserveRequest{Key: key, ValueSha256: digest[:], Type: api.ValueType_SET})
		ticket := do(reservation).GetReserve().GetTicket()
		byContext := &api.CompareAndSwapRequest_ExpectContext{}
		for text, q := range map[string]*api.SessionRequest{
			"truncated":            put(&api.PutRequest{Key: key, Value: oneMember, Type: api.ValueType_HASH}),
			"type is 256":          put(&api.PutRequest{Key: key, Type: 256}),
			"ticket is for a set":  put(&api.PutRequest{Key: key, Value: oneMember, Ticket: ticket}),
			"combined with a type": reserve(&api.ReserveRequest{Key: key, Delete: true, Type: api.ValueType_SET}),
			"only to expect_value": swap(&api.CompareAndSwapRequest{Key: key, ExpectType: api.ValueType_SET, Expect: byContext}),
		} {
			requireRefused(t, do(q), text)
		}
	})
}

func TestResponsesReportTypes(t *testing.T) {
	forEachTransport(t, 3, Limits{}, func(t *testing.T, c *cluster, do sender) {
		c.server.opts.HotReadRate = DefaultHotReadRate
		key := []byte("k")
		absent := &api.CompareAndSwapRequest_ExpectAbsent{ExpectAbsent: true}
		first := &api.CompareAndSwapRequest{Key: key, Value: oneMember, Expect: absent, OpId: bytes.Repeat([]byte{1}, 16), Since: c.since(), Retried: true}
		require.True(t, do(swap(first)).GetCompareAndSwap().GetSwapped())
		require.NotNil(t, do(put(&api.PutRequest{Key: key, Value: oneMember, Type: api.ValueType_SET, Level: linearLevel})).GetPut())

		stale := &api.GetRequest{Key: key, MaxStalenessMs: 1000, Spread: 3}
		for _, q := range []*api.GetRequest{stale, stale, {Key: key}, {Key: key, Level: linearLevel}, {Key: key, OmitValues: true}} {
			require.Equal(t, api.ValueType_SET, do(get(q)).GetGet().GetSiblings()[0].Type)
		}
		asString := do(swap(&api.CompareAndSwapRequest{Key: key, Expect: &api.CompareAndSwapRequest_ExpectValue{ExpectValue: oneMember}})).GetCompareAndSwap()
		require.False(t, asString.GetSwapped())
		require.Equal(t, api.ValueType_SET, asString.Current.Siblings[0].Type)

		require.True(t, do(swap(first)).GetCompareAndSwap().GetSwapped())
		first.Type = api.ValueType_LIST
		require.Equal(t, api.ReasonIDReused, do(swap(first)).GetFailure().GetReason())
	})
}

func TestScanReportsLatestType(t *testing.T) {
	c := newCluster(t, 3, Limits{})
	c.plant(t, []byte("k"), distrib.Value{Data: oneMember}, distrib.Value{Data: oneMember, Type: distrib.TypeList},
		distrib.Value{Data: oneMember, Type: distrib.TypeSet, Expires: 1}, distrib.Value{Deleted: true})
	var types []api.ValueType
	stream := ScanStream(t.Context(), func(r *api.ScanResponse) error {
		for _, e := range r.Entries {
			types = append(types, e.Type)
		}
		return nil
	})
	require.NoError(t, c.server.Scan(&api.ScanRequest{KeysOnly: true}, stream))
	require.NoError(t, c.server.Scan(&api.ScanRequest{}, stream))
	require.Equal(t, []api.ValueType{api.ValueType_LIST, api.ValueType_LIST}, types)
}
