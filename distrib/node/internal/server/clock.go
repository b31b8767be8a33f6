package server

import (
	"context"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/clockoffset"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

// newClockMonitor returns the monitor of this node's wall clock. It sends nothing before Start has
// connected the components.
func (s *Server) newClockMonitor() *clockoffset.Monitor {
	start := s.sched.Now()
	return clockoffset.New(clockoffset.Options{
		Read:      func() (time.Time, time.Duration) { return s.opts.Now(), s.sched.Now().Sub(start) },
		MaxOffset: s.opts.MaxClockOffset, Peers: s.clockPeers, Logger: s.opts.Logger,
		Send: func(node uint64, done func(core.ClockReply, error)) {
			s.transport.StartClock(s.sched.Now().Add(clockoffset.ProbeTimeout), node, func(r core.ClockReply, err error) {
				// Gossip takes seconds to notice a restart. A node that has come back empty must
				// hear from its cluster before it creates a new one.
				if err != nil && s.peerSync.failedProbe.Swap(node) == 0 && s.Gossip.Liveness(node) != core.Down {
					sched.Notify(s.topologyWake)
				}
				done(r, err)
			})
		},
	})
}

// clockPeers returns other members in the order of their IDs, starting after this node's, so that
// each node samples different peers. The members that are down come last. The list ends after
// maxContacts live members, which is more than the monitor samples.
func (s *Server) clockPeers() []uint64 {
	live := make([]uint64, 0, maxContacts)
	var down []uint64
	for id := range s.View().membersAfter(s.Self().ID, 0) {
		if s.Gossip.Liveness(id) == core.Down {
			down = append(down, id)
		} else if live = append(live, id); len(live) == maxContacts {
			break
		}
	}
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
