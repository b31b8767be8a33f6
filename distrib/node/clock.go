package node

import (
	"errors"
	"slices"

	"github.com/cambiumdb/cambium/distrib/api"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/node/internal/monitor/observe"
)

// clockError returns an error if the node has found its clock to be wrong.
func (n *Node) clockError() error {
	if _, err := n.server.Time.Now(); errors.Is(err, clockoffset.ErrSkewed) {
		return err
	}
	return nil
}

// addClocks adds the state of the members' clocks to r.
func (n *Node) addClocks(r *api.StatusResponse) {
	monitor := n.server.Time
	r.MaxClockOffsetMs = uint64(monitor.MaxOffset().Milliseconds())
	offsets := append(monitor.Offsets(), clockoffset.Offset{Node: n.server.Self().ID, Skewed: n.clockError() != nil})
	for _, m := range r.Members {
		i := slices.IndexFunc(offsets, func(o clockoffset.Offset) bool { return o.Node == m.Member.Id })
		if i < 0 {
			continue
		}
		o := offsets[i]
		m.Clock = &api.ClockState{OffsetUs: o.Ahead.Microseconds(), UncertaintyUs: uint64(o.Uncertainty.Microseconds()), Skewed: o.Skewed}
		switch {
		case m.Reason != "":
		case o.Skewed:
			m.Reason = "its clock is wrong; serving only as a replica"
		case o.Ahead.Abs()-o.Uncertainty > monitor.MaxOffset():
			m.Reason = "clock offset exceeds " + monitor.MaxOffset().String()
		}
	}
}

// clockMetrics returns the values of the clock's metrics.
func (n *Node) clockMetrics() observe.Clock {
	c := observe.Clock{Skewed: n.clockError() != nil, MaxOffset: n.server.Time.MaxOffset()}
	for _, o := range n.server.Time.Offsets() {
		c.Peers = append(c.Peers, observe.PeerClock{Name: n.server.NameOf(o.Node), Offset: o.Ahead, Uncertainty: o.Uncertainty})
	}
	return c
}
