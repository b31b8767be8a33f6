package server

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/base/sched"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/upkeep/reclaim"
)

// tick is the interval of the background loops.
const tick = time.Second

// startBackground starts the loops that run until the node stops. A new periodic duty belongs here.
func (s *Server) startBackground() {
	watch, unwatch := context.WithCancel(s.running)
	s.loops.Go(s.sched, func() { s.opts.Metadata.Watch(watch, s.onTopology) })
	for _, loop := range append([]func(context.Context){s.monitorClock, s.Rebalancer.Run}, s.Repairer.Loops()...) {
		s.loops.Go(s.sched, func() { loop(s.running) })
	}
	s.startReclaiming()
	s.loops.Go(s.sched, func() {
		for sched.Sleep(s.running, s.sched, txn.SweepInterval) == nil {
			logError(s.opts.Logger, "failed to look for abandoned transactions; will retry", s.Txn.Sweep(s.running, s.Data.Deadlines.ScanOpen))
		}
	})
	s.Every(nil, func(ctx context.Context) {
		if err := s.Rebalancer.AutoJoin(ctx); err != nil && ctx.Err() == nil {
			s.opts.Logger.Info("could not start the join of this node; will retry", "error", err)
		}
	})
	s.Every(s.topologyWake, s.peerSync.step)
	s.Every(s.hintsWake, s.HintSender.step)
	s.Every(nil, s.publishStart)
	s.Every(nil, s.confirmMissedDrops)
	if s.opts.WriteDelay != nil {
		s.Every(nil, func(context.Context) { s.StoreMonitor.update(s.opts.WriteDelay(), s.Gossip, s.View(), s.state.publish) })
	}
	if s.EtcdGate.Reason() != nil {
		s.Every(nil, s.pollEtcdMembers())
	}
	s.Every(nil, func(context.Context) {
		logError(s.opts.Logger, "failed to persist the hybrid logical clock", s.Clock.ExtendCeiling())
		logError(s.opts.Logger, "failed to drop unused write intents", s.Dirty.AgeIntents())
		s.Service.DropOldCopies()
		if s.HasLeft() {
			unwatch()
		}
	})
}

func (s *Server) newReclaimer() *reclaim.Reclaimer {
	return &reclaim.Reclaimer{
		Store: s.Store(), Data: s.Data, Hints: s.Hints, Time: s.Time, Disk: s.opts.Disk, Topology: s.Topology, Logger: s.opts.Logger,
		Pacer: s.transferRate.NewPacer(s.Busy),
	}
}

// startReclaiming starts the loops that free space.
func (s *Server) startReclaiming() {
	r := s.newReclaimer()
	for _, step := range []func(context.Context) error{r.BuildIndex, r.DropExpired, r.DeleteOrphans} {
		s.Every(nil, func(ctx context.Context) {
			if err := step(ctx); err != nil && ctx.Err() == nil {
				logError(s.opts.Logger, "failed to reclaim space; will retry", err)
				_ = sched.Sleep(ctx, s.sched, reclaimRetryWait) // the loop checks ctx
			}
		})
	}
}

// reclaimRetryWait is the pause after a failure to reclaim space, for example in a damaged range.
const reclaimRetryWait = 5 * tick

// StopBackground ends the background loops and waits for them.
func (s *Server) StopBackground() {
	s.cancel()
	s.loops.Wait(s.sched)
}

// Every starts a background loop that calls f immediately, then after every tick and on every
// signal on wake, which may be nil. The context of f ends when the background loops stop.
func (s *Server) Every(wake <-chan struct{}, f func(ctx context.Context)) {
	s.loops.Go(s.sched, func() {
		for s.running.Err() == nil {
			began := s.sched.Now()
			f(s.running)
			_ = s.sched.Wait(s.running, wake, tick-s.sched.Now().Sub(began)) // the loop checks the context
		}
	})
}

// logError logs err at error level, unless it is nil or due to corruption, which the healer logs.
func logError(logger *slog.Logger, msg string, err error) {
	if err != nil && !errors.Is(err, core.ErrDamaged) {
		logger.Error(msg, "error", err)
	}
}

// onTopology handles a topology from the metadata store or from a peer.
func (s *Server) onTopology(t *core.Topology, revision int64) {
	before := s.View()
	logError(s.opts.Logger, "failed to adopt a new topology", s.setView(t, revision))
	if s.View() != before {
		sched.Notify(s.topologyWake) // gossip the new epoch promptly, because other nodes wait for it
	}
}

// publishStart records this node's incarnation and address in the metadata store, if the store was
// unavailable at startup. It also records a renewed certificate.
func (s *Server) publishStart(ctx context.Context) {
	self := s.selfWithSerial()
	m, ok := s.View().Members[self.ID]
	if ok && (m.Addr != self.Addr || m.HTTP != self.HTTP || m.Incarnation < self.Incarnation || m.Serial != self.Serial) && s.opts.Metadata.Stale() == nil {
		_ = s.recordStart(ctx) // retried on the next tick
	}
}

// GossipState makes the node gossip its state now, instead of at the next tick.
func (s *Server) GossipState() { sched.Notify(s.topologyWake) }

// HasLeft reports whether this node has been removed from the cluster and has no etcd member left.
// Such a node can return only with an empty directory, so it stops watching the metadata, which
// would only fill its log with errors.
func (s *Server) HasLeft() bool {
	if !s.View().IsRemoved(s.Self().ID) || s.opts.Metadata.HasMember() {
		return false
	}
	if !s.left.Swap(true) {
		s.opts.Logger.Info("the node has left the cluster and can be stopped", "node", s.opts.Self.Name)
	}
	return true
}
