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
	l := layout{kind: kindSet, generation: 0xabc, shards: 1000}
	require.Equal(t, "cambium-split/1 set generation=0000000000000abc shards=1000 deleting=false", string(l.encode()))
	require.Equal(t, "cambium-shard/1 generation=0000000000000abc\n\x00\x02ab", string(encodeShard(0xabc, encodeMembers([][]byte{{}, []byte("ab")}))))
	require.EqualValues(t, uint64(0x900150983cd24fb0)%1000, shardOfMember([]byte("abc"), l))
	require.Equal(t, []byte{0x37, 0x47, 0x08, 0xff, 0xf7, 0x71, 0x5d, 0xd5}, new(nextRetryID(distrib.OpID{}))[:8])

	_, err := decodeLayout(itemWith(l.encode(), l.encode()), kindSet)
	require.ErrorIs(t, err, ErrWrongType, "siblings")
	_, _, err = decodeShard(itemWith(encodeShard(1, nil), encodeShard(1, nil)))
	require.ErrorIs(t, err, ErrWrongType, "siblings")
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
	f.Add(layout{kind: kindCounter, generation: 1, shards: 16, deleting: true}.encode())
	f.Add(append(layout{kind: kindCounter, generation: 1, shards: 16}.encode(), ' '))
	f.Add(encodeShard(1, []byte("-12")))
	f.Add(encodeShard(1, []byte("\x01a\x01b")))
	f.Add(encodeShard(1, []byte("\x01b\x01a")))
	f.Fuzz(func(t *testing.T, b []byte) {
		if l, err := decodeLayout(itemWith(b), kindCounter); err == nil {
			require.Equal(t, b, l.encode())
		}
		generation, payload, err := decodeShard(itemWith(b))
		if err != nil {
			return
		}
		require.Equal(t, b, encodeShard(generation, payload))
		_, _ = decodeSum(nil, payload)
		if members, err := decodeMembers(nil, payload); err == nil {
			require.IsIncreasing(t, members)
		}
	})
}
