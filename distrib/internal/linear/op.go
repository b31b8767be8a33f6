package linear

import (
	"bytes"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// Result is a linearizable operation that was ordered: Verdict says what came of it. What Record holds must not be changed.
type Result struct {
	register.Result
	Context vclock.CausalContext // of Record; of what is register.Uncommitted there is none
}

func newResult(r register.Result) *Result {
	o := &Result{Result: r}
	if r.Verdict != register.Uncommitted {
		o.Context = vclock.Context(r.Record)
	}
	return o
}

var (
	// ErrCancelled is in an Error that FAILED for good: the change did not happen, and no try of it ever will.
	ErrCancelled = errors.New("it was cancelled, since somebody asked what became of it, or another try of it was refused")
	// ErrHistoryExpired is in an Error that is UNKNOWN, and stays so: nobody can tell any more.
	ErrHistoryExpired = errors.New("it may have been tried before, and so many changes have been made since that nobody knows whether it was done then")
	// errStopping is why an operation of another node is not carried out.
	errStopping = errors.New("the node is being stopped")
	// errNoRegisters is why a coordinator carries out no linearizable operation.
	errNoRegisters = errors.New("this node asks no registers")
)

// Operate carries out a linearizable operation. One that ended otherwise is an *Error.
func (c *Coordinator) Operate(ctx context.Context, key []byte, op register.Operation) (*Result, error) {
	return coordinator.Await(ctx, func(done func(*Result, error)) func(error) { return c.StartOperate(key, op, done) })
}

// StartOperate is Operate without a goroutine that waits: done and giveUp are as with StartPut. Where this node is not the
// first owner of the key that is up, that one is asked to carry it out.
func (c *Coordinator) StartOperate(key []byte, op register.Operation, done func(*Result, error)) (cancel func(cause error)) {
	return c.startOperate(key, op, fromClient, done)
}

// StartAdmitted x
func (c *Coordinator) StartAdmitted(key []byte, op register.Operation, done func(*Result, error)) (cancel func(cause error)) {
	return c.startOperate(key, op, fromQuorum, done)
}

// origin is where an operation comes from.
type origin uint8

const (
	fromClient origin = iota
	fromPeer          // which has handed it to this one
	fromQuorum        // it is a part of one that was admitted
)

func (c *Coordinator) startOperate(key []byte, op register.Operation, from origin, done func(*Result, error)) (cancel func(cause error)) {
	o, err := c.newOp(key, op, from)
	if err != nil {
		done(nil, err)
		return func(error) {}
	}
	o.notify = done
	o.route()
	return o.cancel
}

// linearizableOp is a linearizable operation under way. It is with the proposer of this node, or handed to another node, or both
// where that one does not answer: a value knows which changes it has, so none is made twice.
type linearizableOp struct {
	c      *Coordinator
	key    []byte
	token  ring.Token
	op     register.Operation // its ID is what the proposer knows it by
	id     distrib.OpID       // of the client
	began  distrib.Timestamp
	from   origin
	bytes  int // admitted
	notify func(*Result, error)

	mu           sync.Mutex // guards what follows
	ended        bool
	proposer     *keyProposer      // which has it; nil: none
	localOnly    bool              // it is not handed on any more
	forwarded    bool              // it was handed to another node
	awaitingPeer bool              // whose answer is awaited
	peerMayApply bool              // another node may have carried it out, or may still
	cancelCause  error             // of giveUp
	timer        coordinator.Timer // ends the patience with the other node, or of it; nil: there is none
}

// newOp is an operation that can begin.
func (c *Coordinator) newOp(key []byte, op register.Operation, from origin) (*linearizableOp, error) {
	o := &linearizableOp{c: c, key: key, op: op, id: op.ID, from: from, localOnly: from == fromPeer, bytes: len(key) + len(op.Value.Data)}
	if err := errors.Join(distrib.CheckKey(key), distrib.CheckValue(op.Value.Data)); err != nil {
		return nil, fmt.Errorf("%s: %w", o.verb(), err)
	}
	if c.opts.Registers == nil {
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, errNoRegisters)
	}
	switch {
	case op.Kind == register.Get:
		o.op.ID = c.proposers.nextLocalID()
	case op.ID != (distrib.OpID{}):
	case op.Kind == register.OpStatus:
		return nil, fmt.Errorf("%s %q: the operation has no name", o.verb(), key)
	default:
		_, _ = rand.Read(o.op.ID[:]) // it never fails
		o.id = o.op.ID
	}
	if err := c.opts.HLC.Observe(op.Since); err != nil { // what is done must have a later time
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, err)
	}
	if from != fromQuorum {
		if err := c.Admit(o.bytes); err != nil {
			return nil, fmt.Errorf("%s %q: %w", o.verb(), key, err)
		}
	}
	o.token, o.began = ring.TokenOf(key), c.opts.HLC.Tick()
	o.op.Value.Data = bytes.Clone(op.Value.Data) // the proposer keeps it
	if o.isWrite() && !op.Retried && op.Since == 0 {
		o.op.Since = o.began
	}
	if from == fromPeer && !c.beginForwarded() {
		c.Release(o.bytes)
		return nil, fmt.Errorf("%s %q: %w", o.verb(), key, errStopping)
	}
	if from != fromPeer {
		c.Work.Add(1)
	}
	return o, nil
}

// isWrite reports whether it may change what the key holds, so that it matters whether it was carried out.
func (o *linearizableOp) isWrite() bool { return o.op.Kind == register.Put }

