package linear

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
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

// TestForwarderAdmitsLargeRecord sends small operations on a large key to a node that is not an
// owner. The record must not travel unless that node has room for it.
func TestForwarderAdmitsLargeRecord(t *testing.T) {
	t.Run("stored", func(t *testing.T) { testForwarderAdmits(t, true) })
	t.Run("grown", func(t *testing.T) { testForwarderAdmits(t, false) })
}

func testForwarderAdmits(t *testing.T, sizeKnown bool) {
	const size = 1 << 20
	s := newCluster(t, 1, 4)
	owners, value := s.owners("k"), strings.Repeat("a", size)
	other := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return !slices.Contains(owners, n) })]
	replace := putOp("small")
	replace.If = register.IfExists
	cases := []struct {
		op   register.Operation
		want string
	}{{register.Operation{}, value}, {casOp("wrong", "x"), value}, {replace, "small"}, {putOp("small"), "small"}}
	if !sizeKnown {
		owners[0].c.opts.StoredBytes, cases = nil, cases[:2]
	}
	for _, c := range cases {
		require.NoError(t, owners[0].operate("k", putOp(value)).err)
		s.run(100 * time.Millisecond)
		busy := int(other.c.MaxBytes) - size/2
		slot, err := other.c.Admit([]byte("busy"), busy, false)
		require.NoError(t, err)
		s.bytes = 0
		got := other.operate("k", c.op)
		require.ErrorIs(t, got.err, core.ErrOverloaded)
		require.ErrorAs(t, got.err, new(*core.WithheldError))
		require.Equal(t, coordinator.Failed, got.outcome(t))
		require.Less(t, s.bytes, smallRecordBytes)

		slot.Release()
		got = other.operate("k", c.op)
		require.NoError(t, got.err)
		require.True(t, texts(got.Record) == c.want)
		require.Zero(t, other.admitted())
	}
}

// TestContinuationIsNotShed forwards the register read of a quorum get to full owners.
func TestContinuationIsNotShed(t *testing.T) {
	s := newCluster(t, 1, 4)
	owners := s.owners("k")
	for _, n := range owners {
		_, err := n.c.Admit([]byte("busy"), int(n.c.MaxBytes), false)
		require.NoError(t, err)
	}
	other := s.nodes[slices.IndexFunc(s.nodes, func(n *node) bool { return !slices.Contains(owners, n) })]
	result := make(chan error, 1)
	other.c.StartAdmitted(admission.WithContinuation(t.Context()), []byte("k"), register.Operation{}, func(_ *Result, err error) { result <- err })
	s.await(func() bool { return len(result) > 0 })
	require.NoError(t, <-result)
}
