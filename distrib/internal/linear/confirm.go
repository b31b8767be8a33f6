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

// pendingRead is a get that arrived while the key's proposer was idle. The proposer's cached value
// was then the latest one, unless another proposer had preempted it. The get completes once a
// quorum confirms that this had not happened. As with Raft's ReadIndex, one request to a node
// confirms all reads that are waiting for that node, whatever their keys.
//
// The bitmasks are indexed by position in group.
type pendingRead struct {
	o        *linearizableOp
	group    *register.Group
	state    register.IdleState // the proposer's state when the get arrived
	self     bool               // the local node is part of the quorum
	eligible uint64             // the peers that can confirm
	asked    uint64             // the peers chosen so far; guarded by confirmerTable.mu

	hedged    atomic.Uint64 // the peers asked because another one was slow
	confirmed atomic.Uint64 // the peers that have confirmed, and readFinished
}

// readFinished is set in pendingRead.confirmed once the read has completed or has fallen back to
// the proposer. A group has at most 2*ring.MaxReplicas members, so no peer uses this bit.
const readFinished = 1 << 63

// confirmerTable holds the readConfirmer of each peer.
type confirmerTable struct {
	mu     sync.Mutex // guards byNode and the confirmers in it
	byNode map[uint64]*readConfirmer
}

// readConfirmer batches the read confirmations that are sent to one peer.
type readConfirmer struct {
	c        *Coordinator
	node     uint64
	open     []*confirmRequest // unanswered requests, oldest first
	waiting  []*pendingRead    // reads for the next request
	timedOut bool              // the peer timed out, and new reads avoid it until it replies
	timer    coordinator.Timer // fires when the oldest request should be hedged
}

// confirmRequest is one ConfirmRead request and the reads that depend on it.
type confirmRequest struct {
	sentAt time.Time
	reads  []*pendingRead
}

// The next request is sent to a peer when it has answered one, or confirmInterval after the
// previous one. Without the second rule, a peer that pauses for a few milliseconds would cost the
// reads that arrive meanwhile an extra round trip.
const (
	confirmInterval = time.Millisecond
	maxOpenConfirms = 16 // the limit on unanswered requests per peer
)

// newPendingRead returns a pendingRead if o is a get that can be served from the idle proposer's
// state. It returns nil if o must be submitted to the proposer.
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

// handleConfirm handles a peer's reply, together with the local node's reply that was obtained
// after it. A zero reply means an error or a timeout. If the read is not confirmed, it falls back
// to the proposer, unless the peer was only asked as a hedge.
func (r *pendingRead) handleConfirm(node uint64, reply, own register.ConfirmReply) {
	self, bit := r.o.c.Self, uint64(1)<<r.group.Index(node)
	if !r.state.ConfirmedBy(node, reply) || (r.self && !r.state.ConfirmedBy(self, own)) {
		if r.hedged.Load()&bit == 0 && r.confirmed.Or(readFinished)&readFinished == 0 {
			r.o.submit(r.group)
		}
		return
	}
	confirmed := r.confirmed.Or(bit) | bit
	if r.group.Quorum(func(i int) bool { return confirmed&(1<<i) != 0 || (r.self && r.group.Replicas[i].Node == self) }) &&
		r.confirmed.Or(readFinished)&readFinished == 0 {
		r.finish()
	}
}

// finish completes the get from the cached value. If part of that value has expired, the get falls
// back to the proposer, because expiry must be decided by a Paxos round.
func (r *pendingRead) finish() {
	o := r.o
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	result, ok := r.state.Read(o.op.Earliest)
	if !ok {
		o.mu.Unlock()
		o.submit(r.group)
		return
	}
	result.Op = o.id
	o.finish(newResult(result), nil)
}

