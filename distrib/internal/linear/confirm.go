package linear

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/register"
)

// reading is a Get of a key whose proposer rested when it came. What that one knew is the last value as of then, if nobody else had changed the
// key: a quorum is asked to vouch for that. With one question a node does so for all that wait for it.
type reading struct {
	o     *operating
	group *register.Group
	known register.IdleState // as of then
	self  bool               // this node is one of the quorum
	able  uint64             // a bit for each other seat that may vouch
	asked uint64             // likewise for each that was asked; vouchers.mu guards it

	besides atomic.Uint64 // likewise for each that was asked since another one was late
	said    atomic.Uint64 // likewise for each that has vouched; and over
}

// over is in reading.said once it has ended, or another way was taken. There are at most 2 * ring.MaxReplicas seats, so it is none of theirs.
const over = 1 << 63

// vouchers are the other nodes that are asked to vouch.
type vouchers struct {
	mu sync.Mutex // guards what follows, and the vouchers
	of map[uint64]*voucher
}

// voucher is one of them.
type voucher struct {
	c       *Coordinator
	node    uint64
	open    []*question       // that are not answered, the earliest first
	waiting []*reading        // for the next one
	late    bool              // no answer came in time: nobody waits for one
	timer   coordinator.Timer // ends the patience with the earliest
}

// question is asked for many readings.
type question struct {
	since time.Time
	asked []*reading
}

// A node is asked the next question when it has answered one, or askEvery after the last: where it does not come to run for some milliseconds, what
// came meanwhile would wait for another round trip besides.
const (
	askEvery     = time.Millisecond
	maxQuestions = 16 // open at a time
)

// read returns the reading that the operation can be. nil: its proposer is to carry it out.
func (o *operating) read(group *register.Group) *reading {
	if o.op.Kind != register.Get || o.op.AllowUncommitted {
		return nil
	}
	c := o.c
	known, ok := c.proposers.known(o.key)
	if !ok || !known.UsableAt(group.Epoch) {
		return nil
	}
	r := &reading{o: o, group: group, known: known}
	cannot := c.down(group.Replicas)
	for i, s := range group.Replicas {
		if !r.known.HasPreemptCount(s.Node) {
			cannot |= 1 << i
		}
	}
	spare, _ := c.spare(group, cannot, (*peerstats.Peer).ReadP95)
	vouches := func(i int) bool { return (cannot|spare)&(1<<i) == 0 }
	if !group.Quorum(vouches) {
		return nil
	}
	for i, s := range group.Replicas {
		switch {
		case cannot&(1<<i) != 0:
		case s.Node == c.Self:
			r.self = vouches(i)
		default:
			r.able |= 1 << i
		}
	}
	r.asked = r.able &^ spare
	return r
}

// vouched takes what a node says to a question that was asked for a reading, among others, and then this one; zero: nothing, or not in time.
func (r *reading) vouched(node uint64, reply, own register.ConfirmReply) {
	self, seat := r.o.c.Self, uint64(1)<<r.group.Index(node)
	if !r.known.ConfirmedBy(node, reply) || r.self && !r.known.ConfirmedBy(self, own) {
		if r.besides.Load()&seat == 0 && r.said.Or(over)&over == 0 {
			r.o.submit(r.group)
		}
		return
	}
	said := r.said.Or(seat) | seat
	if r.group.Quorum(func(i int) bool { return said&(1<<i) != 0 || r.self && r.group.Replicas[i].Node == self }) && r.said.Or(over)&over == 0 {
		r.end()
	}
}

// end answers the Get, unless something has expired: that must be decided.
func (r *reading) end() {
	o := r.o
	now := o.c.opts.HLC.Tick()
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	result, ok := r.known.Read(now)
	if !ok {
		o.mu.Unlock()
		o.submit(r.group)
		return
	}
	result.Op = o.id
	o.end(newResult(result), nil)
}

// vouch has the nodes asked that are to vouch for a reading.
func (c *Coordinator) vouch(r *reading) {
	asked := r.asked // others may be added as soon as the first knows of it
	if self := c.Self; asked == 0 {
		c.Background(func() { c.askToVouch(self, func(own register.ConfirmReply) { r.vouched(self, own, own) }) })
		return
	}
	s := &c.vouchers
	for i, seat := range r.group.Replicas {
		if asked&(1<<i) == 0 {
			continue
		}
		s.mu.Lock()
		v := c.voucher(seat.Node)
		if v.late {
			if other, _ := r.another(); other != nil {
				v = other
			}
		}
		if v.late {
			s.mu.Unlock()
			none(seat.Node, r)
			continue
		}
		v.waiting = append(v.waiting, r)
		v.askNow()
	}
}

// voucher returns a node as one that is asked. vouchers.mu is held.
func (c *Coordinator) voucher(node uint64) *voucher {
	s := &c.vouchers
	v := s.of[node]
	if v == nil {
		v = &voucher{c: c, node: node}
		if s.of == nil {
			s.of = map[uint64]*voucher{}
		}
		s.of[node] = v
	}
	return v
}

