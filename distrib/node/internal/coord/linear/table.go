package linear

import (
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// maxIdleProposers limits the number of cached proposers, however small they are.
const maxIdleProposers = 16384

// proposerTable holds this node's proposers. It caches idle ones in serialized form. With a cached
// proposer, a write needs no prepare phase.
type proposerTable struct {
	// Mu guards the fields below. It may be acquired while a keyProposer.mu is held, but not the
	// reverse.
	mu      sync.Mutex
	active  map[string]*keyProposer
	idle    map[string]idleProposer // keys without an active proposer
	bytes   int64                   // total size of idle
	evicted register.BallotTimes    // covers all evicted proposers
	rng     *rand.Rand
	lastID  uint64 // counter for nextLocalID

	pendingCommits []*keyProposer    // proposers with a decision to announce
	timer          coordinator.Timer // flushes pendingCommits; nil until first used
}

// idleProposer is the serialized form of an idle proposer.
type idleProposer struct {
	times register.BallotTimes
	state []byte // from register.Proposer.AppendIdleState
}

func newProposerTable(self, incarnation uint64) proposerTable {
	return proposerTable{active: map[string]*keyProposer{}, idle: map[string]idleProposer{}, rng: rand.New(rand.NewPCG(self, incarnation))}
}

// proposerOf returns the pinned proposer of key, restoring or creating it if necessary. The caller
// must unpin it.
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
			kp.group = group.Clone()
			kp.p = register.NewProposer(c.Self, c.opts.Incarnation, kp.group, s.evicted)
		}
		s.active[string(kp.key)] = kp
	}
	kp.pins++
	return kp
}

// pin adds a pin to a proposer that is already pinned.
func (s *proposerTable) pin(kp *keyProposer) {
	s.mu.Lock()
	kp.pins++
	s.mu.Unlock()
}

// unpin removes a pin. The last unpin moves the proposer to the idle cache, and evicts entries if
// the cache is over its limits. The caller must hold kp.mu.
func (s *proposerTable) unpin(kp *keyProposer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if kp.pins == 1 && kp.idleState == nil {
		s.mu.Unlock() // encoding a large value takes too long to hold the table's lock
		kp.idleState = kp.p.AppendIdleState(nil)
		s.mu.Lock()
	}
	kp.pins--
	if kp.pins > 0 {
		return
	}
	kp.ended = true
	key := string(kp.key)
	delete(s.active, key)
	s.idle[key] = idleProposer{kp.p.Times(), kp.idleState}
	s.bytes += int64(len(key) + len(kp.idleState))
	limits := &kp.c.opts
	for key, r := range s.idle { // map order gives random eviction
		if len(s.idle) <= maxIdleProposers && s.bytes <= limits.MaxIdleProposerBytes {
			break
		}
		s.evicted = s.evicted.Max(r.times)
		s.removeIdle(key, r)
	}
}

// Forget drops the cached proposer of key, if it is idle. Call it when the key has been reaped. It
// only frees memory, because a proposer trusts no cached state from an earlier epoch.
func (c *Coordinator) Forget(key []byte) {
	s := &c.proposers
	s.mu.Lock()
	defer s.mu.Unlock()
	if r, ok := s.idle[string(key)]; ok {
		s.evicted = s.evicted.Max(r.times)
		s.removeIdle(string(key), r)
	}
}

// removeIdle removes an entry from the idle cache. The caller must hold s.mu.
func (s *proposerTable) removeIdle(key string, r idleProposer) {
	delete(s.idle, key)
	s.bytes -= int64(len(key) + len(r.state))
}

// nextLocalID returns an operation ID that is unique only within this coordinator. That is enough
// for an operation that the register does not record.
func (s *proposerTable) nextLocalID() (id distrib.OpID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastID++
	for i := range 8 {
		id[i] = byte(s.lastID >> (8 * i))
	}
	return id
}

// jitter returns a random duration in [0, d).
func (s *proposerTable) jitter(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rng.Int64N(int64(max(d, 1))))
}
