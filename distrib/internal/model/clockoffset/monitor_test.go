package clockoffset

import (
	"bytes"
	"errors"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"
)

const year = 365 * 24 * time.Hour

// cluster runs monitors in virtual time. Nodes are numbered from 0.
type cluster struct {
	now      time.Duration
	offsets  []time.Duration
	monitors []*Monitor
	cut      map[[2]int]bool
	// The request and the reply of a probe take this long.
	out, back time.Duration
	probes    int
	log       bytes.Buffer
}

func newCluster(offsets ...time.Duration) *cluster {
	c := &cluster{offsets: offsets, monitors: make([]*Monitor, len(offsets)), cut: map[[2]int]bool{}}
	for i := range offsets {
		c.restart(i)
	}
	return c
}

func (c *cluster) time() time.Time { return time.Unix(1_700_000_000, 0).Add(c.now) }

func (c *cluster) restart(i int) {
	start := c.now
	c.monitors[i] = New(Options{
		Logger: slog.New(slog.NewTextHandler(&c.log, nil)),
		Read:   func() (time.Time, time.Duration) { return c.time().Add(c.offsets[i]), c.now - start },
		Peers: func() (list []uint64) {
			for j := 1; j < len(c.offsets); j++ {
				list = append(list, uint64((i+j)%len(c.offsets)))
			}
			return list
		},
		Send: func(node uint64, done func(Reply, error)) {
			c.probes++
			if c.cut[[2]int{i, int(node)}] {
				done(Reply{}, errors.New("unreachable"))
				return
			}
			// The probes of a round are concurrent, so each starts at the same time.
			defer func(now time.Duration) { c.now = now }(c.now)
			c.now += c.out
			answerAt := c.monitors[node].answerAt
			c.monitors[node].answerAt = year // no nested probes
			r := c.monitors[node].Answer()
			c.monitors[node].answerAt = answerAt
			c.now += c.back
			done(r, nil)
		},
	})
}

func (c *cluster) setCut(cut bool, i int, others ...int) {
	for _, j := range others {
		c.cut[[2]int{i, j}], c.cut[[2]int{j, i}] = cut, cut
	}
}

func (c *cluster) run(d time.Duration) {
	for end := c.now + d; c.now < end; c.now += PollInterval {
		for _, m := range c.monitors {
			m.Poll()
		}
	}
}

// requireAccurate checks that the nodes coordinate, with a time close to the true one.
func (c *cluster) requireAccurate(t *testing.T, nodes ...int) {
	t.Helper()
	for _, i := range nodes {
		r, err := c.monitors[i].Now()
		require.NoError(t, err, "node %d", i)
		require.WithinDuration(t, c.time(), r.Earliest, DefaultMaxOffset/2, "node %d", i)
		require.WithinDuration(t, c.time(), r.Latest, DefaultMaxOffset/2, "node %d", i)
	}
}

func errorOf(_ Reading, err error) error { return err }

func TestOneWrongClock(t *testing.T) {
	for offset, text := range map[time.Duration]string{
		501 * time.Millisecond: "501ms ahead of 2 of 2",
		year:                   "8760h0m0s ahead",
		-2 * time.Hour:         "2h0m0s behind",
	} {
		c := newCluster(0, 0, 0)
		require.ErrorIs(t, errorOf(c.monitors[2].Now()), ErrUnchecked, "before the first measurement")
		c.run(time.Second)
		c.offsets[2] = offset
		_, err := c.monitors[2].Now()
		require.ErrorIs(t, err, ErrSkewed, "a jump must be noticed without a probe")
		require.ErrorContains(t, err, text)
		require.WithinDuration(t, c.time(), c.monitors[2].Wall(), DefaultMaxOffset/2)
		c.run(2 * time.Second)
		c.requireAccurate(t, 0, 1)
		require.Equal(t, []Offset{{Node: 1}, {Node: 2, Ahead: offset, Skewed: true}}, c.monitors[0].Offsets())
		require.True(t, c.monitors[0].Skewed(2))
		require.Equal(t, 1, strings.Count(c.log.String(), "level=ERROR"))

		c.setCut(true, 0, 1) // each healthy node now hears only the wrong one
		c.run(2 * memoryTTL)
		c.requireAccurate(t, 0, 1)
		c.restart(0)
		c.run(time.Second)
		c.requireAccurate(t, 0, 1)

		c.offsets[2] = 0
		c.requireAccurate(t, 2)
	}
}

func TestTwoNodes(t *testing.T) {
	c := newCluster(0, 0)
	c.run(time.Second)
	c.offsets[1] = year
	c.requireAccurate(t, 0, 1)
	c.run(time.Hour / 10)
	c.restart(1)
	c.run(time.Second)
	c.requireAccurate(t, 0, 1)

	c.restart(0) // now neither node remembers a time at which the clocks agreed
	c.run(time.Second)
	for _, m := range c.monitors {
		r, err := m.Measured()
		require.NoError(t, err)
		require.WithinDuration(t, c.time(), r.Earliest, DefaultMaxOffset/2)
		require.WithinDuration(t, c.time().Add(year), r.Latest, DefaultMaxOffset/2)
	}
}

