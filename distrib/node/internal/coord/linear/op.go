package linear

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/flow/admission"
	"github.com/cambiumdb/cambium/distrib/internal/model/core"
	"github.com/cambiumdb/cambium/distrib/internal/model/register"
	"github.com/cambiumdb/cambium/distrib/internal/model/ring"
	"github.com/cambiumdb/cambium/distrib/internal/model/vclock"
	"github.com/cambiumdb/cambium/distrib/node/internal/coord/coordinator"
)

// Result is the result of an operation that the register has executed. Verdict reports whether a
// write was applied. The caller must not modify Record.
type Result struct {
	register.Result
	// Context is the causal context of Record. It is empty if Verdict is register.Uncommitted.
	Context vclock.Clock
}

func newResult(r register.Result) *Result {
	o := &Result{Result: r}
	if r.Verdict != register.Uncommitted {
		o.Context = vclock.Context(r.Record)
	}
	return o
}

var (
	// ErrCancelled is wrapped by an error whose Failed outcome is final: neither this attempt nor
	// any other with the same operation ID will be applied.
	ErrCancelled = errors.New("the operation was aborted by a status query or by the rejection of another attempt, and will never be applied")
	// ErrHistoryExpired is wrapped by an error whose Unknown outcome is final: the register no
	// longer remembers whether an earlier attempt was applied.
	ErrHistoryExpired = errors.New("cannot tell whether an earlier attempt was applied, " +
		"because the key has had too many later writes or may have been reaped")
	// ErrTooLarge is wrapped by the error of an operation that would leave the key with more than
	// register.MaxBytes.
	ErrTooLarge = fmt.Errorf("the key's siblings exceed the %d MiB that a linearizable operation can handle: "+
		"overwrite or delete the key without a context, at level quorum",
		core.MaxStoreValueBytes>>20)
	// errHistoryFull is wrapped by the error of a write for which the register has no room.
	errHistoryFull = admission.Overloaded(admission.KeyHistory, register.MaxHistory, register.HistoryWindow)
	// errStopping rejects a forwarded operation after Close.
	errStopping = errors.New("the node is shutting down")
	// errIncomplete rejects a forwarded operation; see dispatch.
	errIncomplete = errors.New("the node is restoring its replica of the key, and cannot reach another owner")
	// errNoRegisters rejects every operation if Options.Registers is nil.
	errNoRegisters = errors.New("linearizable operations are not configured on this node")
)

// Operate executes a linearizable operation. It generates the ID and the Since of a write that has
// no ID. If the operation was admitted but not executed, or its outcome is unknown, the error is a
// *coordinator.Error.
func (c *Coordinator) Operate(ctx context.Context, key []byte, op register.Operation) (*Result, error) {
	return coordinator.Await(ctx, func(done func(*Result, error)) func(error) { return c.StartOperate(ctx, key, op, done) })
}

// StartOperate is the non-blocking form of Operate. It calls done exactly once, possibly before it
// returns, and done must not block. Calling cancel ends the wait: done then receives an error that
// wraps cause, unless the operation has already completed.
//
// StartOperate does not watch ctx, so the caller must call cancel when ctx ends. A node to which
// the operation is forwarded drops it at the deadline of ctx.
func (c *Coordinator) StartOperate(ctx context.Context, key []byte, op register.Operation, done func(*Result, error)) (cancel func(cause error)) {
	return c.startOperate(ctx, key, op, fromClient, done)
}

// StartAdmitted is like StartOperate, for a step of a quorum operation that has already been
// admitted. Admission control counts only a large record that it fetches from another node. The
// deadline of ctx does not apply.
func (c *Coordinator) StartAdmitted(ctx context.Context, key []byte, op register.Operation, done func(*Result, error)) (cancel func(cause error)) {
	return c.startOperate(context.WithoutCancel(ctx), key, op, fromQuorum, done)
}

// origin identifies where an operation came from.
type origin uint8

const (
	fromClient origin = iota
	fromPeer          // forwarded by another node
	fromQuorum        // part of a quorum operation that is already admitted
)

func (c *Coordinator) startOperate(ctx context.Context, key []byte, op register.Operation, from origin, done func(*Result, error)) (cancel func(cause error)) {
	op.Continuation = admission.IsContinuation(ctx)
	o, err := c.newOp(key, op, from)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	o.notify = done
	o.deadline, _ = ctx.Deadline()
	o.route()
	return o.cancel
}

