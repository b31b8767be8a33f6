package repair

import (
	"context"
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
)

// versionOf returns a key's record after the given number of writes.
func versionOf(writes uint64) core.Record {
	s := distrib.Sibling{Dot: vclock.Dot{Counter: writes}, Value: distrib.Value{Data: make([]byte, 1000)}}
	if writes > 1 {
		s.Past = versionOf(writes - 1)[0].Context()
	}
	return core.Record{s}
}

// mergeAll merges record into the first keys on n, as hinted handoff does.
func mergeAll(t *testing.T, n *node, keys int, record core.Record) {
	page := make([]core.PageEntry, keys)
	for i := range page {
		page[i] = core.PageEntry{Key: fmt.Append(nil, i), Record: record}
	}
	_, err := n.Data.Copier.MergePage(page)
	require.NoError(t, err)
}

// acceptAll makes n accept record for the first keys, without learning it.
func acceptAll(t *testing.T, n *node, keys int, record core.Record) {
	ballot := register.Ballot{Epoch: 1, Time: distrib.Timestamp(10 * record[0].Dot.Counter), Node: 1, Incarnation: 1}
	q := &register.Request{Kind: register.Accept, Ballot: ballot, Next: ballot.Next(), Value: register.Value{ActorEpoch: 1, Record: record}}
	for i := range keys {
		reply, _, err := n.Data.Step(fmt.Append(nil, i), 1, 0, q)
		require.NoError(t, err)
		require.True(t, reply.OK)
	}
}

// valuesLoaded returns the number of values that the nodes read during event.
func (c *cluster) valuesLoaded(event func()) (values int) {
	for _, n := range c.nodes {
		values -= int(n.Data.ValuesLoaded())
	}
	event()
	for _, n := range c.nodes {
		values += int(n.Data.ValuesLoaded())
	}
	return values
}

func TestMissedWritesReadOnlyTheirValues(t *testing.T) {
	const keys = 500
	tombstone := versionOf(2)
	tombstone[0].Value = distrib.Value{Deleted: true}
	for name, row := range map[string]struct {
		record       core.Record
		missed, want int
	}{
		"few puts": {versionOf(2), 30, 30},
		"all puts": {versionOf(2), keys, keys},
		"deletes":  {tombstone, 30, 0},
	} {
		c := newCluster(t, 3)
		nodes := []*node{c.start(1), c.start(2), c.start(3)}
		for _, n := range nodes {
			mergeAll(t, n, keys, versionOf(1))
		}
		for _, n := range nodes[1:] {
			mergeAll(t, n, row.missed, row.record)
		}
		require.NoError(t, nodes[1].opts.Dirty.MarkRange(wholeRing))
		require.Equal(t, row.want, c.valuesLoaded(func() { nodes[1].repairAllDirty(t.Context()) }), name)
		for i := range row.missed {
			got, err := nodes[0].Data.Read(fmt.Append(nil, i))
			require.NoError(t, err)
			require.True(t, vclock.SameVersions(row.record, got), name)
		}
		require.Zero(t, c.valuesLoaded(func() { mergeAll(t, nodes[2], row.missed, row.record) }), "hints for %s", name)
	}
}

// unannounced is the number of keys whose proposer crashes in scanOverwrittenRegisters.
const unannounced = 5

// scanOverwrittenRegisters repairs registers that all hold values of their own. It returns the
// number of unlearned writes that the repair has found, and of the values that it has read.
func scanOverwrittenRegisters(t *testing.T) (found, values int) {
	const keys = 500
	c := newCluster(t, 1)
	n := c.start(1)
	acceptAll(t, n, keys, versionOf(1))
	mergeAll(t, n, keys, versionOf(2))
	acceptAll(t, n, unannounced, versionOf(3))
	n.opts.ReadDecided = func(context.Context, []byte) (core.Record, error) {
		found++
		return nil, nil
	}
	values = c.valuesLoaded(func() { require.NoError(t, n.spreadDecisions(t.Context(), []uint64{1}, 0, math.MaxUint64, nil)) })
	return found, values
}

func TestScanOfRegistersSkipsValues(t *testing.T) {
	found, values := scanOverwrittenRegisters(t)
	require.Equal(t, unannounced, found)
	require.Equal(t, unannounced+1, values)
}