// askNow asks for all that wait, unless it is too early. vouchers.mu is held, and released.
func (v *voucher) askNow() {
	n := len(v.open)
	if len(v.waiting) > 0 && (n == 0 || n < maxQuestions && v.c.Clock.Now().Sub(v.open[n-1].since) >= askEvery) {
		v.ask()
	} else {
		v.c.vouchers.mu.Unlock()
	}
}

// ask asks for all that wait. vouchers.mu is held, and released.
func (v *voucher) ask() {
	q := &question{since: v.c.Clock.Now(), asked: v.waiting}
	v.open, v.waiting = append(v.open, q), nil
	if len(v.open) == 1 {
		v.watch()
	}
	v.c.vouchers.mu.Unlock()
	v.c.askToVouch(v.node, func(reply register.ConfirmReply) { v.answered(q, reply) })
}

// watch sets the timer for when the node is late with the earliest question.
func (v *voucher) watch() {
	if left := v.untilLate(); v.timer == nil {
		v.timer = v.c.Clock.AfterFunc(left, v.tick)
	} else {
		v.timer.Reset(left)
	}
}

func (v *voucher) untilLate() time.Duration {
	usual := v.c.Peers.Get(v.node).ReadP95()
	return min(max(peerstats.MinHedgeDelay, peerstats.HedgeFactor*usual), peerstats.MaxHedgeDelay) - v.c.Clock.Now().Sub(v.open[0].since)
}

// answered takes the answer for all that a question was asked for; zero: there is none.
func (v *voucher) answered(q *question, reply register.ConfirmReply) {
	s := &v.c.vouchers
	s.mu.Lock()
	list := q.asked
	v.late = false
	if i := slices.Index(v.open, q); i >= 0 {
		if v.open = slices.Delete(v.open, i, i+1); len(v.open) == 0 {
			v.timer.Stop()
		} else if i == 0 {
			v.watch()
		}
	}
	if len(v.waiting) > 0 {
		v.ask()
	} else {
		s.mu.Unlock()
	}
	if reply == (register.ConfirmReply{}) || len(list) == 0 {
		none(v.node, list...)
		return
	}
	v.c.askToVouch(v.c.Self, func(own register.ConfirmReply) {
		for _, r := range list {
			r.vouched(v.node, reply, own)
		}
	})
}

// none is that a node vouches for none of a list.
func none(node uint64, list ...*reading) {
	for _, r := range list {
		r.vouched(node, register.ConfirmReply{}, register.ConfirmReply{})
	}
}

// tick has another node asked for what this one is late with, since that takes one question for all. In the end nobody waits for it any more.
func (v *voucher) tick() {
	c, s := v.c, &v.c.vouchers
	s.mu.Lock()
	switch {
	case len(v.open) == 0: // it has answered meanwhile
		s.mu.Unlock()
		return
	case v.untilLate() > 0: // likewise, and was asked again
		v.watch()
		s.mu.Unlock()
		return
	}
	c.Work.Add(1) // the answer that is open may come before the others are asked
	defer c.Work.Done()
	var list []*reading
	for _, q := range v.open {
		list = append(list, q.asked...)
	}
	list = append(list, v.waiting...)
	limit := peerstats.SlowThreshold(c.Peers.Get(v.node).ReadP99(), 0, c.ReplicaTimeout)
	left := limit - c.Clock.Now().Sub(v.open[0].since)
	if left <= 0 {
		v.open, v.waiting, v.late = nil, nil, true
		s.mu.Unlock()
		none(v.node, list...)
		return
	}
	ask := []*voucher{v} // who came last may be the last to come
	for _, r := range list {
		if other, seat := r.another(); other != nil {
			r.besides.Or(1 << seat)
			other.waiting = append(other.waiting, r)
			if !slices.Contains(ask, other) {
				ask = append(ask, other)
			}
		}
	}
	v.timer.Reset(min(left, peerstats.MinHedgeDelay))
	s.mu.Unlock()
	for _, v := range ask {
		s.mu.Lock()
		v.askNow()
	}
}

// another is one more node that may vouch, and its seat; nil: there is none, or no need. vouchers.mu is held.
func (r *reading) another() (v *voucher, seat int) {
	for i, s := range r.group.Replicas {
		if (r.able&^r.asked)&(1<<i) == 0 || r.said.Load()&over != 0 {
			continue
		}
		r.asked |= 1 << i
		if v := r.o.c.voucher(s.Node); !v.late {
			return v, i
		}
	}
	return nil, 0
}

// askToVouch asks a node to vouch for what it has promised to this one.
func (c *Coordinator) askToVouch(node uint64, done func(register.ConfirmReply)) {
	began := c.Clock.Now()
	question := register.Request{Kind: register.ConfirmRead, Ballot: register.Ballot{Node: c.Self, Incarnation: c.opts.Incarnation}}
	c.Work.Add(1)
	c.opts.Registers.StartStep(began.Add(c.ReplicaTimeout), node, nil, register.AppendRequest(nil, &question), func(body []byte, err error) {
		defer c.Work.Done()
		c.noteAnswer(node, began, err)
		var reply register.Reply
		if err == nil {
			reply, err = register.DecodeReply(body)
		}
		if err != nil {
			done(register.ConfirmReply{})
			return
		}
		c.Peers.Get(node).RecordRead(began, c.Clock.Now())
		done(reply.ConfirmReply())
	})
}