func TestIsolation(t *testing.T) {
	c := newCluster(0, 0, 0)
	c.run(time.Second)
	c.setCut(true, 2, 0, 1)
	c.run(2 * sampleTTL)
	c.offsets[2] = year
	c.requireAccurate(t, 2)
	require.NoError(t, errorOf(c.monitors[2].Checked()))
	require.ErrorIs(t, errorOf(c.monitors[2].Measured()), ErrUnchecked)
	c.run(memoryTTL)
	c.requireAccurate(t, 2)
	require.ErrorIs(t, errorOf(c.monitors[2].Checked()), ErrUnchecked)

	c.restart(2)
	c.run(PollInterval)
	require.NoError(t, errorOf(c.monitors[2].Now()))
	require.ErrorIs(t, errorOf(c.monitors[2].Checked()), ErrUnchecked)
	c.setCut(false, 2, 0, 1)
	c.monitors[2].Answer()
	require.ErrorIs(t, errorOf(c.monitors[2].Now()), ErrSkewed, "a peer's probe ends the isolation")

	c.now += 2 * memoryTTL
	require.ErrorIs(t, errorOf(c.monitors[0].Now()), ErrUnchecked, "after a long pause")
}

func TestSingleNode(t *testing.T) {
	c := newCluster(year)
	c.run(PollInterval)
	c.offsets[0] = 0
	c.requireAccurate(t, 0)
	require.NoError(t, errorOf(c.monitors[0].Measured()))

	c.offsets = append(c.offsets, 0) // a node joins, and does not answer yet
	c.setCut(true, 0, 1)
	c.run(time.Second)
	require.NoError(t, errorOf(c.monitors[0].Checked()))
}

// A node with a wrong clock keeps its only measurement when that peer leaves the cluster.
func TestPeerLeaves(t *testing.T) {
	c := newCluster(0, 0, 0)
	c.run(time.Second)
	c.offsets[0] = -time.Hour
	c.restart(0)
	c.setCut(true, 0, 1)
	c.run(time.Second)
	c.requireAccurate(t, 0)
	c.offsets, c.monitors = c.offsets[:2], c.monitors[:2]
	c.run(time.Second)
	c.requireAccurate(t, 0)
}

// TestSlowProbes checks that the uncertainty of a measurement does not add to the tolerance.
func TestSlowProbes(t *testing.T) {
	for _, offset := range []time.Duration{490 * time.Millisecond, -490 * time.Millisecond} {
		c := newCluster(0, 0, offset)
		c.out, c.back = 200*time.Millisecond, 200*time.Millisecond
		c.run(time.Second)
		c.requireAccurate(t, 0, 1, 2)

		c.setCut(true, 2, 0, 1) // the precise samples expire
		c.run(2 * sampleTTL)
		c.setCut(false, 2, 0, 1)
		c.out, c.back = 900*time.Millisecond, 900*time.Millisecond
		c.run(2 * time.Second)
		c.requireAccurate(t, 0, 1, 2)
	}
}

func TestSampleIsBounded(t *testing.T) {
	c := newCluster(make([]time.Duration, 20)...)
	c.monitors[0].Poll()
	require.Equal(t, maxPeers, c.probes)
	for range 4 * probeInterval / PollInterval {
		c.now += PollInterval
		c.monitors[0].Poll()
	}
	require.Equal(t, 5*maxPeers, c.probes)
}

// With one wrong clock and any delays, partitions and restarts, no healthy node is skewed, and no
// checked reading can make a value expire early.
func TestNeverEarly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		c := newCluster(make([]time.Duration, rapid.IntRange(2, 5).Draw(t, "nodes"))...)
		node := rapid.IntRange(0, len(c.offsets)-1)
		delay := rapid.SampledFrom([]time.Duration{0, time.Millisecond, 200 * time.Millisecond, time.Second})
		offset := rapid.SampledFrom([]time.Duration{0, 490 * time.Millisecond, -490 * time.Millisecond, time.Second, -time.Second, year, -year})
		for range 20 {
			switch rapid.IntRange(0, 3).Draw(t, "event") {
			case 0:
				c.offsets[0] = offset.Draw(t, "offset")
			case 1:
				c.out, c.back = delay.Draw(t, "out"), delay.Draw(t, "back")
			case 2:
				c.setCut(rapid.Bool().Draw(t, "cut"), node.Draw(t, "from"), node.Draw(t, "to"))
			case 3:
				c.restart(node.Draw(t, "restart"))
			}
			c.run(time.Duration(rapid.IntRange(0, 3).Draw(t, "seconds")) * time.Second)
			for i, m := range c.monitors {
				r, err := m.Checked()
				require.False(t, i > 0 && errors.Is(err, ErrSkewed), "node %d: %v", i, err)
				if err == nil {
					require.LessOrEqual(t, r.Earliest.Sub(c.time()), DefaultMaxOffset/2, "node %d", i)
					require.LessOrEqual(t, c.time().Sub(r.Latest), DefaultMaxOffset/2, "node %d", i)
				}
			}
		}
	})
}
