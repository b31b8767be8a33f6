package linear

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cambiumdb/cambium/distrib/internal/flow/peerstats"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

const (
	// retryDelay is the wait before a request is resent after a rejection or a transport error.
	retryDelay = 20 * time.Millisecond
	// maxRefusals is the number of consecutive rejections after which the proposer gives up on an
	// owner that it needs for a quorum.
	maxRefusals = 8
)

// paxosCall is the current round's request to one owner, including its retries.
type paxosCall struct {
	register.Send
	state       coordinator.State
	err         error // the error of the latest attempt
	open        bool
	held        bool // held back, because the other owners may suffice
	hedged      bool // was held back, and then sent because another owner was slow
	bypassed    bool // skipped or abandoned because the owner was in skipMask
	began       time.Time
	due         time.Time // when to send or resend the request
	checkAt     time.Time // when to check that the owner is not silent
	outstanding int       // attempts without a reply
	sent        bool      // a failed attempt may have reached the owner
	preempted   bool      // the owner has promised a higher ballot
	// refusals counts consecutive attempts that were rejected, or that failed in this node's store.
	refusals int
}

// planCalls records the proposer's requests in kp.calls, and queues in w those that are to be sent
// now. A new phase skips the owners in skipMask, and planCalls returns their requests as missing.
// Most requests go only to a quorum at first, and are held back from the other owners.
func (kp *keyProposer) planCalls(w *actions, list []register.Send) (missing []register.Send) {
	if len(list) == 0 {
		return nil
	}
	all := len(list) == len(kp.group.Replicas)
	late := kp.lateForPrepare()
	if all {
		kp.dropHeld()
		kp.calls = slices.Grow(kp.calls[:0], len(list))[:len(list)]
		clear(kp.calls)
		kp.piggybacked = register.Ballot{}
		if list[0].Request.Decided == kp.decided {
			kp.piggybacked = kp.decided
			if kp.skipped == 0 {
				kp.decided = register.Ballot{}
			}
			if !kp.piggybacked.Zero() {
				kp.announcingRound = list[0].Request.Ballot
			}
		} else {
			kp.noCommit = list[0].Request.Decided
		}
	}
	var skip, held uint64
	if all {
		skip = kp.skipMask()
	}
	var hedge time.Duration
	switch r := list[0].Request; {
	case !all:
	case r.Kind == register.Query && kp.piggybacked.Zero():
		held, hedge = kp.c.chooseHeldBack(&kp.group, kp.c.avoidMask(&kp.group), (*peerstats.Peer).ReadP95)
	case r.Kind == register.Prepare && kp.piggybacked.Zero():
		held, hedge = kp.c.chooseHeldBack(&kp.group, kp.c.avoidMask(&kp.group), (*peerstats.Peer).WriteP99)
	// The other owners get the value with the commit, which cannot carry an empty record.
	case r.Kind == register.Accept && len(r.Value.Record) > 0 && r.Value.Size() <= peerstats.MaxSampleBytes:
		held, hedge = kp.c.chooseHeldBack(&kp.group, kp.c.avoidMask(&kp.group), (*peerstats.Peer).WriteP99)
		if held != 0 && late != 0 { // do not wait again for the owner that has delayed the prepare
			held = late
		}
		held &^= kp.skipped
	}
	now := kp.c.Clock.Now()
	for _, s := range list {
		i := kp.index(s.Node)
		if skip&(1<<i) != 0 {
			kp.calls[i] = paxosCall{Send: s, state: coordinator.Down, err: coordinator.ErrDown, bypassed: true, began: now}
			missing = append(missing, s)
			kp.markMissed(s)
			continue
		}
		checkAt := now.Add(kp.c.pingInterval(s.Node))
		if held&(1<<i) != 0 {
			kp.calls[i] = paxosCall{Send: s, state: coordinator.NoAnswer, open: true, held: true, began: now, due: now.Add(hedge), checkAt: checkAt}
			continue
		}
		kp.calls[i] = paxosCall{
			Send: s, state: coordinator.NoAnswer, open: true, began: now, due: now.Add(kp.resendDelay(s)),
			checkAt: checkAt, outstanding: 1,
		}
		w.sends = append(w.sends, s)
	}
	return missing
}

// lateForPrepare returns a bitmask of the owners that have not acknowledged the latest request, if
// that is a prepare and had to be hedged.
func (kp *keyProposer) lateForPrepare() (late uint64) {
	if !slices.ContainsFunc(kp.calls, func(c paxosCall) bool { return c.hedged && c.Request.Kind == register.Prepare }) {
		return 0
	}
	for i := range kp.calls {
		if kp.calls[i].state != coordinator.Acknowledged && kp.calls[i].Node != kp.c.Self {
			late |= 1 << i
		}
	}
	return late
}

