package coordinator

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
)

const (
	// MinProbeTimeout is the least time that a node is given to answer a probe.
	MinProbeTimeout = 250 * time.Millisecond
	// FailedProbeTTL is for how long a probe that failed answers for those that come after it: where too few nodes are up
	// indeed, operations fail at once, and cost a few requests a second.
	FailedProbeTTL = 200 * time.Millisecond
)

// probeTable ask nodes that are thought to be down whether they are, where an operation cannot be without them. There is one
// request to a node at a time, for all operations.
type probeTable struct {
	mu     sync.Mutex // guards last, and what is in it
	latest map[uint64]*probe
}

// probe is a question to a node.
type probe struct {
	waiters    []func(up bool)
	finished   bool
	finishedAt time.Time // when it ended without an answer
	timer      Timer
}

// Probe asks a node what it holds of key, and calls done with whether it answered, perhaps before it returns. An answer is
// told to Options.Observe, which ends the belief that the node is down.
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
	rt.Async.StartRead(now.Add(wait), node, &core.ReadRequest{Key: key, Digest: true, AllowIncomplete: true}, func(_ *core.ReadReply, err error) {
		defer rt.Work.Done()
		rt.ObserveReply(node, err)
		s.finish(node, p, replied(err), rt.Clock.Now())
	})
}

// finish tells all that wait for a probe what came of it.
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

// replied reports whether a node answered a request, be it to refuse.
func replied(err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, core.ErrUnreachable):
		return false
	}
	return err == nil || errors.Is(err, core.ErrRefused)
}
