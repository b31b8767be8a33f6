package linear

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// proposerTable are those that this node has for keys. What many of those know that are idle is kept: who has changed a key last needs but one
// round trip for the next change, and none to read it but a question that serves many.
type proposerTable struct {
	mu          sync.Mutex // guards what follows; it may be taken with that of a proposing held, and not the other way about
	active      map[string]*keyProposer
	idle        map[string]idleProposer // of keys that have none
	bytes       int64                   // of rests
	evictedTime distrib.Timestamp       // the highest time of those that were dropped
	rng         *rand.Rand
	lastID      uint64 // given to operations without one

	pendingCommits []*keyProposer    // of which the owners are to be told what was decided
	timer          coordinator.Timer // of the first; nil: never set
}

// idleProposer is what an idle proposer has left.
type idleProposer struct {
	last  distrib.Timestamp // how high it went
	state []byte            // of register.AppendRest
}

func newProposerTable(self, incarnation uint64) proposerTable {
	return proposerTable{active: map[string]*keyProposer{}, idle: map[string]idleProposer{}, rng: rand.New(rand.NewPCG(self, incarnation))}
}

// proposerOf returns the proposer of a key, pinned until unpin.
func (c *Coordinator) proposerOf(key []byte, token ring.Token, group *register.Group) *keyProposer {
	s := &c.proposers
	s.mu.Lock()
	defer s.mu.Unlock()
	kp := s.active[string(key)]
	if kp == nil {
		kp = &keyProposer{c: c, key: slices.Clone(key), token: token, ops: map[distrib.OpID]*linearizableOp{}}
		if r, ok := s.idle[string(key)]; ok {
			s.removeIdle(string(key), r)
			kp.p, kp.group = register.Restore(c.Self, c.opts.Incarnation, r.state)
			kp.idleState = r.state
		} else {
			kp.group = register.Group{Epoch: group.Epoch, Replicas: slices.Clone(group.Replicas)}
			kp.p = register.NewProposer(c.Self, c.opts.Incarnation, kp.group, s.evictedTime)
		}
		s.active[string(kp.key)] = kp
	}
	kp.pins++
	return kp
}

// idleState is what is known of a key, unless there is nothing, or its proposer is at work.
func (s *proposerTable) idleState(key []byte) (k register.IdleState, ok bool) {
	s.mu.Lock()
	kp, encoded := s.active[string(key)], s.idle[string(key)].state
	s.mu.Unlock()
	switch {
	case encoded != nil:
		return register.PeekIdleState(encoded), true
	case kp == nil:
		return k, false
	}
	kp.mu.Lock()
	defer kp.mu.Unlock()
	if kp.ended || !kp.p.Idle() {
		return k, false
	}
	if kp.idleState == nil {
		kp.idleState = kp.p.AppendIdleState(nil)
	}
	return register.PeekIdleState(kp.idleState), true
}

// pin keeps a proposer that is pinned already.
func (s *proposerTable) pin(kp *keyProposer) {
	s.mu.Lock()
	kp.pins++
	s.mu.Unlock()
}

// unpin ends a pin, and with the last one the proposer, which is idle then: what it knows is kept. kp.mu is held.
func (s *proposerTable) unpin(kp *keyProposer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if kp.pins == 1 && kp.idleState == nil {
		s.mu.Unlock() // a value may be long
		kp.idleState = kp.p.AppendIdleState(nil)
		s.mu.Lock()
	}
	if kp.pins--; kp.pins > 0 {
		return
	}
	kp.ended = true
	key := string(kp.key)
	delete(s.active, key)
	s.idle[key] = idleProposer{kp.p.LastTime(), kp.idleState}
	s.bytes += int64(len(key) + len(kp.idleState))
	limits := &kp.c.opts
	for key, r := range s.idle { // any
		if len(s.idle) <= limits.MaxIdleProposers && s.bytes <= limits.MaxIdleProposerBytes {
			break
		}
		s.evictedTime = max(s.evictedTime, r.last)
		s.removeIdle(key, r)
	}
}

// removeIdle drops what a proposer has left. s.mu is held.
func (s *proposerTable) removeIdle(key string, r idleProposer) {
	delete(s.idle, key)
	s.bytes -= int64(len(key) + len(r.state))
}

// nextLocalID is one for an operation of this node that needs none elsewhere.
func (s *proposerTable) nextLocalID() (id distrib.OpID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	for i := range 8 {
		id[i] = byte(s.lastID >> (8 * i))
	}
	return id
}

// jitter is a random duration below d.
func (s *proposerTable) jitter(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rng.Int64N(int64(max(d, 1))))
}