// chooseHeldBack picks a quorum among the owners that are not in excluded. It returns a bitmask of
// the remaining such owners, which need not be asked at first. hedge is how long to wait before
// asking them, based on the latency estimate of the quorum's slowest member.
func (c *Coordinator) chooseHeldBack(group *register.Group, excluded uint64, estimate func(*peerstats.Peer) time.Duration) (bits uint64, hedge time.Duration) {
	hedge = peerstats.MinHedgeDelay
	var buf [2 * ring.MaxReplicas]ring.Replica
	owners := append(buf[:0], group.Replicas...)
	c.Peers.SortForReads(c.Self, owners)
	var asked uint64
	for _, s := range owners {
		switch i := group.Index(s.Node); {
		case excluded&(1<<i) != 0:
		case group.Quorum(func(i int) bool { return asked&(1<<i) != 0 }):
			bits |= 1 << i
		default:
			asked |= 1 << i
			hedge = max(hedge, estimate(c.Peers.Get(s.Node)))
		}
	}
	return bits, min(hedge, peerstats.MaxHedgeDelay)
}

// sendHeldIfNeeded sends the held-back requests if all other calls have ended without completing
// the round. If the round is complete, it drops them.
func (kp *keyProposer) sendHeldIfNeeded(w *actions) {
	if !slices.ContainsFunc(kp.calls, func(c paxosCall) bool { return c.held }) {
		return
	}
	waits := slices.ContainsFunc(kp.calls, func(c paxosCall) bool { return c.open && !c.held })
	for i := range kp.calls {
		switch call := &kp.calls[i]; {
		case !call.held:
		case !kp.p.Awaits(call.Node, call.Request):
			kp.dropHeld()
			return
		case !waits:
			kp.queueSend(w, call)
		}
	}
}

// dropHeld discards the held-back requests of the round. If a value was decided without their
// owners, a later commit sends it to them.
func (kp *keyProposer) dropHeld() {
	for i := range kp.calls {
		call := &kp.calls[i]
		if !call.held {
			continue
		}
		call.open, call.held = false, false
		switch {
		case call.Request.Kind != register.Accept:
		case kp.decided == call.Request.Ballot:
			kp.skipped, kp.skippedAccept = kp.skipped|1<<i, call.Request
		case kp.decided.Zero(): // the owner has also missed the piggybacked decision
			kp.decided = kp.piggybacked
		}
	}
}

// queueSend queues an open call to be sent or resent.
func (kp *keyProposer) queueSend(w *actions, call *paxosCall) {
	call.held = false
	call.outstanding++
	call.due = kp.c.Clock.Now().Add(kp.resendDelay(call.Send))
	w.sends = append(w.sends, call.Send)
}

func (kp *keyProposer) index(node uint64) int { return kp.group.Index(node) }

// timeout returns the longest wait for the reply to s.
func (kp *keyProposer) timeout(s register.Send) time.Duration {
	return kp.c.TimeoutFor(coordinator.ValueBytes(s.Request.Value.Record))
}

// resendDelay returns how long to wait for a reply before assuming that s was lost and resending
// it. The delay grows with the read latency, because duplicates would add to an owner's overload.
// It ignores the write latency, because a slow disk needs the remaining time for a second attempt.
func (kp *keyProposer) resendDelay(s register.Send) time.Duration {
	limit := kp.timeout(s)
	return max(limit/4, peerstats.SlowThreshold(kp.c.Peers.Get(s.Node).ReadP95(), kp.p.Size(), limit))
}

// hasOpenCalls reports whether any call awaits a reply. Even a call that no operation depends on
// keeps the proposer active, because the timer must still handle it.
func (kp *keyProposer) hasOpenCalls() bool {
	return slices.ContainsFunc(kp.calls, func(c paxosCall) bool { return c.open })
}

// send sends requests. It encodes a request only once for all its recipients.
func (kp *keyProposer) send(list []register.Send) {
	c := kp.c
	began := c.Clock.Now()
	var last []byte
	for i, s := range list {
		if i == 0 || s.Request != list[i-1].Request {
			last = register.AppendRequest(nil, s.Request)
		}
		c.Work.Add(1)
		body := last
		switch {
		case s.Node != c.Self:
			kp.startCall(s, began, body)
		case kp.inLocalCall.CompareAndSwap(false, true):
			kp.startCall(s, began, body)
			kp.inLocalCall.Store(false)
		default:
			c.Go(func() { kp.startCall(s, began, body) })
		}
	}
}

