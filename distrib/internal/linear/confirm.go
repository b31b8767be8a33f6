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

// pendingRead is a Get of a key whose proposer rested when it came. What that one knew is the last value as of then, if nobody else had changed the
// key: a quorum is asked to vouch for that. With one question a node does so for all that wait for it.
type pendingRead struct {
	o        *linearizableOp
	group    *register.Group
	state    register.IdleState // as of then
	self     bool               // this node is one of the quorum
	eligible uint64             // a bit for each other seat that may vouch
	asked    uint64             // likewise for each that was asked; vouchers.mu guards it

	hedged    atomic.Uint64 // likewise for each that was asked since another one was late
	confirmed atomic.Uint64 // likewise for each that has vouched; and over
}

// readFinished is in reading.said once it has ended, or another way was taken. There are at most 2 * ring.MaxReplicas seats, so it is none of theirs.
const readFinished = 1 << 63

// confirmerTable are the other nodes that are asked to vouch.
type confirmerTable struct {
	mu     sync.Mutex // guards what follows, and the vouchers
	byNode map[uint64]*readConfirmer
}

// readConfirmer is one of them.
type readConfirmer struct {
	c        *Coordinator
	node     uint64
	open     []*confirmRequest // that are not answered, the earliest first
	waiting  []*pendingRead    // for the next one
	timedOut bool              // no answer came in time: nobody waits for one
	timer    coordinator.Timer // ends the patience with the earliest
}

// confirmRequest is asked for many readings.
type confirmRequest struct {
	sentAt time.Time
	reads  []*pendingRead
}

// A node is asked the next question when it has answered one, or askEvery after the last: where it does not come to run for some milliseconds, what
// came meanwhile would wait for another round trip besides.
const (
	confirmInterval = time.Millisecond
	maxOpenConfirms = 16 // open at a time
)

// newPendingRead returns the reading that the operation can be. nil: its proposer is to carry it out.
func (o *linearizableOp) newPendingRead(group *register.Group) *pendingRead {
	if o.op.Kind != register.Get || o.op.AllowUncommitted {
		return nil
	}
	c := o.c
	state, ok := c.proposers.idleState(o.key)
	if !ok || !state.UsableAt(group.Epoch) {
		return nil
	}
	r := &pendingRead{o: o, group: group, state: state}
	excluded := c.downMask(group.Replicas)
	for i, s := range group.Replicas {
		if !r.state.HasPreemptCount(s.Node) {
			excluded |= 1 << i
		}
	}
	held, _ := c.chooseHeldBack(group, excluded, (*peerstats.Peer).ReadP95)
	confirms := func(i int) bool { return (excluded|held)&(1<<i) == 0 }
	if !group.Quorum(confirms) {
		return nil
	}
	for i, s := range group.Replicas {
		switch {
		case excluded&(1<<i) != 0:
		case s.Node == c.Self:
			r.self = confirms(i)
		default:
			r.eligible |= 1 << i
		}
	}
	r.asked = r.eligible &^ held
	return r
}

// handleConfirm takes what a node says to a question that was asked for a reading, among others, and then this one; zero: nothing, or not in time.
func (r *pendingRead) handleConfirm(node uint64, reply, own register.ConfirmReply) {
	self, bit := r.o.c.Self, uint64(1)<<r.group.Index(node)
	if !r.state.ConfirmedBy(node, reply) || r.self && !r.state.ConfirmedBy(self, own) {
		if r.hedged.Load()&bit == 0 && r.confirmed.Or(readFinished)&readFinished == 0 {
			r.o.submit(r.group)
		}
		return
	}
	confirmed := r.confirmed.Or(bit) | bit
	if r.group.Quorum(func(i int) bool { return confirmed&(1<<i) != 0 || r.self && r.group.Replicas[i].Node == self }) && r.confirmed.Or(readFinished)&readFinished == 0 {
		r.finish()
	}
}

// finish answers the Get, unless something has expired: that must be decided.
func (r *pendingRead) finish() {
	o := r.o
	now := o.c.opts.HLC.Tick()
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	result, ok := r.state.Read(now)
	if !ok {
		o.mu.Unlock()
		o.submit(r.group)
		return
	}
	result.Op = o.id
	o.finish(newResult(result), nil)
}

// confirmRead has the nodes asked that are to vouch for a reading.
func (c *Coordinator) confirmRead(r *pendingRead) {
	asked := r.asked // others may be added as soon as the first knows of it
	if self := c.Self; asked == 0 {
		c.Background(func() { c.sendConfirm(self, func(own register.ConfirmReply) { r.handleConfirm(self, own, own) }) })
		return
	}
	s := &c.confirmers
	for i, index := range r.group.Replicas {
		if asked&(1<<i) == 0 {
			continue
		}
		s.mu.Lock()
		v := c.confirmer(index.Node)
		if v.timedOut {
			if other, _ := r.nextConfirmer(); other != nil {
				v = other
			}
		}
		if v.timedOut {
			s.mu.Unlock()
			failConfirms(index.Node, r)
			continue
		}
		v.waiting = append(v.waiting, r)
		v.maybeSend()
	}
}

// confirmer returns a node as one that is asked. vouchers.mu is held.
func (c *Coordinator) confirmer(node uint64) *readConfirmer {
	s := &c.confirmers
	v := s.byNode[node]
	if v == nil {
		v = &readConfirmer{c: c, node: node}
		if s.byNode == nil {
			s.byNode = map[uint64]*readConfirmer{}
		}
		s.byNode[node] = v
	}
	return v
}

