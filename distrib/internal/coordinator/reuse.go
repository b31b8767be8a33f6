package coordinator

import (
	"sync"
	"sync/atomic"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// A put that went well leaves its memory, and its timer, to the next one: fresh memory is in no cache. Whatever may still use it
// holds it: its start, its caller until he is told OK, a request until it is acknowledged, the timer until it is stopped. All that is
// rare takes a hold and never drops it, so that the put is garbage as usual.

// Lender owns bytes that it will use for something else.
type Lender interface {
	// Hold has the bytes stay as they are until Release, which may never come.
	Hold()
	Release()
}

// putRoom is where the parts of a usual put lie.
type putRoom struct {
	owners [roomFor]ring.Replica
	first  core.PutRequest            // of the first try
	merges [roomFor]core.MergeRequest // by try
	record [1]distrib.Sibling
}

// inRoom reports whether the parts of p lie there. Those of a long value do not: it must be gone once the put goes on alone.
func (p *putting) inRoom() bool { return p.bytes <= core.InlineBytes }

// sparePuts are those that have ended. Unlike a sync.Pool it does the same in each run of a simulation.
type sparePuts struct {
	mu   sync.Mutex // guards list
	list []*putting
}

// maxSparePuts is how many are kept, of about 2 KB each.
const maxSparePuts = 512

// take returns a put that is zero but for a timer, which is stopped.
func (s *sparePuts) take() (p *putting) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := len(s.list) - 1
	if last < 0 {
		return new(putting)
	}
	p, s.list[last], s.list = s.list[last], nil, s.list[:last]
	return p
}

// hold is for who has a hold already.
func (p *putting) hold() { p.holds.Add(1) }

// drop ends a hold.
func (p *putting) drop() {
	if p.holds.Add(-1) > 0 {
		return
	}
	if lender := p.o.Lender; lender != nil {
		lender.Release()
	}
	s, timer := &p.c.sparePuts, p.timer
	*p = putting{}
	p.timer = timer
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.list) < maxSparePuts {
		s.list = append(s.list, p)
	}
}

// claim is the hold of a put's caller, who may give up long after it has ended.
type claim struct{ put atomic.Pointer[putting] }

func (c *claim) giveUp(why error) {
	if p := c.put.Swap(nil); p != nil {
		p.giveUp(why)
	}
}

func (c *claim) drop() {
	if p := c.put.Swap(nil); p != nil {
		p.drop()
	}
}