func (kp *keyProposer) startCall(s register.Send, began time.Time, body []byte) {
	kp.c.opts.Registers.StartStep(began.Add(kp.timeout(s)), s.Node, kp.key, body, func(reply []byte, err error) {
		defer kp.c.Work.Done()
		kp.handleReply(s, began, reply, err)
	})
}

// handleReply handles an owner's reply or error.
func (kp *keyProposer) handleReply(s register.Send, began time.Time, body []byte, err error) {
	c := kp.c
	c.observeRegisterReply(s.Node, began, err)
	var reply register.Reply
	if err == nil {
		reply, err = register.DecodeReply(body)
	}
	w := actions{notifyInline: err == nil && s.Node != c.Self}
	kp.mu.Lock()
	kp.followUpDecision(s, &reply, err)
	if kp.ended {
		kp.mu.Unlock()
		return
	}
	index := kp.index(s.Node)
	wasSkipped := index >= 0 && kp.skipped&(1<<index) != 0
	if err != nil {
		kp.handleError(&w, s, err)
		kp.unlockAndRun(&w)
		return
	}
	if wasSkipped && reply.Accepted.Compare(kp.skippedAccept.Ballot) >= 0 {
		kp.skipped &^= 1 << index
	}
	l := c.Peers.Get(s.Node)
	if s.Request.Kind == register.Query {
		l.RecordRead(began, c.Clock.Now())
	} else {
		l.RecordWrite(began, c.Clock.Now())
	}
	if call := kp.findCall(s); call != nil {
		if call.bypassed { // the reply is late, but still counts
			call.bypassed = false
			kp.mutable().AwaitAgain(s.Node, s.Request)
		}
		call.open, call.state, call.err = false, coordinator.Acknowledged, nil
		if !reply.OK {
			call.preempted = true
			call.state, call.err = coordinator.Refused, fmt.Errorf("promised the higher ballot %v: %w", reply.Promised, core.ErrRefused)
		}
	}
	now := c.opts.HLC.Tick(reply.Promised.Time, reply.Accepted.Time)
	kp.applyEffects(&w, now, kp.mutable().HandleReply(now, s.Node, &reply))
	kp.unlockAndRun(&w)
}

// followUpDecision keeps the owners' records from diverging over the decision in s. If the owner
// may have missed its announcement, a commit follows, or a repair if the round is over.
func (kp *keyProposer) followUpDecision(s register.Send, reply *register.Reply, err error) {
	decided := s.Request.Decided
	if s.Request.Ballot != kp.announcingRound {
		mayHaveLearned := reply.Learned || (err != nil && !errors.Is(err, core.ErrRefused) && !decided.Zero())
		if mayHaveLearned && decided == kp.noCommit {
			kp.c.MarkDirtyAsync(kp.key)
		}
		return
	}
	// An owner that accepts the round's value learns a later decision instead. After a rejection,
	// that decision may never come.
	switch {
	case err == nil && reply.OK && (reply.Accepted == decided || reply.Accepted == s.Request.Ballot):
	case kp.ended || kp.findCall(s) == nil:
		kp.c.MarkDirtyAsync(kp.key)
	default:
		kp.decided = cmp.Or(kp.decided, decided)
	}
}

// observeRegisterReply reports the result of a Paxos request to the failure detector. A timeout
// counts only if the node has sent no reply since began.
func (c *Coordinator) observeRegisterReply(node uint64, began time.Time, err error) {
	if errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, core.ErrRefused) && c.Peers.Get(node).SilentSince(began) {
		c.ReportUnresponsive([]uint64{node})
	}
	c.ObserveReply(node, err)
}

// findCall returns the call for s, or nil if a later request has replaced it.
func (kp *keyProposer) findCall(s register.Send) *paxosCall {
	for i := range kp.calls {
		if kp.calls[i].Send == s {
			return &kp.calls[i]
		}
	}
	return nil
}

