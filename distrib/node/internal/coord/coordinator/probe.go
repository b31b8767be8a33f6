package coordinator

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
)

const (
	// MinProbeTimeout is the shortest time that a node is given to answer a probe.
	MinProbeTimeout = 250 * time.Millisecond
	// FailedProbeTTL is how long a failed probe is cached. During a real outage, operations
	// therefore fail immediately and cause only a few probes per second.
	FailedProbeTTL = 200 * time.Millisecond
)

// probeTable holds the latest probe of each node. Concurrent operations share a probe, so each node
// is sent only one at a time.
type probeTable struct {
	mu     sync.Mutex // guards latest and the probes in it
	latest map[uint64]*probe
}

// probe is one check of whether a node that is marked down is reachable.
type probe struct {
	waiters    []func(up bool)
	finished   bool
	finishedAt time.Time // the start of FailedProbeTTL, if the probe failed
	timer      Timer
}

// Probe checks whether a node that is marked down is reachable, by sending it a digest read of key.
// Operations probe only if they cannot reach a quorum without the node. Probe calls done with the
// result, possibly before it returns. A reply is also passed to Options.Detector, so that the
// failure detector marks the node up again.
func (rt *Runtime) Probe(node uint64, key []byte, done func(up bool)) {
	s := &rt.probes
	now := rt.Clock.Now()
	s.mu.Lock()
	switch p := s.latest[node]; {
	case p != nil && !p.finished:
		p.waiters = append(p.waiters, done)
		s.mu.Unlock()
		return
	case p != nil && now.Sub(p.finishedAt) < FailedProbeTTL:
		s.mu.Unlock()
		done(false)
		return
	}
	p := &probe{waiters: []func(bool){done}}
	if s.latest == nil {
		s.latest = map[uint64]*probe{}
	}
	s.latest[node] = p
	wait := max(MinProbeTimeout, peerstats.SlowThreshold(rt.Peers.Get(node).ReadP99(), 0, rt.ReplicaTimeout))
	p.timer = rt.Clock.AfterFunc(wait, func() { s.finish(node, p, false, rt.Clock.Now()) })
	s.mu.Unlock()
	rt.Work.Add(1)
	rt.Transport.StartRead(now.Add(wait), node, &core.ReadRequest{Key: key, Digest: true, AllowIncomplete: true}, func(_ *core.ReadReply, err error) {
		defer rt.Work.Done()
		rt.ObserveReply(node, err)
		s.finish(node, p, replied(err), rt.Clock.Now())
	})
}

// finish reports the result of p to its waiters. If a reply arrives after p has timed out, finish
// only removes the cached failure.
func (s *probeTable) finish(node uint64, p *probe, up bool, now time.Time) {
	s.mu.Lock()
	if up && s.latest[node] == p {
		delete(s.latest, node)
	}
	if p.finished {
		s.mu.Unlock()
		return
	}
	p.finished, p.finishedAt = true, now
	p.timer.Stop()
	waiting := p.waiters
	p.waiters = nil
	s.mu.Unlock()
	for _, done := range waiting {
		done(up)
	}
}

// replied reports whether err shows that the node replied. A rejection counts as a reply.
func replied(err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, core.ErrUnreachable):
		return false
	}
	return err == nil || errors.Is(err, core.ErrRefused)
}
