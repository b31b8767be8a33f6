package txn

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

const (
	// maxSlotIdle is the time after which Sweep may have changed the version of an unused slot.
	maxSlotIdle = SweepInterval / 2
	// candidatesPerNode bounds the search for a slot whose first owner is this node.
	candidatesPerNode = 8
)

// slotPool holds the idle slots of one incarnation of a node. It never has more than the peak number
// of concurrent transactions. A slot that leaves the pool is retired by Sweep, and then reaped.
type slotPool struct {
	rt          *coordinator.Runtime
	incarnation uint64

	mu      sync.Mutex // guards the fields below
	idle    []*slot    // the most recently used one is last
	created uint64     // the number of candidates so far
}

type slot struct {
	protocol.Slot
	token  ring.Token
	epoch  uint64 // in which the slot was chosen
	usedAt time.Time
}

// take returns a slot for one attempt, in a cluster with that many nodes. It prefers a slot that
// this node proposes for, which saves forwarding, and avoids one whose owners are down.
func (p *slotPool) take(nodes int) *slot {
	view, release := p.rt.View()
	defer release()
	p.mu.Lock()
	defer p.mu.Unlock()
	for len(p.idle) > 0 {
		s := p.idle[len(p.idle)-1]
		p.idle = p.idle[:len(p.idle)-1]
		if available, local := p.inspect(view, s); available && (local || s.epoch == view.Epoch()) {
			s.HasVersion = s.HasVersion && p.rt.Clock.Now().Sub(s.usedAt) < maxSlotIdle
			return s
		}
	}
	var best *slot
	for range candidatesPerNode * (nodes + 1) {
		s := p.newCandidate(view.Epoch())
		available, local := p.inspect(view, s)
		if available || best == nil {
			best = s
		}
		if available && local {
			break
		}
	}
	return best
}

// newCandidate returns a slot that no node has ever used. The caller must hold p.mu.
func (p *slotPool) newCandidate(epoch uint64) *slot {
	p.created++
	var seed []byte
	for _, n := range [...]uint64{p.rt.Self, p.incarnation, p.created} {
		seed = binary.BigEndian.AppendUint64(seed, n)
	}
	attempts := core.NewSequence(xxh3.Hash128(seed).Bytes())
	return &slot{token: ring.TokenOf(core.SlotKey(attempts.Next())), Attempts: attempts, epoch: epoch}
}

// inspect reports whether a majority of the owners of s is up, and whether this node is the first.
func (p *slotPool) inspect(view *ring.View, s *slot) (available, local bool) {
	g := register.Group{Replicas: view.AppendReplicas(make([]ring.Replica, 0, ring.DefaultReplicas), s.token)}
	return g.Quorum(func(i int) bool { return p.rt.Liveness(g.Replicas[i].Node) != core.Down }), g.Index(p.rt.Self) == 0
}

// put returns a slot after an attempt. It drops one whose owners have not answered.
func (p *slotPool) put(s *slot) {
	if s.Unfinished || !s.HasVersion {
		return
	}
	s.usedAt = p.rt.Clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	p.idle = append(p.idle, s)
}
