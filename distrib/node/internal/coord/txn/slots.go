package txn

import (
	"encoding/binary"
	"sync"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	protocol "github.com/cambiumdb/cambium/distrib/internal/model/txn"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

const (
	// maxSlotIdle is the time after which Sweep may have changed the version of an unused slot.
	maxSlotIdle = SweepInterval / 2
	// candidatesPerNode bounds the search for a slot without a penalty.
	candidatesPerNode = 8
)

// slotPool holds the slots of one incarnation of a node. It never has more than the peak
// number of concurrent transactions. A slot that leaves the pool is retired by Sweep, and then
// reaped.
type slotPool struct {
	rt          *coordinator.Runtime
	incarnation uint64

	mu      sync.Mutex              // guards the fields below
	idle    []*slot                 // the most recently used one is last
	running map[string]distrib.OpID // the attempts in flight, by the key of their slot
	created uint64                  // the number of candidates so far
}

type slot struct {
	protocol.Slot
	key    string
	token  ring.Token
	usedAt time.Time
	// The epoch in which the slot was chosen, and its penalty then.
	epoch   uint64
	penalty int
}

func newSlotPool(rt *coordinator.Runtime, incarnation uint64) *slotPool {
	return &slotPool{rt: rt, incarnation: incarnation, running: map[string]distrib.OpID{}}
}

// RunningAttempt returns the attempt that this node is running in the slot of the given one.
func (c *Coordinator) RunningAttempt(inSlotOf distrib.OpID) (attempt distrib.OpID, ok bool) {
	c.slots.mu.Lock()
	defer c.slots.mu.Unlock()
	attempt, ok = c.slots.running[string(core.SlotKey(inSlotOf))]
	return attempt, ok
}

// take returns a slot for one attempt, in a cluster with that many nodes. The caller must pass it
// to put.
func (p *slotPool) take(nodes int) *slot {
	view, release := p.rt.View()
	defer release()
	p.mu.Lock()
	defer p.mu.Unlock()
	s := p.choose(view, nodes)
	p.running[s.key] = s.NextAttempt()
	return s
}

// choose returns an idle slot or a new one. The caller must hold p.mu.
func (p *slotPool) choose(view *ring.View, nodes int) *slot {
	for len(p.idle) > 0 {
		s := p.idle[len(p.idle)-1]
		p.idle = p.idle[:len(p.idle)-1]
		if penalty := p.penaltyOf(view, s); penalty == 0 || (penalty <= s.penalty && s.epoch == view.Epoch()) {
			s.HasVersion = s.HasVersion && p.rt.Clock.Now().Sub(s.usedAt) < maxSlotIdle
			return s
		}
	}
	var best *slot
	for range candidatesPerNode * (nodes + 1) {
		s := p.newCandidate(view.Epoch())
		s.penalty = p.penaltyOf(view, s)
		if best == nil || s.penalty < best.penalty {
			best = s
		}
		if best.penalty == 0 {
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
	key := core.SlotKey(attempts.Next())
	return &slot{key: string(key), token: ring.TokenOf(key), Attempts: attempts, epoch: epoch}
}

// penaltyOf returns 0 if all owners of s are up and this node is the first, which saves forwarding.
// An owner that is down counts more, because the slot must survive this node's failure too.
func (p *slotPool) penaltyOf(view *ring.View, s *slot) (penalty int) {
	for i, owner := range view.AppendReplicas(make([]ring.Replica, 0, ring.DefaultReplicas), s.token) {
		if i == 0 && owner.Node != p.rt.Self {
			penalty++
		}
		if p.rt.Liveness(owner.Node) == core.Down {
			penalty += 2
		}
	}
	return penalty
}

// put returns a slot after an attempt. It drops one whose owners have not answered.
func (p *slotPool) put(s *slot) {
	s.usedAt = p.rt.Clock.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.running, s.key)
	if s.HasVersion && !s.Unfinished {
		p.idle = append(p.idle, s)
	}
}
