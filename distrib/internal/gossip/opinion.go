package gossip

import (
	"errors"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/core"
)

// PeerStatus is what a node thinks of another.
type PeerStatus struct {
	Liveness core.Liveness
	Since    time.Time
	Reason   string // where it is not Up
}

const (
	// suspectAfter and downAfter are how many requests in a row must have failed.
	suspectAfter = 2
	downAfter    = 5
	// evidenceTTL is for how long requests that failed, or were answered, count against the probes.
	evidenceTTL = 3 * time.Second
)

// peerHealth is what is known of one node.
type peerHealth struct {
	Member
	goneReason  string // why memberlist thinks that it is not there; empty: it is, or was not heard of yet
	failures    int    // requests in a row
	allRefused  bool   // all of them: nothing listens
	lastRequest time.Time
}

// evaluate says what to think of a node now.
func (w *peerHealth) evaluate(now time.Time) (core.Liveness, string) {
	recent := now.Sub(w.lastRequest) < evidenceTTL && !w.lastRequest.IsZero()
	switch {
	case recent && w.failures == 0:
		return core.Up, ""
	case recent && w.failures >= downAfter, recent && w.allRefused && w.failures >= suspectAfter:
		return core.Down, "requests to it fail"
	case w.goneReason != "":
		return core.Down, w.goneReason
	case recent && w.failures >= suspectAfter:
		return core.Suspect, "requests to it fail"
	}
	return core.Up, ""
}

// failureDetector are a node's of all others.
type failureDetector struct {
	self     uint64
	onChange func(node uint64, l core.Liveness)

	mu    sync.Mutex // guards nodes
	nodes map[uint64]*peerHealth
}

func newFailureDetector(self uint64, onChange func(uint64, core.Liveness)) *failureDetector {
	return &failureDetector{self: self, onChange: onChange, nodes: map[uint64]*peerHealth{}}
}

// update lets f change what is known of a node, and tells if that changes the opinion.
func (o *failureDetector) update(node uint64, now time.Time, f func(w *peerHealth)) {
	if node == o.self {
		return
	}
	o.mu.Lock()
	w := o.nodes[node]
	if w == nil {
		w = &peerHealth{Member: Member{Node: node, PeerStatus: PeerStatus{Since: now}}}
		o.nodes[node] = w
	}
	f(w)
	changed, l := w.refresh(now), w.Liveness
	o.mu.Unlock()
	o.notify(changed, node, l)
}

func (o *failureDetector) notify(changed bool, node uint64, l core.Liveness) {
	if changed && o.onChange != nil {
		o.onChange(node, l)
	}
}

// steady reports whether the node is up, and nothing speaks against it: time alone does not change that.
func (w *peerHealth) steady() bool {
	return w.Liveness == core.Up && w.failures == 0 && w.goneReason == ""
}

func (w *peerHealth) refresh(now time.Time) (changed bool) {
	l, reason := w.evaluate(now)
	if changed = l != w.Liveness; changed {
		w.Since = now
	}
	w.Liveness, w.Reason = l, reason
	return changed
}

// markAlive takes that memberlist found a node, or what it says of itself anew.
func (o *failureDetector) markAlive(m Member, now time.Time) {
	o.update(m.Node, now, func(w *peerHealth) {
		if w.goneReason != "" || w.Name == "" {
			w.failures, w.lastRequest = 0, time.Time{} // it has come: failures of before say nothing
		}
		w.Name, w.Addr, w.State, w.goneReason = m.Name, m.Addr, m.State, ""
	})
}

// markGone takes that memberlist has lost a node.
func (o *failureDetector) markGone(node uint64, reason string, now time.Time) {
	o.update(node, now, func(w *peerHealth) { w.goneReason = reason })
}

// observe takes what became of a request.
func (o *failureDetector) observe(node uint64, err error, now time.Time) {
	if errors.Is(err, core.ErrOverloaded) {
		err = nil // it answered
	}
	o.mu.Lock()
	if w := o.nodes[node]; err == nil && w != nil && w.failures == 0 && w.Liveness == core.Up {
		w.lastRequest = now
		o.mu.Unlock()
		return
	}
	o.mu.Unlock()
	o.update(node, now, func(w *peerHealth) {
		w.lastRequest = now
		if err == nil {
			w.failures = 0
			return
		}
		refused := errors.Is(err, core.ErrRefused)
		w.allRefused = refused && (w.allRefused || w.failures == 0)
		w.failures++
	})
}

// status is the opinion of a node as of now: failures fade, and the probes are believed again.
func (o *failureDetector) status(node uint64) PeerStatus {
	if node == o.self {
		return PeerStatus{Liveness: core.Up}
	}
	o.mu.Lock()
	w := o.nodes[node]
	if w == nil {
		o.mu.Unlock()
		return PeerStatus{Liveness: core.Up} // a request will tell
	}
	if w.steady() {
		defer o.mu.Unlock()
		return w.PeerStatus
	}
	changed, status := w.refresh(time.Now()), w.PeerStatus
	o.mu.Unlock()
	o.notify(changed, node, status.Liveness)
	return status
}

func (o *failureDetector) members() (list []Member) {
	o.mu.Lock()
	for _, w := range o.nodes {
		list = append(list, w.Member)
	}
	o.mu.Unlock()
	for i := range list {
		list[i].PeerStatus = o.status(list[i].Node)
	}
	return list
}

// prune drops nodes that are gone and that memberlist has lost, or never found.
func (o *failureDetector) prune(gone func(node uint64) bool) {
	o.mu.Lock()
	defer o.mu.Unlock()
	for id, w := range o.nodes {
		if gone(id) && (w.goneReason != "" || w.Name == "") {
			delete(o.nodes, id)
		}
	}
}
