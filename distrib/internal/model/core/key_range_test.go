package core_test

import (
	"bytes"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

var ordered = &core.Namespace{Name: "o", Ordered: true, Generation: 3}

// awkwardKeys returns, in order, all keys "p/" and up to three of the bytes that escaping uses.
func awkwardKeys() [][]byte {
	keys := [][]byte{[]byte("p/")}
	for i := 0; len(keys[i]) < 5; i++ {
		for _, b := range []byte{0, 1, '/', 0xff} {
			keys = append(keys, append(slices.Clone(keys[i]), b))
		}
	}
	slices.SortFunc(keys, bytes.Compare)
	return keys
}

func headOf(key []byte) []byte {
	return core.HeadKey(core.DataPrefix(), ring.TokenOf(ordered.Stored(key)).Hi, ordered.Stored(key))
}

func TestOrderedStoreKeys(t *testing.T) {
	require.Equal(t, "\xffnamespace/+o#3/k", string(ordered.Stored([]byte("k"))), "the stored form must not change")
	previous := headOf([]byte("p"))
	for _, key := range awkwardKeys() {
		head := headOf(key)
		value := core.ValueKey(head, vclock.Dot{Counter: 1})
		require.Negative(t, bytes.Compare(previous, head), "%q", key)
		for storeKey, wantHead := range map[string]bool{string(head): true, string(value): false} {
			token, got, isHead, err := core.ParseKey(core.DataPrefix(), []byte(storeKey))
			require.NoError(t, err)
			require.Equal(t, ring.TokenOf(ordered.Stored([]byte("p"))).Hi, token)
			require.Equal(t, ordered.Stored(key), got)
			require.Equal(t, wantHead, isHead)
		}
		previous = value
	}
	require.LessOrEqual(t, len(headOf(make([]byte, 1000))), core.MaxStoreKeyBytes)
}

// The store's bounds must select the same keys as the comparison of their bytes.
func TestRangeBounds(t *testing.T) {
	keys := awkwardKeys()
	for i, prefix := range keys[:30] {
		for _, bound := range keys {
			start, end, after, reverse := keys[i%3], bound, keys[(7*i)%len(keys)], i%2 == 0
			if bytes.Compare(start, end) > 0 {
				start, end = end, start
			}
			r, err := ordered.Range(prefix, start, end, reverse)
			require.NoError(t, err)
			q := core.KeysRequest{First: r.Token().Hi, Range: r, After: ordered.Stored(after)}
			lower, upper := q.Bounds(core.DataPrefix(), nil)
			for _, key := range keys {
				want := bytes.HasPrefix(key, prefix) && bytes.Compare(start, key) <= 0 && bytes.Compare(key, end) < 0 &&
					q.Compare(after, key) < 0
				if head := headOf(key); want != (bytes.Compare(lower, head) <= 0 && bytes.Compare(head, upper) < 0) {
					t.Fatalf("key %q, prefix %q, start %q, end %q, after %q, reverse %t: want %t", key, prefix, start, end, after, reverse, want)
				}
			}
		}
	}
}

func TestRangeErrors(t *testing.T) {
	for _, c := range []struct{ prefix, start, end, want string }{
		{"", "a/1", "", "spans partitions"},
		{"", "", "a/1", "spans partitions"},
		{"a", "a", "a/1", "spans partitions"},
		{"", "a/1", "b/1", "spans partitions"},
		{"a/", "1", "", "start and end are whole keys"},
		{"a/", "a/2", "a/1", "greater than end"},
	} {
		_, err := ordered.Range([]byte(c.prefix), []byte(c.start), []byte(c.end), false)
		require.ErrorContains(t, err, c.want, "%v", c)
	}
	_, err := (*core.Namespace)(nil).Range([]byte("a/"), nil, nil, true)
	require.ErrorContains(t, err, "need an ordered namespace")
}

func TestSkipPartition(t *testing.T) {
	ordered, other := &core.Namespace{Name: "o", Ordered: true}, &core.Namespace{Name: "x"}
	key := ordered.Stored([]byte("p/a/b"))
	for _, f := range []core.KeyFilter{{}, ordered.Filter(nil), ordered.Filter([]byte("p")), ordered.Filter([]byte("p/z"))} {
		require.Equal(t, key, f.SkipPartition(key), "%+v", f)
	}
	for _, f := range []core.KeyFilter{{NoNamespace: true}, other.Filter(nil), ordered.Filter([]byte("pq"))} {
		last := f.SkipPartition(key)
		require.Positive(t, core.CompareKeys(last, ordered.Stored([]byte("p/\xff\xff"))))
		require.Equal(t, ordered.Stored([]byte("p/")), last[:len(key)-len("a/b")])
		require.Equal(t, other.Stored(key), f.SkipPartition(other.Stored(key)), "only ordered keys have partitions")
	}
}
