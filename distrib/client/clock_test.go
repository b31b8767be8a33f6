package client

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/cambiumdb/cambium/distrib"
)

func TestClock(t *testing.T) {
	wall := func(s int) time.Time { return time.Unix(int64(s), 0) }
	at := func(s int) distrib.Timestamp { return distrib.TimestampOf(wall(s)) }
	written := func(at distrib.Timestamp) []distrib.Sibling {
		return []distrib.Sibling{{Value: distrib.Value{Time: at}}}
	}
	var c clusterClock
	require.Zero(t, c.now(time.Hour), "no node has reported its clock")
	c.observeNodeTime("n1", wall(1000), time.Second)
	require.Equal(t, at(1009), c.now(10*time.Second))
	c.observeNodeTime("n2", wall(1030), time.Second)
	require.Equal(t, at(1030), c.now(time.Second), "the latest clock wins")

	// Values have timestamps ahead of all wall clocks. The estimate must not advance from there.
	c.observeSiblings(written(at(1033) + 7))
	c.observeSiblings(written(at(1031)))
	require.Equal(t, at(1033)+8, c.now(time.Second), "just after the latest value")
	require.Equal(t, at(1033)+8, c.now(3*time.Second))
	require.Equal(t, at(1035), c.now(6*time.Second))

	c.observeSiblings(written(at(1061)))
	require.Equal(t, at(1030), c.now(time.Second), "a timestamp over a minute ahead is ignored")
	require.Equal(t, at(1061)+1, c.now(2*time.Second))

	c = clusterClock{}
	c.observeNodeTime("n3", wall(5000), 0)
	c.observeNodeTime("n1", wall(1000), 0)
	require.Equal(t, at(1000), c.now(0), "a clock that is far ahead is ignored")
	c.observeNodeTime("n3", wall(1001), 0)
	require.Equal(t, at(1001), c.now(0))
}
