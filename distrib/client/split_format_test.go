package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func itemWith(values ...[]byte) *Item {
	item := &Item{Key: []byte("k")}
	for _, v := range values {
		item.Siblings = append(item.Siblings, distrib.Sibling{Value: distrib.Value{Data: v}})
	}
	return item
}

// TestSplitFormat pins the stored bytes and the hashes, on which all clients must agree.
func TestSplitFormat(t *testing.T) {
	l := layout{generation: 0xabc, shards: 1000}
	require.Equal(t, "cambium-split/1 counter generation=0000000000000abc shards=1000 deleting=false", string(l.encode()))
	require.Equal(t, "cambium-shard/1 generation=0000000000000abc\n-12", string(encodeShard(0xabc, []byte("-12"))))
	require.Equal(t, []byte{0x37, 0x47, 0x08, 0xff, 0xf7, 0x71, 0x5d, 0xd5}, new(nextRetryID(distrib.OpID{}))[:8])

	_, err := decodeLayout(itemWith(l.encode(), l.encode()))
	require.ErrorIs(t, err, ErrWrongType, "siblings")
	_, _, err = decodeShard(itemWith(encodeShard(1, nil), encodeShard(1, nil)))
	require.ErrorIs(t, err, ErrWrongType, "siblings")
	_, err = decodeLayout(itemWith([]byte("cambium-split/1 set generation=0000000000000abc shards=16 deleting=false")))
	require.ErrorIs(t, err, ErrWrongType, "a split set of release 0.3.0")
}

// A write must not be conditional on the ID of an uncommitted retry, because another retry may
// commit a different value under that ID.
func TestNoWriteBuildsOnAnUncommittedRetry(t *testing.T) {
	l, item := layout{generation: 1}, itemWith(encodeShard(1, []byte("7")))
	item.uncommitted = true
	payload, err := new(splitKey).payload(t.Context(), l, item)
	require.NoError(t, err)
	require.Equal(t, "7", string(payload))

	item.Siblings[0].Op = nextRetryID(distrib.OpID{})
	_, err = new(splitKey).payload(t.Context(), l, item)
	require.ErrorIs(t, err, errUncommitted)
}

// FuzzSplitValues checks that a value is either refused or decoded without loss.
func FuzzSplitValues(f *testing.F) {
	f.Add(layout{generation: 1, shards: 16, deleting: true}.encode())
	f.Add(append(layout{generation: 1, shards: 16}.encode(), ' '))
	f.Add(encodeShard(1, []byte("-12")))
	f.Fuzz(func(t *testing.T, b []byte) {
		if l, err := decodeLayout(itemWith(b)); err == nil {
			require.Equal(t, b, l.encode())
		}
		generation, payload, err := decodeShard(itemWith(b))
		if err != nil {
			return
		}
		require.Equal(t, b, encodeShard(generation, payload))
		_, _ = decodeSum(nil, payload)
	})
}
