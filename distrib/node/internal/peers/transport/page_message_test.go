package transport

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// pageEntries returns one entry of each kind.
func pageEntries() []core.PageEntry {
	record := core.Record{{Dot: dot(1), Value: distrib.Value{Data: []byte("v")}}, {Dot: dot(2), Value: distrib.Value{Dropped: true, Expires: 5}}}
	return []core.PageEntry{
		{Key: []byte("record"), Dots: []vclock.Dot{}, Record: record, Acceptor: acceptorStatus(core.AcceptorWanted)},
		{Key: []byte("dots"), Dots: []vclock.Dot{dot(1), dot(2)}},
		{Key: []byte("register"), Dots: []vclock.Dot{}, Register: []byte("state")},
	}
}

// requireRoundTrip also requires that decode rejects truncated and extended encodings.
func requireRoundTrip[T any](t *testing.T, want T, p payload, decode func([]byte) (T, error)) {
	t.Helper()
	b := p.append(nil)
	got, err := decode(b)
	require.NoError(t, err)
	require.Equal(t, want, got)
	for n := range b {
		_, err := decode(b[:n:n])
		require.Error(t, err, "%d of %d bytes", n, len(b))
	}
	_, err = decode(append(b, 0))
	require.Error(t, err)
}

func TestPageMessages(t *testing.T) {
	q := &core.KeysRequest{
		First: 1, Last: 2, After: []byte("after"), Content: core.ListMarked, Source: core.FromSalvage, Limit: 3, Bytes: 4, MaxRecordBytes: 5,
		Filter: core.KeyFilter{Prefix: "p", NoNamespace: true}, Acceptor: core.AcceptorRequired,
	}
	requireRoundTrip(t, q, (*keysRequest)(q), decodeKeys)
	for _, page := range []core.Page{{Known: true}, {Entries: []core.PageEntry{}}, {Entries: pageEntries(), End: []byte("end"), Withheld: 7, Busy: true}} {
		requireRoundTrip(t, page, keysReply(page), decodeKeysReply)
	}
	merge := &core.MergePageRequest{Entries: pageEntries(), Sync: core.SyncLater}
	requireRoundTrip(t, merge, (*mergePageRequest)(merge), decodeMergePage)
	for _, unknown := range []*keysRequest{{Content: core.ListCopy + 1}, {Source: core.FromSalvage + 1}} {
		_, err := decodeKeys(unknown.append(nil))
		require.ErrorContains(t, err, "unknown content")
	}
}
