package server

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/sched"
)

// newClockMonitor returns the monitor of this node's wall clock. It sends nothing before Start has
// connected the components.
func (s *Server) newClockMonitor() *clockoffset.Monitor {
	start := s.sched.Now()
	return clockoffset.New(clockoffset.Options{
		Read:      func() (time.Time, time.Duration) { return s.opts.Now(), s.sched.Now().Sub(start) },
		MaxOffset: s.opts.MaxClockOffset, Peers: s.clockPeers, Logger: s.opts.Logger,
		Send: func(node uint64, done func(core.ClockReply, error)) {
			s.peers.StartClock(s.sched.Now().Add(clockoffset.ProbeTimeout), node, func(r core.ClockReply, err error) {
				// Gossip takes seconds to notice a restart. A node that has come back empty must
				// hear from its cluster before it creates a new one.
				if err != nil && !s.probeFailed.Swap(true) && s.Gossip.Liveness(node) != core.Down {
					sched.Notify(s.topologyWake)
				}
				done(r, err)
			})
		},
	})
}

// versionTime returns the time for topology.RaiseVersions. It prefers the cluster's time, because a
// later restore could not outrun the versions from a clock that is ahead.
func (s *Server) versionTime() time.Time {
	if measured, err := s.Time.Measured(); err == nil {
		return measured.Latest
	}
	return s.Time.Wall()
}

// clockPeers returns the other members in the order of their IDs, starting after this node's, so
// that each node samples different peers. The members that are down come last.
func (s *Server) clockPeers() []uint64 {
	self := s.Self().ID
	var live, down []uint64
	for _, m := range s.View().Topology.Members {
		switch {
		case m.ID == self:
		case s.Gossip.Liveness(m.ID) == core.Down:
			down = append(down, m.ID)
		default:
			live = append(live, m.ID)
		}
	}
	slices.SortFunc(live, func(a, b uint64) int { return cmp.Compare(a-self, b-self) }) // wraps around
	return append(live, down...)
}

// monitorClock polls the clock monitor until ctx is done.
func (s *Server) monitorClock(ctx context.Context) {
	for ctx.Err() == nil {
		s.Time.Poll()
		_ = sched.Sleep(ctx, s.sched, clockoffset.PollInterval) // the loop checks ctx
	}
}

// AwaitClock measures the clock, so that the first requests need not be rejected. It waits only
// briefly for a silent peer if another one has answered.
func (s *Server) AwaitClock(ctx context.Context) {
	probed := make(chan struct{}, 1)
	s.Time.Probe(func() { sched.Notify(probed) })
	for ctx.Err() == nil {
		_ = s.sched.Wait(ctx, probed, clockoffset.PollInterval) // the loop checks ctx
		if _, err := s.Time.Now(); !errors.Is(err, clockoffset.ErrUnchecked) {
			return
		}
	}
}
