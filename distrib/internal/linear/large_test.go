package linear

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// TestLargeValueMovedOnce counts how many copies of a large value are sent between nodes. A new
// value goes once to each owner, and a get sends none between owners. The old value goes only to a
// proposer that lacks it.
func TestLargeValueMovedOnce(t *testing.T) {
	const size = 1 << 20
	s := newCluster(t, 1, 3)
	owners := s.owners("k")
	first, second, third := owners[0], owners[1], owners[2]
	value := ""
	put := func(letter string) register.Operation {
		value = strings.Repeat(letter, size)
		return putOp(value)
	}
	get := register.Operation{}
	moves := func(copies int, label string, at *node, op register.Operation) {
		t.Helper()
		s.bytes = 0
		got := at.operate("k", op)
		require.NoError(t, got.err, label)
		s.run(100 * time.Millisecond) // let the commits arrive
		require.InDelta(t, copies, float64(s.bytes)/size, 0.01, label)
		require.True(t, texts(got.Record) == value, "%s: read the wrong value", label)
		for _, n := range owners {
			require.True(t, n.life == nil || texts(n.record("k")) == value, "%s: n%d lacks the value", label, n.id)
		}
	}
	moves(2, "the first put: one for each other owner", first, put("a"))
	moves(2, "the next put", first, put("b"))
	moves(0, "a get at the proposer", first, get)
	moves(1, "a forwarded get", second, get)
	moves(3, "a forwarded put", second, put("c"))

	first.kill()
	first.start()
	moves(0, "a get by a restarted proposer", first, get)
	moves(2, "a put after that get", first, put("d"))
	first.kill()
	first.start()
	moves(2, "a put by a restarted proposer", first, put("e"))

	first.kill()
	moves(1, "a takeover by a put", second, put("f"))
	moves(1, "a put after the takeover", second, put("g"))
	moves(1, "a get that is forwarded to the new proposer", third, get)

	first.start()
	moves(2+1, "a put by a proposer that has missed the last value", first, put("h"))
}