// confirmRead queues r with each peer that is to confirm it.
func (c *Coordinator) confirmRead(r *pendingRead) {
	asked := r.asked // copied, because hedging may add peers as soon as r is queued
	self := c.Self
	if asked == 0 {
		c.Background(func() { c.sendConfirm(self, func(own register.ConfirmReply) { r.handleConfirm(self, own, own) }) })
		return
	}
	s := &c.confirmers
	for i, owner := range r.group.Replicas {
		if asked&(1<<i) == 0 {
			continue
		}
		s.mu.Lock()
		v := c.confirmer(owner.Node)
		if v.timedOut {
			if other, _ := r.nextConfirmer(); other != nil {
				v = other
			}
		}
		if v.timedOut {
			s.mu.Unlock()
			failConfirms(owner.Node, r)
			continue
		}
		v.waiting = append(v.waiting, r)
		v.maybeSend()
	}
}

// confirmer returns the readConfirmer for node. The caller must hold confirmers.mu.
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

// maybeSend sends a request for the waiting reads, unless it is too soon after the previous one.
// The caller must hold confirmers.mu, which maybeSend releases.
func (v *readConfirmer) maybeSend() {
	n := len(v.open)
	if len(v.waiting) > 0 && (n == 0 || (n < maxOpenConfirms && v.c.Clock.Now().Sub(v.open[n-1].sentAt) >= confirmInterval)) {
		v.send()
	} else {
		v.c.confirmers.mu.Unlock()
	}
}

// send sends a request for the waiting reads. The caller must hold confirmers.mu, which send
// releases.
func (v *readConfirmer) send() {
	q := &confirmRequest{sentAt: v.c.Clock.Now(), reads: v.waiting}
	v.open, v.waiting = append(v.open, q), nil
	if len(v.open) == 1 {
		v.armTimer()
	}
	v.c.confirmers.mu.Unlock()
	v.c.sendConfirm(v.node, func(reply register.ConfirmReply) { v.handleReply(q, reply) })
}

// armTimer sets the timer to the hedge delay of the oldest open request.
func (v *readConfirmer) armTimer() {
	left := v.untilHedge()
	if v.timer == nil {
		v.timer = v.c.Clock.AfterFunc(left, v.onTimer)
	} else {
		v.timer.Reset(left)
	}
}

func (v *readConfirmer) untilHedge() time.Duration {
	estimate := v.c.Peers.Get(v.node).ReadP95()
	return min(max(peerstats.MinHedgeDelay, peerstats.HedgeFactor*estimate), peerstats.MaxHedgeDelay) - v.c.Clock.Now().Sub(v.open[0].sentAt)
}

// handleReply passes the peer's reply to the reads of q. A zero reply means that the request
// failed.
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

// failConfirms tells each of the reads that node has not confirmed it.
func failConfirms(node uint64, list ...*pendingRead) {
	for _, r := range list {
		r.handleConfirm(node, register.ConfirmReply{}, register.ConfirmReply{})
	}
}

// onTimer hedges the reads that are waiting for a slow peer by asking other peers too. This is
// cheap, because one request covers all of them. Once the peer's slow threshold has passed, the
// reads stop waiting for it.
func (v *readConfirmer) onTimer() {
	c, s := v.c, &v.c.confirmers
	s.mu.Lock()
	switch {
	case len(v.open) == 0: // the peer replied just in time
		s.mu.Unlock()
		return
	case v.untilHedge() > 0: // the peer replied, and a newer request is open
		v.armTimer()
		s.mu.Unlock()
		return
	}
	c.Work.Add(1) // the open request may complete before the hedges are sent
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
	// Flush this peer's waiting reads too, because no later read may arrive to do it.
	ask := []*readConfirmer{v}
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

// nextConfirmer chooses one more peer to confirm r, and returns its confirmer and its index in the
// group. It returns nil if no peer is left or r has finished. The caller must hold confirmers.mu.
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

// sendConfirm asks a node whether this node's proposers have been preempted there. On an error,
// done receives a zero reply.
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