// linearizableOp is a linearizable operation in flight. It is with the local proposer or with a
// peer, and earlier peers may still have it too. The register's history of operation IDs ensures
// that it is applied at most once.
type linearizableOp struct {
	c        *Coordinator
	key      []byte
	token    ring.Token
	op       register.Operation // op.ID identifies the operation to the proposer
	id       distrib.OpID       // the ID that is reported to the client
	sequence core.Sequence      // the source of the ID, if this node has generated it
	began    time.Time
	deadline time.Time // zero if the caller has none
	from     origin
	bytes    int // the size counted by admit
	notify   func(*Result, error)

	slot, allowance admission.Slot
	permit          admission.Permit // only for a forwarded operation

	mu          sync.Mutex // guards the fields below
	ended       bool
	recordBytes int               // the size of the key's record, as far as this node knows
	extraBytes  int               // the size counted by admitWithheld
	extraSlot   admission.Slot    // holds extraBytes
	proposer    *keyProposer      // the local proposer that has the operation, if any
	forwards    int               // the number of times that the operation has been forwarded
	forwarding  *forwarding       // the forwarding that the operation is waiting for, if any
	inDoubt     int               // forwardings that may have applied the operation, or may still do so
	failedAt    []uint64          // the peers that could not execute the operation
	cancelCause error             // set by cancel
	expiry      coordinator.Timer // nil unless a peer has forwarded the operation
}

// newOp validates and admits an operation.
func (c *Coordinator) newOp(key []byte, op register.Operation, from origin) (*linearizableOp, error) {
	o := &linearizableOp{c: c, key: key, op: op, id: op.ID, from: from, bytes: len(key) + len(op.Value.Data)}
	err := distrib.CheckKey(key)
	if !core.IsSlot(key) {
		err = errors.Join(err, distrib.CheckValue(op.Value.Data))
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", o.verb(), err)
	}
	if c.opts.Registers == nil {
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, errNoRegisters)
	}
	switch {
	case op.Kind != register.Put && op.Kind != register.OpStatus: // it can run any number of times
		o.op.ID = c.proposers.nextLocalID()
	case op.Kind == register.OpStatus && op.ID == (distrib.OpID{}):
		return nil, fmt.Errorf("%s %q: the operation ID is missing", o.verb(), key)
	}
	// The operation must execute at a timestamp later than Since. A Resolve already carries its
	// commit timestamp, so a rejected Since must not fail it.
	if err := c.opts.HLC.Observe(op.Since); err != nil && op.Kind != register.Resolve {
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, err)
	}
	if err := o.admit(); err != nil {
		o.release(admission.Ignored)
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, err)
	}
	o.token, o.began = ring.TokenOf(key), c.Clock.Now()
	if from != fromPeer { // the transport has already copied a forwarded value
		o.op.Value.Data = bytes.Clone(op.Value.Data) // the proposer keeps the value
	}
	// A caller's ID keeps the caller's Since. With a new one, a delayed attempt could be applied
	// again after the history has evicted the write.
	if o.op.ID == (distrib.OpID{}) {
		o.sequence = c.sequences.Get(key)
		o.id = o.sequence.Next()
		o.op.ID, o.op.Since = o.id, c.opts.HLC.Tick()
	}
	if from == fromPeer && !c.beginForwarded() {
		o.release(admission.Ignored)
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, errStopping)
	}
	if from != fromPeer {
		c.Work.Add(1)
	}
	return o, nil
}

// isWrite reports whether the operation can change the key, and so can have an unknown outcome.
func (o *linearizableOp) isWrite() bool { return o.op.Kind == register.Put }

// verb returns the name of the operation for error messages.
func (o *linearizableOp) verb() string {
	switch {
	case o.op.Kind == register.Get, o.op.Kind == register.Barrier:
		return "linearizable get"
	case o.op.Kind == register.OpStatus:
		return "resolve"
	case o.op.Txn != nil:
		return "transaction"
	case o.op.If != register.Always:
		return "compare and swap"
	case o.op.Value.Deleted:
		return "linearizable delete"
	}
	return "linearizable put"
}