// handleError handles a request that failed. It schedules a retry, unless the owner is unreachable
// or a retry is pointless.
func (kp *keyProposer) handleError(w *actions, s register.Send, err error) {
	call := kp.findCall(s)
	if call == nil || !call.open {
		return
	}
	now := kp.c.Clock.Now()
	call.outstanding--
	call.err, call.state = err, coordinator.NoAnswer
	switch {
	case errors.Is(err, core.ErrUnreachable), errors.Is(err, core.ErrRecordTooLarge):
		call.state = coordinator.Refused
		kp.abandonCall(w, call)
		return
	case errors.Is(err, core.ErrDiskFull) && kp.needsReserve(s.Request):
		again := *s.Request
		again.UseReserve = true
		call.sent = call.sent || call.outstanding > 0 // findCall will not match those attempts
		call.Request, call.state, call.refusals, call.outstanding = &again, coordinator.Refused, 0, 0
	case errors.Is(err, core.ErrRefused):
		call.state = coordinator.Refused
		call.refusals++
	case s.Node == kp.c.Self: // the store has failed, possibly after it applied the request
		call.sent = true
		call.refusals++
	default:
		call.sent, call.refusals = true, 0
	}
	// A duplicate expires while the link is still carrying the original.
	inTransit := call.outstanding > 0 && kp.c.Congested(s.Node)
	if (now.Sub(call.began) >= kp.timeout(s) && !inTransit) || !kp.p.Awaits(s.Node, s.Request) || (call.refusals > 0 && !kp.worthRetrying(call)) {
		kp.abandonCall(w, call)
		return
	}
	if call.outstanding == 0 { // an overloaded owner may still answer the attempt in flight
		call.due = now.Add(retryDelay)
	}
}

// needsReserve reports whether to repeat r with UseReserve. A transaction that has stored its
// intents must be able to end, or its keys would stay held. The full owners keep their reserves if
// the others are likely to form a quorum. An overdue owner may have a hung disk.
func (kp *keyProposer) needsReserve(r *register.Request) bool {
	if r.UseReserve || r.Intends || (!r.Resolves && !core.IsSlot(kp.key)) {
		return false
	}
	answered, _ := kp.callMasks()
	return !kp.group.Quorum(func(i int) bool {
		c := &kp.calls[i]
		isExpected := c.open && (c.err == nil || c.Request.UseReserve) && kp.c.Clock.Now().Sub(c.began) < kp.resendDelay(c.Send)
		return answered&(1<<i) != 0 || isExpected
	})
}

// markMissed marks the key dirty if the lost request s carried a value or a decision. The owner's
// record may otherwise stay stale.
func (kp *keyProposer) markMissed(s register.Send) {
	if s.Request.Kind == register.Accept || !kp.piggybacked.Zero() {
		kp.c.MarkDirtyAsync(kp.key)
	}
}

// worthRetrying reports whether to retry a call that its owner has rejected. It returns false if a
// quorum has replied without that owner. It also returns false if the owner has reached maxRefusals
// and no quorum is possible without the owners that have.
func (kp *keyProposer) worthRetrying(call *paxosCall) bool {
	answered, _ := kp.callMasks()
	if kp.group.Quorum(func(i int) bool { return answered&(1<<i) != 0 }) {
		return false
	}
	return call.refusals < maxRefusals || kp.group.Quorum(func(i int) bool {
		c := &kp.calls[i]
		return answered&(1<<i) != 0 || (c.open && c.refusals < maxRefusals)
	})
}

// callMasks returns bitmasks of the owners whose calls have ended. An owner has answered if it has
// acknowledged or preempted its call. A bypassed call has not failed, because it can be reopened.
func (kp *keyProposer) callMasks() (answered, failed uint64) {
	for i := range kp.calls {
		switch c := &kp.calls[i]; {
		case c.open, c.bypassed, c.Request == nil:
		case c.state == coordinator.Acknowledged, c.preempted:
			answered |= 1 << i
		default:
			failed |= 1 << i
		}
	}
	return answered, failed
}

// reopenCalls sends the bypassed calls whose owners have left skipMask. Such an owner has
// recovered, or the phase cannot end without it.
func (kp *keyProposer) reopenCalls(w *actions) {
	for i := range kp.calls {
		call := &kp.calls[i]
		if !call.bypassed || kp.skipMask()&(1<<i) != 0 {
			continue
		}
		now := kp.c.Clock.Now()
		if now.Sub(call.began) < kp.timeout(call.Send) && kp.mutable().AwaitAgain(call.Node, call.Request) {
			*call = paxosCall{
				Send: call.Send, state: coordinator.NoAnswer, open: true, began: call.began, checkAt: now.Add(kp.c.pingInterval(call.Node)),
				outstanding: call.outstanding, sent: call.sent || call.outstanding > 0,
			}
			kp.queueSend(w, call)
		}
	}
}

// abandonCall stops waiting for a call, and tells the proposer that no reply will come.
func (kp *keyProposer) abandonCall(w *actions, call *paxosCall) {
	call.open = false
	kp.reopenCalls(w) // first, or the proposer could find that no quorum is possible
	kp.markMissed(call.Send)
	s, sent, now := call.Send, call.sent || call.outstanding > 0, kp.c.opts.HLC.Tick()
	kp.applyEffects(w, now, kp.mutable().HandleNoReply(now, s.Node, s.Request, sent))
}
