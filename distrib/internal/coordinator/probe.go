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

// probes ask nodes that are thought to be down whether they are, where an operation cannot be without them. There is one
// request to a node at a time, for all operations.
type probes struct {
	mu   sync.Mutex // guards last, and what is in it
	last map[uint64]*probe
}

// probe is a question to a node.
type probe struct {
	waiting []func(up bool)
	ended   bool
	failed  time.Time // when it ended without an answer
	timer   Timer
}

// Probe asks a node what it holds of key, and calls done with whether it answered, perhaps before it returns. An answer is
// told to Options.Observe, which ends the belief that the node is down.
func (rt *Runtime) Probe(node uint64, key []byte, done func(up bool)) {
	s := &rt.probes
	now := rt.Clock.Now()
	s.mu.Lock()
	switch p := s.last[node]; {
	case p != nil && !p.ended:
		p.waiting = append(p.waiting, done)
		s.mu.Unlock()
		return
	case p != nil && now.Sub(p.failed) < FailedProbeTTL:
		s.mu.Unlock()
		done(false)
		return
	}
	p := &probe{waiting: []func(bool){done}}
	if s.last == nil {
		s.last = map[uint64]*probe{}
	}
	s.last[node] = p
	wait := max(MinProbeTimeout, peerstats.SlowThreshold(rt.Peers.Get(node).ReadP99(), 0, rt.ReplicaTimeout))
	p.timer = rt.Clock.AfterFunc(wait, func() { s.end(node, p, false, rt.Clock.Now()) })
	s.mu.Unlock()
	rt.Work.Add(1)
	rt.Async.StartRead(now.Add(wait), node, &core.ReadRequest{Key: key, Digest: true, AllowIncomplete: true}, func(_ *core.ReadReply, err error) {
		defer rt.Work.Done()
		rt.ObserveReply(node, err)
		s.end(node, p, answered(err), rt.Clock.Now())
	})
}

// end tells all that wait for a probe what came of it.
func (s *probes) end(node uint64, p *probe, up bool, now time.Time) {
	s.mu.Lock()
	if up && s.last[node] == p {
		delete(s.last, node)
	}
	if p.ended {
		s.mu.Unlock()
		return
	}
	p.ended, p.failed = true, now
	p.timer.Stop()
	waiting := p.waiting
	p.waiting = nil
	s.mu.Unlock()
	for _, done := range waiting {
		done(up)
	}
}

// answered reports whether a node answered a request, be it to refuse.
func answered(err error) bool {
	switch {
	case errors.Is(err, context.DeadlineExceeded), errors.Is(err, context.Canceled), errors.Is(err, core.ErrUnreachable):
		return false
	}
	return err == nil || errors.Is(err, core.ErrRefused)
}
