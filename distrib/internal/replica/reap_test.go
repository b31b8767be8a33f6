package replica

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/testing/storetest"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Reap deletes only records that were entirely dead at the cutoff, are unchanged and have no
// register. It leaves no store entries behind, and their dots are not reissued.
func TestReap(t *testing.T) {
	s := storetest.NewMem()
	r := start(t, s, 1)
	put := func(key string, v distrib.Value) vclock.Dot {
		w, err := r.Put([]byte(key), Write{Value: v})
		require.NoError(t, err)
		return w.Sibling.Dot
	}
	deleted := distrib.Value{Deleted: true, Time: 100 << 16}
	dot := put("deleted", deleted)
	put("expired", distrib.Value{Data: make([]byte, 2*core.MaxInlineBytes), Expires: 100})
	deadEntries := entries(t, s)
	put("lives", data("v"))
	put("expires later", distrib.Value{Data: []byte("v"), Expires: 101})
	put("deleted later", distrib.Value{Deleted: true, Time: 101 << 16})
	put("has a sibling", data("v"))
	for _, key := range []string{"has a sibling", "written again", "promised"} {
		put(key, deleted)
	}
	mustStep(t, r, "promised", register.Request{Kind: register.Prepare, Ballot: ballot(1, 1)})
	all := entries(t, s)

	marked, err := r.MarkDead(100, func(int) error { return nil })
	require.NoError(t, err)
	require.Equal(t, 4, marked)
	put("written again", deleted)
	var reaped []string
	require.NoError(t, r.Reap(t.Context(), func(key []byte, _ core.Record) { reaped = append(reaped, string(key)) }))
	require.ElementsMatch(t, []string{"deleted", "expired"}, reaped)
	require.Equal(t, all-deadEntries, entries(t, s))
	require.NotEqual(t, dot.Actor, put("deleted", data("v")).Actor)
}