// verb is what the operation is called in errors.
func (o *linearizableOp) verb() string {
	switch {
	case o.op.Kind == register.Get:
		return "linearizable get"
	case o.op.Kind == register.OpStatus:
		return "resolve"
	case o.op.If != register.Always && o.op.If != register.CausalMerge:
		return "compare and swap"
	case o.op.Value.Deleted:
		return "linearizable delete"
	}
	return "linearizable put"
}

// groupOf is who holds a token now.
func (c *Coordinator) groupOf(token ring.Token) register.Group {
	view, release := c.View()
	defer release()
	return register.Group{Epoch: view.Epoch(), Replicas: view.AppendReplicas(make([]ring.Replica, 0, ring.DefaultReplicas), token)}
}

// route gives the operation to the first owner that is up. Where too few are thought to be, they are asked first.
func (o *linearizableOp) route() {
	group := o.c.groupOf(o.token)
	down := o.c.downMask(group.Replicas)
	if down != 0 && !group.Quorum(func(i int) bool { return down&(1<<i) == 0 }) {
		o.probeOwners(&group, down)
		return
	}
	o.dispatch(&group, down)
}

// dispatch gives the operation to the first owner that is not down.
func (o *linearizableOp) dispatch(group *register.Group, down uint64) {
	self := o.c.Self
	to := self
	for i, s := range group.Replicas {
		if down&(1<<i) == 0 {
			to = s.Node
			break
		}
	}
	o.mu.Lock()
	if to == self || o.localOnly {
		o.executeLocally(group)
		return
	}
	o.forward(to)
}

// probeOwners asks the nodes that are thought to be down whether they are, since nothing can be decided without some of them.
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
			enough := group.Quorum(func(i int) bool { return left&(1<<i) == 0 })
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

// failNoQuorum ends the operation: too few owners are up.
func (o *linearizableOp) failNoQuorum(group *register.Group, down uint64) {
	var replicas []coordinator.ReplicaState
	reachable := "no owner"
	for i, s := range group.Replicas {
		switch name := o.c.NodeName(s.Node); {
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
		o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, replicas, fmt.Errorf("%s can be reached, which is no majority", reachable)))
		return
	}
	o.mu.Unlock()
}

// failureOutcome is the outcome of an operation that this node did not carry out. o.mu is held.
func (o *linearizableOp) failureOutcome() coordinator.Outcome {
	if o.isWrite() && (o.peerMayApply || o.awaitingPeer) {
		return coordinator.Unknown
	}
	return coordinator.Failed
}

// executeLocally carries the operation out. o.mu is held, and released.
func (o *linearizableOp) executeLocally(group *register.Group) {
	if o.ended || o.proposer != nil {
		o.mu.Unlock()
		return
	}
	o.c.Work.Add(1) // o may end meanwhile
	defer o.c.Work.Done()
	o.mu.Unlock()
	if r := o.newPendingRead(group); r != nil {
		o.c.confirmRead(r)
		return
	}
	o.submit(group)
}

// submit has the proposer of this node carry the operation out.
func (o *linearizableOp) submit(group *register.Group) {
	o.mu.Lock()
	if o.ended || o.proposer != nil {
		o.mu.Unlock()
		return
	}
	if o.isWrite() && (o.peerMayApply || o.awaitingPeer) {
		o.op.Retried = true
	}
	o.localOnly = o.localOnly || o.forwarded
	o.c.Work.Add(1) // o may end meanwhile
	defer o.c.Work.Done()
	e := o.c.proposerOf(o.key, o.token, group)
	o.proposer = e
	o.mu.Unlock()
	e.submit(o, group)
	e.mu.Lock()
	o.c.proposers.unpin(e)
	e.mu.Unlock()
}

// canceled reports whether the caller does not wait any more.
func (o *linearizableOp) canceled() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.cancelCause != nil
}

// handleCompletion takes what the proposer of this node says of it. Options.Go calls.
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
	case r.Outcome == register.OK:
		o.finish(newResult(*r), nil)
	case r.Outcome == register.Failed && r.Verdict == register.Aborted:
		o.finish(nil, o.failure(coordinator.Failed, end.owners, nil, ErrCancelled))
	case r.Outcome == register.Failed:
		o.finish(nil, o.failure(o.failureOutcome(), end.owners, end.replicas, o.cancelCause))
	case r.Verdict == register.HistoryExpired:
		o.finish(nil, o.failure(coordinator.Unknown, end.owners, end.replicas, ErrHistoryExpired))
	default:
		o.finish(nil, o.failure(coordinator.Unknown, end.owners, end.replicas, o.cancelCause))
	}
}

// failure is what the caller is told of an operation that is not known to have been ordered.
func (o *linearizableOp) failure(outcome coordinator.Outcome, owners []ring.Replica, replicas []coordinator.ReplicaState, cause error) *coordinator.Error {
	e := &coordinator.Error{Op: o.verb(), Key: o.key, OpID: o.id, Outcome: outcome, Replicas: replicas, Err: cause, NodeName: o.c.NodeName}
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

// finish tells the caller. o.mu is held, and released.
func (o *linearizableOp) finish(out *Result, err error) {
	o.ended = true
	if o.timer != nil {
		o.timer.Stop()
	}
	o.mu.Unlock()
	if o.from != fromQuorum {
		o.c.Release(o.bytes)
	}
	o.notify(out, err)
	o.c.Work.Done()
}

// cancel ends the operation for its caller.
func (o *linearizableOp) cancel(cause error) {
	o.mu.Lock()
	if o.ended {
		o.mu.Unlock()
		return
	}
	o.cancelCause = cause
	if e := o.proposer; e != nil {
		o.mu.Unlock()
		e.expire(o)
		return
	}
	group := o.c.groupOf(o.token)
	o.finish(nil, o.failure(o.failureOutcome(), group.Replicas, nil, cause))
}