// groupOf returns the current owners of token.
func (c *Coordinator) groupOf(token ring.Token) register.Group {
	view, release := c.View()
	defer release()
	return register.Group{
		Epoch: view.Epoch(), Floor: view.Floor(),
		Replicas: view.AppendReplicas(make([]ring.Replica, 0, ring.DefaultReplicas), token),
	}
}

// route dispatches the operation. If no quorum of owners is marked up, it first probes the others.
func (o *linearizableOp) route() {
	group := o.c.groupOf(o.token)
	avoid := o.c.avoidMask(&group)
	if avoid != 0 && !hasQuorumWithout(&group, avoid) {
		o.probeOwners(&group, avoid)
		return
	}
	o.dispatch(&group, avoid)
}

// dispatch forwards the operation to the first owner that is not in the mask avoid, does not have
// a wrong clock and has not failed it. It executes the operation locally if that owner is this
// node, or if there is none.
//
// This node skips itself during a detour to an earlier owner. It also skips itself if its replica
// is incomplete and it cannot reach a quorum of other owners. Its prepares would only preempt the
// owners that have a quorum. In that case it refuses forwarded operations, so that all senders
// choose the same owner.
func (o *linearizableOp) dispatch(group *register.Group, avoid uint64) {
	skipSelf := o.c.needsIncompleteAcceptor(group, o.token, avoid)
	o.mu.Lock()
	if skipSelf && o.from == fromPeer && !o.ended {
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, errIncomplete))
		return
	}
	for i, s := range group.Replicas {
		switch {
		case o.c.opts.Time.Skewed(s.Node):
		case s.Node == o.c.Self && !skipSelf && avoid&(1<<i) == 0:
			o.executeLocally(group)
			return
		case avoid&(1<<i) != 0:
			skipSelf = skipSelf || (o.from != fromPeer && o.c.detours.active(s.Node, o.c.Clock.Now()))
		case s.Node != o.c.Self && o.mayForwardTo(s.Node):
			o.forward(s.Node)
			return
		}
	}
	o.executeLocally(group)
}

// probeOwners probes the owners that are marked down. It dispatches the operation as soon as a
// quorum is reachable, and fails it if the probes end without one.
func (o *linearizableOp) probeOwners(group *register.Group, down uint64) {
	var mu sync.Mutex // guards down, open and over
	open, over := 0, false
	var list []uint64
	for i, s := range group.Replicas {
		if down&(1<<i) != 0 {
			list = append(list, s.Node)
		}
	}
	open = len(list)
	for _, node := range list {
		o.c.Probe(node, o.key, func(up bool) {
			mu.Lock()
			open--
			for i, s := range group.Replicas {
				if up && s.Node == node {
					down &^= 1 << i
				}
			}
			left := down
			enough := hasQuorumWithout(group, left)
			decided := !over && (enough || open == 0)
			over = over || decided
			mu.Unlock()
			switch {
			case !decided:
			case enough:
				o.dispatch(group, left)
			default:
				o.failNoQuorum(group, left)
			}
		})
	}
}

// failNoQuorum ends the operation because too few owners are reachable.
func (o *linearizableOp) failNoQuorum(group *register.Group, down uint64) {
	var replicas []coordinator.ReplicaState
	reachable := "no owner"
	for i, s := range group.Replicas {
		name := o.c.NodeName(s.Node)
		switch {
		case down&(1<<i) != 0:
			replicas = append(replicas, coordinator.DownReplicas([]uint64{s.Node})...)
			continue
		case reachable == "no owner":
			reachable = "only " + name
		default:
			reachable += " and " + name
		}
		replicas = append(replicas, coordinator.ReplicaState{Node: s.Node, State: coordinator.Reachable})
	}
	o.mu.Lock()
	if !o.ended {
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, replicas, fmt.Errorf("%s can be reached, which is not a majority", reachable)))
		return
	}
	o.mu.Unlock()
}

// failureOutcome returns the outcome of an operation that the local proposer did not apply. The
// caller must hold o.mu.
func (o *linearizableOp) failureOutcome() coordinator.Outcome {
	if o.isWrite() && o.inDoubt > 0 {
		return coordinator.Unknown
	}
	return coordinator.Failed
}

