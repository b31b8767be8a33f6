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

// proposers are those that this node has for keys. What many of those know that are idle is kept: who has changed a key last needs but one
// round trip for the next change, and none to read it but a question that serves many.
type proposers struct {
	mu    sync.Mutex // guards what follows; it may be taken with that of a proposing held, and not the other way about
	keys  map[string]*proposing
	rests map[string]rest   // of keys that have none
	bytes int64             // of rests
	above distrib.Timestamp // the highest time of those that were dropped
	rng   *rand.Rand
	names uint64 // given to operations without one

	learns []*proposing      // of which the owners are to be told what was decided
	timer  coordinator.Timer // of the first; nil: never set
}

// rest is what an idle proposer has left.
type rest struct {
	last  distrib.Timestamp // how high it went
	knows []byte            // of register.AppendRest
}

func newProposers(self, run uint64) proposers {
	return proposers{keys: map[string]*proposing{}, rests: map[string]rest{}, rng: rand.New(rand.NewPCG(self, run))}
}

// proposerOf returns the proposer of a key, pinned until unpin.
func (c *Coordinator) proposerOf(key []byte, token ring.Token, group *register.Group) *proposing {
	s := &c.proposers
	s.mu.Lock()
	defer s.mu.Unlock()
	e := s.keys[string(key)]
	if e == nil {
		e = &proposing{c: c, key: slices.Clone(key), token: token, ops: map[distrib.OpID]*operating{}}
		if r, ok := s.rests[string(key)]; ok {
			s.forget(string(key), r)
			e.p, e.group = register.Restore(c.Self, c.opts.Incarnation, r.knows)
			e.knows = r.knows
		} else {
			e.group = register.Group{Epoch: group.Epoch, Replicas: slices.Clone(group.Replicas)}
			e.p = register.NewProposer(c.Self, c.opts.Incarnation, e.group, s.above)
		}
		s.keys[string(e.key)] = e
	}
	e.pins++
	return e
}

// known is what is known of a key, unless there is nothing, or its proposer is at work.
func (s *proposers) known(key []byte) (k register.IdleState, ok bool) {
	s.mu.Lock()
	e, rest := s.keys[string(key)], s.rests[string(key)].knows
	s.mu.Unlock()
	switch {
	case rest != nil:
		return register.PeekIdleState(rest), true
	case e == nil:
		return k, false
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ended || !e.p.Idle() {
		return k, false
	}
	if e.knows == nil {
		e.knows = e.p.AppendIdleState(nil)
	}
	return register.PeekIdleState(e.knows), true
}

// pin keeps a proposer that is pinned already.
func (s *proposers) pin(e *proposing) {
	s.mu.Lock()
	e.pins++
	s.mu.Unlock()
}

// unpin ends a pin, and with the last one the proposer, which is idle then: what it knows is kept. e.mu is held.
func (s *proposers) unpin(e *proposing) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if e.pins == 1 && e.knows == nil {
		s.mu.Unlock() // a value may be long
		e.knows = e.p.AppendIdleState(nil)
		s.mu.Lock()
	}
	if e.pins--; e.pins > 0 {
		return
	}
	e.ended = true
	key := string(e.key)
	delete(s.keys, key)
	s.rests[key] = rest{e.p.LastTime(), e.knows}
	s.bytes += int64(len(key) + len(e.knows))
	limits := &e.c.opts
	for key, r := range s.rests { // any
		if len(s.rests) <= limits.MaxIdleProposers && s.bytes <= limits.MaxIdleProposerBytes {
			break
		}
		s.above = max(s.above, r.last)
		s.forget(key, r)
	}
}

// forget drops what a proposer has left. s.mu is held.
func (s *proposers) forget(key string, r rest) {
	delete(s.rests, key)
	s.bytes -= int64(len(key) + len(r.knows))
}

// name is one for an operation of this node that needs none elsewhere.
func (s *proposers) name() (id distrib.OpID) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.names++
	for i := range 8 {
		id[i] = byte(s.names >> (8 * i))
	}
	return id
}

// chance is a random duration below d.
func (s *proposers) chance(d time.Duration) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	return time.Duration(s.rng.Int64N(int64(max(d, 1))))
}
