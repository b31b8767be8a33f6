package core_test

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// The bounds of consecutive pages separate two keys of one token, each with its large values.
func TestBoundsWithinToken(t *testing.T) {
	keys, prefix := storetest.CollidingKeys(""), core.DataPrefix()
	token := ring.TokenOf(keys[0]).Hi
	require.Equal(t, token, ring.TokenOf(keys[1]).Hi)
	require.Negative(t, core.CompareKeys(keys[0], keys[1]))
	q := core.KeysRequest{First: token, Last: token}
	requireCovers := func(end []byte, want [2]bool) {
		t.Helper()
		lower, upper := q.Bounds(prefix, end)
		for i, key := range keys {
			head := core.HeadKey(prefix, token, key)
			for _, k := range [][]byte{head, core.ValueKey(head, vclock.Dot{Counter: 1<<64 - 1})} {
				require.Equal(t, want[i], bytes.Compare(lower, k) <= 0 && bytes.Compare(k, upper) < 0)
			}
		}
	}
	requireCovers(nil, [2]bool{true, true})
	requireCovers(keys[0], [2]bool{true, false})
	require.True(t, q.Advance(keys[0]))
	requireCovers(nil, [2]bool{false, true})
	requireCovers(keys[1], [2]bool{false, true})
	require.True(t, q.Advance(keys[1]))
	requireCovers(nil, [2]bool{false, false})
	require.False(t, q.Advance(nil))
}

func TestAlignWithinToken(t *testing.T) {
	keys := storetest.CollidingKeys("")
	var q core.KeysRequest
	both := []core.PageEntry{{Key: keys[0]}, {Key: keys[1]}}
	pages := []core.Page{{Entries: both}, {Entries: both[1:]}}
	require.Nil(t, q.Align(pages))
	require.Equal(t, both, pages[0].Entries)

	pages = append(pages, core.Page{Entries: both, End: keys[1]}, core.Page{End: keys[0], Withheld: 1})
	require.Equal(t, keys[0], q.Align(pages))
	for i, want := range [][]core.PageEntry{both[:1], {}, both[:1], nil} {
		require.Equal(t, want, pages[i].Entries, "page %d", i)
	}
}

// Pages continues after a page without entries, and ends with the first error.
func TestPagesSkipsEmptyPage(t *testing.T) {
	keys, failure := storetest.CollidingKeys(""), errors.New("failure")
	replies := map[string]core.Page{"": {End: keys[0]}, string(keys[0]): {Entries: []core.PageEntry{{Key: keys[1]}}, End: keys[1]}}
	var got []any
	for entries, err := range core.Pages(core.KeysRequest{Last: 1<<64 - 1}, func(q *core.KeysRequest) (core.Page, error) {
		if page, ok := replies[string(q.After)]; ok {
			return page, nil
		}
		return core.Page{}, failure
	}) {
		got = append(got, len(entries), err)
	}
	require.Equal(t, []any{1, nil, 0, failure}, got)
}