// executeLocally executes the operation on this node. The caller must hold o.mu, which
// executeLocally releases.
func (o *linearizableOp) executeLocally(group *register.Group) {
	if o.ended || o.proposer != nil {
		o.mu.Unlock()
		return
	}
	now, err := o.c.opts.Time.Checked()
	if err != nil {
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, err))
		return
	}
	o.op.Earliest, o.op.Latest = now.Earliest.UnixMilli(), now.Latest.UnixMilli()
	o.markIfRetried()
	o.c.Work.Add(1) // o may end, and stop counting in Work, before this call returns
	defer o.c.Work.Done()
	kp := o.c.proposerOf(o.key, o.token, group)
	o.proposer = kp
	o.mu.Unlock()
	kp.submit(o, group)
	kp.mu.Lock()
	o.c.proposers.unpin(kp)
	kp.mu.Unlock()
}

// canceled reports whether the caller has canceled the operation.
func (o *linearizableOp) canceled() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.cancelCause != nil
}

// handleCompletion handles the local proposer's result.
func (o *linearizableOp) handleCompletion(end *completion) {
	r := &end.result
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	o.proposer = nil
	r.Op = o.id
	switch {
	case errors.Is(o.cancelCause, errAttemptEnded): // an error would send the Intend to the next owner
		o.finish(newResult(register.Result{Op: o.id, Outcome: register.OK, Verdict: register.Mismatch}), nil)
	case r.Verdict == register.Held:
		o.finish(nil, o.failure(o.failureOutcome(), end.owners, nil, heldError(cmp.Or(o.cancelCause, end.pushErr))))
	case r.Outcome == register.OK:
		o.finish(newResult(*r), nil)
	case r.Outcome == register.Failed && r.Verdict == register.Aborted:
		o.finish(nil, o.failure(coordinator.Failed, end.owners, nil, ErrCancelled))
	case r.Verdict == register.HistoryFull:
		o.finish(nil, o.failure(o.failureOutcome(), end.owners, nil, errHistoryFull))
	case r.Outcome == register.Failed && end.tooLarge():
		o.finish(nil, o.failure(o.failureOutcome(), end.owners, nil, ErrTooLarge))
	case r.Outcome == register.Failed:
		o.finish(nil, o.failure(o.failureOutcome(), end.owners, end.replicas, o.cancelCause))
	case r.Verdict == register.HistoryExpired:
		o.finish(nil, o.failure(coordinator.Unknown, end.owners, end.replicas, ErrHistoryExpired))
	default:
		o.finish(nil, o.failure(coordinator.Unknown, end.owners, end.replicas, o.cancelCause))
	}
}

// failure returns the error for an operation that failed or has an unknown outcome.
func (o *linearizableOp) failure(outcome coordinator.Outcome, owners []ring.Replica, replicas []coordinator.ReplicaState, cause error) *coordinator.Error {
	e := &coordinator.Error{Op: o.verb(), Key: o.key, Outcome: outcome, Replicas: replicas, Err: cause, NodeName: o.c.NodeName}
	var outgoing, incoming int
	for _, s := range owners {
		e.Owners = append(e.Owners, s.Node)
		if s.Configs&ring.Outgoing != 0 {
			outgoing++
		}
		if s.Configs&ring.Incoming != 0 {
			incoming++
		}
	}
	e.Need = max(outgoing, incoming)/2 + 1
	return e
}

// finish reports the result to the caller. The caller must hold o.mu, which finish releases.
func (o *linearizableOp) finish(out *Result, err error) {
	o.ended = true
	if o.expiry != nil {
		o.expiry.Stop()
	}
	o.stopWaiting()
	o.mu.Unlock()
	o.release(admission.ResultOf(err))
	if o.sequence != (core.Sequence{}) { // the caller cannot retry this ID, whatever the outcome
		o.c.sequences.Put(o.key, o.sequence)
	}
	o.notify(out, err)
	o.c.Work.Done()
}

// cancel ends the operation with cause. If the local proposer has the operation, the proposer
// determines the outcome.
func (o *linearizableOp) cancel(cause error) {
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	o.cancelCause = cause
	if kp := o.proposer; kp != nil {
		o.mu.Unlock()
		kp.expire(o)
		return
	}
	group := o.c.groupOf(o.token)
	o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, cause))
}