// maybeSend asks for all that wait, unless it is too early. vouchers.mu is held, and released.
func (v *readConfirmer) maybeSend() {
	n := len(v.open)
	if len(v.waiting) > 0 && (n == 0 || n < maxOpenConfirms && v.c.Clock.Now().Sub(v.open[n-1].sentAt) >= confirmInterval) {
		v.send()
	} else {
		v.c.confirmers.mu.Unlock()
	}
}

// send asks for all that wait. vouchers.mu is held, and released.
func (v *readConfirmer) send() {
	q := &confirmRequest{sentAt: v.c.Clock.Now(), reads: v.waiting}
	v.open, v.waiting = append(v.open, q), nil
	if len(v.open) == 1 {
		v.armTimer()
	}
	v.c.confirmers.mu.Unlock()
	v.c.sendConfirm(v.node, func(reply register.ConfirmReply) { v.handleReply(q, reply) })
}

// armTimer sets the timer for when the node is late with the earliest question.
func (v *readConfirmer) armTimer() {
	if left := v.untilHedge(); v.timer == nil {
		v.timer = v.c.Clock.AfterFunc(left, v.onTimer)
	} else {
		v.timer.Reset(left)
	}
}

func (v *readConfirmer) untilHedge() time.Duration {
	estimate := v.c.Peers.Get(v.node).ReadP95()
	return min(max(peerstats.MinHedgeDelay, peerstats.HedgeFactor*estimate), peerstats.MaxHedgeDelay) - v.c.Clock.Now().Sub(v.open[0].sentAt)
}

// handleReply takes the answer for all that a question was asked for; zero: there is none.
func (v *readConfirmer) handleReply(q *confirmRequest, reply register.ConfirmReply) {
	s := &v.c.confirmers
	s.mu.Lock()
	list := q.reads
	v.timedOut = false
	if i := slices.Index(v.open, q); i >= 0 {
		if v.open = slices.Delete(v.open, i, i+1); len(v.open) == 0 {
			v.timer.Stop()
		} else if i == 0 {
			v.armTimer()
		}
	}
	if len(v.waiting) > 0 {
		v.send()
	} else {
		s.mu.Unlock()
	}
	if reply == (register.ConfirmReply{}) || len(list) == 0 {
		failConfirms(v.node, list...)
		return
	}
	v.c.sendConfirm(v.c.Self, func(own register.ConfirmReply) {
		for _, r := range list {
			r.handleConfirm(v.node, reply, own)
		}
	})
}

// failConfirms is that a node vouches for none of a list.
func failConfirms(node uint64, list ...*pendingRead) {
	for _, r := range list {
		r.handleConfirm(node, register.ConfirmReply{}, register.ConfirmReply{})
	}
}

// onTimer has another node asked for what this one is late with, since that takes one question for all. In the end nobody waits for it any more.
func (v *readConfirmer) onTimer() {
	c, s := v.c, &v.c.confirmers
	s.mu.Lock()
	switch {
	case len(v.open) == 0: // it has answered meanwhile
		s.mu.Unlock()
		return
	case v.untilHedge() > 0: // likewise, and was asked again
		v.armTimer()
		s.mu.Unlock()
		return
	}
	c.Work.Add(1) // the answer that is open may come before the others are asked
	defer c.Work.Done()
	var list []*pendingRead
	for _, q := range v.open {
		list = append(list, q.reads...)
	}
	list = append(list, v.waiting...)
	limit := peerstats.SlowThreshold(c.Peers.Get(v.node).ReadP99(), 0, c.ReplicaTimeout)
	left := limit - c.Clock.Now().Sub(v.open[0].sentAt)
	if left <= 0 {
		v.open, v.waiting, v.timedOut = nil, nil, true
		s.mu.Unlock()
		failConfirms(v.node, list...)
		return
	}
	ask := []*readConfirmer{v} // who came last may be the last to come
	for _, r := range list {
		if other, index := r.nextConfirmer(); other != nil {
			r.hedged.Or(1 << index)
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
		v.maybeSend()
	}
}

// nextConfirmer is one more node that may vouch, and its seat; nil: there is none, or no need. vouchers.mu is held.
func (r *pendingRead) nextConfirmer() (v *readConfirmer, index int) {
	for i, s := range r.group.Replicas {
		if (r.eligible&^r.asked)&(1<<i) == 0 || r.confirmed.Load()&readFinished != 0 {
			continue
		}
		r.asked |= 1 << i
		if v := r.o.c.confirmer(s.Node); !v.timedOut {
			return v, i
		}
	}
	return nil, 0
}

// sendConfirm asks a node to vouch for what it has promised to this one.
func (c *Coordinator) sendConfirm(node uint64, done func(register.ConfirmReply)) {
	began := c.Clock.Now()
	request := register.Request{Kind: register.ConfirmRead, Ballot: register.Ballot{Node: c.Self, Incarnation: c.opts.Incarnation}}
	c.Work.Add(1)
	c.opts.Registers.StartStep(began.Add(c.ReplicaTimeout), node, nil, register.AppendRequest(nil, &request), func(body []byte, err error) {
		defer c.Work.Done()
		c.observeRegisterReply(node, began, err)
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
