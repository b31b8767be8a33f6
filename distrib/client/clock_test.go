package client

import (
	"testing"
	"testing/synctest"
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
	synctest.Test(t, func(t *testing.T) {
		require.Equal(t, distrib.TimestampOf(time.Now()), c.since(time.Hour), "no node has reported its clock")
	})
	c.observeNodeTime(1000_000, time.Second, time.Second)
	require.Equal(t, at(1009), c.since(10*time.Second))
	c.observeNodeTime(1030_000, time.Second, time.Second)
	require.Equal(t, at(1030), c.since(time.Second), "the latest report wins")

	// Values have timestamps ahead of all wall clocks. The estimate must not advance from there.
	c.observeSiblings(written(at(1033) + 7))
	c.observeSiblings(written(at(1031)))
	require.Equal(t, at(1033)+8, c.since(time.Second), "just after the latest value")
	require.Equal(t, at(1033)+8, c.since(3*time.Second))
	require.Equal(t, at(1035), c.since(6*time.Second))

	c.observeSiblings(written(at(1091)))
	require.Equal(t, at(1030), c.since(time.Second), "a timestamp over a minute ahead is ignored")
	c.observeSiblings(written(at(1031)))
	require.Equal(t, at(1031)+1, c.since(time.Second), "it does not hide later ones")

	c.observeNodeTime(100_000, 0, 0)
	c.observeNodeTime(0, 0, 0)
	require.Equal(t, at(100), c.since(0), "the estimate follows a clock that has been set back")

	c.observeNodeTime(110_000, 9*time.Second, 15*time.Second)
	require.Equal(t, at(115), c.since(15*time.Second), "a slow response does not set the estimate back")
}
