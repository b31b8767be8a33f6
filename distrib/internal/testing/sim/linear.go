package sim

import (
	"bytes"
	"context"
	"slices"
	"strconv"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/linear"
	"github.com/cambiumdb/cambium/distrib/internal/register"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
)

// keyMode determines which operations clients run on a key.
type keyMode uint8

const (
	eventual   keyMode = iota
	linearOnly         // only linearizable operations
	mixed              // both linearizable and eventual operations
	counting           // compare-and-swap increments and reads
	numKeyModes
)

// linear starts a random operation on a key whose mode is not eventual.
func (c *client) linear(key []byte, mode keyMode) {
	w := c.w
	n := w.rng.IntN(20)
	switch {
	case mode == counting && n < 17:
		c.increment(key)
	case mode == mixed && n < 4:
		c.read(key, func(*readResult) { c.next() })
	case mode == mixed && n < 7:
		c.write(key, nil, n == 6)
	case mode == mixed && n < 10:
		c.read(key, func(s *readResult) {
			if s == nil {
				c.next()
				return
			}
			c.write(key, s, n == 9)
		})
	case n < 13 || mode == counting:
		c.get(key, func(*readResult) { c.next() })
	case n < 15:
		c.put(key, register.Operation{}, n == 14)
	case n == 15:
		c.put(key, register.Operation{If: register.IfAbsent}, false)
	case n == 16:
		c.updateUncommitted(key)
	default:
		c.swap(key, n < 18, w.chance(500))
	}
}

// swap runs a compare-and-swap against the result of a read. It compares by value if value is true,
// and by context otherwise. Unless fresh is true, it may use an earlier read.
func (c *client) swap(key []byte, value, fresh bool) {
	then := func(s *readResult) {
		switch {
		case s == nil:
			c.next()
		case len(s.values) == 0:
			c.put(key, register.Operation{If: register.IfAbsent}, false)
		case value:
			c.put(key, register.Operation{If: register.IfValue, Expect: s.values[0]}, c.w.chance(100))
		default:
			c.put(key, register.Operation{If: register.IfContextDescends, Context: must(core.DecodeContext(key, s.context))}, c.w.chance(100))
		}
	}
	if s := c.lastRead[string(key)]; s != nil && !fresh {
		then(s)
		return
	}
	c.get(key, then)
}

// increment adds one to a counter with a compare-and-swap.
func (c *client) increment(key []byte) {
	then := func(s *readResult) {
		switch {
		case s == nil:
			c.next()
		case len(s.values) == 0:
			c.startWrite(key, register.Operation{If: register.IfAbsent, Value: distrib.Value{Data: []byte("1")}})
		default:
			n := must(strconv.Atoi(string(s.values[0])))
			c.startWrite(key, register.Operation{If: register.IfValue, Expect: s.values[0], Value: distrib.Value{Data: []byte(strconv.Itoa(n + 1))}})
		}
	}
	switch s := c.lastRead[string(key)]; {
	case s != nil && c.w.chance(700): // reuse the result of the last operation
		then(s)
	case c.w.chance(500):
		c.updateUncommitted(key)
	default:
		c.get(key, then)
	}
}

// updateUncommitted starts a read that may return an uncommitted value. If it does, swapUncommitted
// builds on that value.
func (c *client) updateUncommitted(key []byte) {
	c.w.stats.LinearGets++
	c.attempt(&linearOp{key: key, op: register.Operation{ID: c.newOp(), AllowUncommitted: true}, attemptsLeft: 1, then: func(*readResult) { c.next() }, Step: check.Step{Key: string(key), Client: int(c.id), Call: int64(c.w.now)}})
}

// swapUncommitted starts a swap that is conditional on the uncommitted record that x returned.
// Operation x itself had no effect, and the record may never commit.
func (c *client) swapUncommitted(x *linearOp, uncommitted core.Record) {
	next := func(*readResult) {
		op, number := register.Operation{If: register.IfAbsent, AllowUncommitted: c.w.chance(800)}, 0
		if _, live := core.AsOf(uncommitted, 0); live > 0 {
			op.If, op.Expect = register.IfWritten, uncommitted[0].Op[:]
			number, _ = strconv.Atoi(string(uncommitted[0].Value.Data))
		}
		if c.w.modes[x.Key] == counting {
			op.Value.Data = strconv.AppendInt(nil, int64(number+1), 10)
		}
		c.startWrite(x.key, op)
	}
	if x.op.Kind == register.Get {
		next(nil)
		return
	}
	x.then = next
	c.complete(x, check.Failed, nil)
}

// linearOp is a linearizable operation, which may take several attempts.
type linearOp struct {
	check.Step
	key          []byte
	op           register.Operation
	uncertain    bool // some attempt may have been executed, or may still be
	attemptsLeft int
	then         func(*readResult)
}

// get performs a linearizable read and passes the result to then, or nil on failure.
func (c *client) get(key []byte, then func(*readResult)) {
	c.w.stats.LinearGets++
	c.attempt(&linearOp{key: key, op: register.Operation{ID: c.newOp()}, attemptsLeft: 1, then: then, Step: check.Step{Key: string(key), Client: int(c.id), Call: int64(c.w.now)}})
}

// put starts a conditional write of a unique value, or a conditional delete if remove is true.
func (c *client) put(key []byte, op register.Operation, remove bool) {
	if remove {
		op.Value = distrib.Value{Deleted: true}
	}
	c.startWrite(key, op)
}

// startWrite starts a linearizable write. If op has no value, it writes the operation ID.
func (c *client) startWrite(key []byte, op register.Operation) {
	w := c.w
	op.ID, op.Kind, op.Since = c.newLinearOp(), register.Put, c.latestTime
	if op.Value.Data == nil && !op.Value.Deleted {
		op.Value.Data = op.ID[:]
		if w.chance(300) { // large enough to be omitted from Paxos promises
			op.Value.Data = bytes.Repeat(op.ID[:], register.LargeBytes/len(op.ID))
		}
	}
	x := &linearOp{key: key, op: op, attemptsLeft: 1 + w.rng.IntN(3), then: func(*readResult) { c.next() }}
	x.Step = check.Step{Key: string(key), Client: int(c.id), Call: int64(w.now), Op: op.ID, Value: string(op.Value.Data), Delete: op.Value.Deleted, If: check.Condition(op.If), Expect: string(op.Expect)}
	if op.If == register.IfContextDescends {
		x.Read = c.lastRead[string(key)].ops
	}
	w.history.recordValue(x.Key, op.ID, op.Value)
	w.stats.LinearWrites++
	c.attempt(x)
}

// attempt sends an operation to a random node.
func (c *client) attempt(x *linearOp) {
	w, p := c.w, c.w.randomProcess()
	x.attemptsLeft--
	if p == nil {
		w.after(w.delay(), func() { c.onAttempt(x, nil, core.ErrUnreachable) })
		return
	}
	x.op.Retried = x.uncertain
	w.trace([...]string{"linear get", "linear put", "op status"}[x.op.Kind], c.id, p.n.id, x.Key, shortOp(x.op.ID), x.op.If, shortOps(x.Read), x.op.Value.Deleted)
	if w.lateAttempts && x.op.Kind == register.Put && x.op.If == register.Always && w.chance(200) {
		c.delayAttempt(x, p)
		return
	}
	request(w, p, w.between(200*time.Millisecond, 2500*time.Millisecond), func(reply func(*linear.Result, error)) func(error) {
		return p.linear.StartOperate(x.key, x.op, reply)
	}, func(r *linear.Result, err error) { c.onAttempt(x, r, err) })
}

// delayAttempt breaks the client's connection but lets the node execute the attempt much later. By
// then the client may have retried or aborted the operation, and started others.
func (c *client) delayAttempt(x *linearOp, p *process) {
	w, op := c.w, x.op
	p.after(w.between(50*time.Millisecond, 2*time.Second), func() {
		w.trace("late attempt", c.id, p.n.id, shortOp(op.ID))
		cancel := p.linear.StartOperate(x.key, op, func(*linear.Result, error) {})
		p.after(2*time.Second, func() { cancel(context.DeadlineExceeded) })
	})
	if w.chance(500) {
		x.attemptsLeft = 0 // query the status instead of retrying
	}
	w.after(w.delay(), func() { c.onAttempt(x, nil, errBroken) })
}

// onAttempt handles the result of an attempt. After an error it retries, queries the status or
// completes the operation.
func (c *client) onAttempt(x *linearOp, r *linear.Result, err error) {
	w := c.w
	switch {
	case err == nil:
		c.onResult(x, r)
		return
	case x.op.Kind == register.Get:
		w.trace("linear get failed", c.id, 0, shortOp(x.op.ID), err)
		x.then(nil)
		return
	}
	x.uncertain = x.uncertain || !definitelyFailed(err)
	switch {
	case x.attemptsLeft > 0:
		w.trace("retry", c.id, 0, shortOp(x.op.ID), err)
		w.after(w.between(0, 50*time.Millisecond), func() { c.attempt(x) })
	case x.uncertain && x.op.Kind == register.Put && w.chance(700):
		c.queryStatus(x)
	case x.uncertain:
		c.complete(x, check.Unknown, err)
	default:
		c.complete(x, check.Failed, err)
	}
}

// queryStatus asks whether a write with an unknown outcome committed.
func (c *client) queryStatus(x *linearOp) {
	x.op = register.Operation{ID: x.op.ID, Kind: register.OpStatus, Since: x.op.Since}
	x.attemptsLeft = 2
	c.attempt(x)
}

// onResult handles a successful reply to an attempt.
func (c *client) onResult(x *linearOp, r *linear.Result) {
	w := c.w
	w.trace("linear result", c.id, uint64(r.Verdict), shortOp(x.op.ID), recordString(r.Record), r.UnmergedWrites)
	if r.Verdict == register.Uncommitted {
		w.stats.Uncommitted++
		c.swapUncommitted(x, r.Record)
		return
	}
	s := &readResult{context: core.AppendContext(nil, x.key, r.Context)}
	for _, v := range r.Record {
		s.ops = append(s.ops, v.Op)
		c.latestTime = max(c.latestTime, v.Value.Time)
		if !v.Value.Deleted {
			s.values = append(s.values, v.Value.Data)
		}
	}
	w.history.checkVersions(w, x.Key, r.Record)
	x.Found = s.ops
	if x.op.Kind != register.OpStatus {
		c.lastRead[x.Key] = s
	}
	switch r.Verdict {
	case register.Done:
	case register.AlreadyApplied: // the record is from after the write took effect
		x.FoundUnknown = true
	case register.Aborted:
		c.complete(x, check.Failed, nil)
		return
	case register.HistoryExpired:
		c.complete(x, check.Unknown, nil)
		return
	default:
		x.Mismatch = true
	}
	c.complete(x, check.OK, nil)
	if x.op.Kind == register.Get {
		x.then(s)
	}
}

// complete records the outcome of an operation. For a write it also calls x.then; for a read the
// caller does.
func (c *client) complete(x *linearOp, outcome check.Outcome, err error) {
	w := c.w
	x.Outcome, x.Return = outcome, int64(w.now)
	switch {
	case x.op.Kind == register.Get:
		x.Op = distrib.OpID{}
	case outcome == check.Unknown:
		c.sequence = core.Sequence{}
	}
	w.trace("linear done", c.id, uint64(outcome), shortOp(x.op.ID), err)
	w.history.recordStep(x.Step)
	if outcome == check.OK {
		w.stats.LinearDone++
	}
	if x.op.Retried && (outcome == check.OK || outcome == check.Failed && w.lateAttempts) {
		c.stickyKey = 1 + slices.IndexFunc(w.keys, func(key []byte) bool { return string(key) == x.Key })
	}
	if x.op.Kind != register.Get {
		x.then(nil)
	}
}

// finalReads reads each linearizable key one last time, and waits for the cluster to become
// quiescent.
func (w *world) finalReads() {
	for _, key := range w.keys {
		if w.modes[string(key)] == eventual {
			continue
		}
		c := &client{w: w, id: uint64(len(w.clients)) + 1, lastRead: map[string]*readResult{}}
		w.clients = append(w.clients, c)
		c.busy = true
		c.finalRead(key, 10)
	}
	w.awaitQuiescence()
}

// finalRead reads a key, with up to tries retries. The read must succeed, since all faults have
// ended.
func (c *client) finalRead(key []byte, tries int) {
	c.get(key, func(s *readResult) {
		switch {
		case s != nil:
			c.busy = false
			c.w.history.markFinalRead()
		case tries == 0:
			c.busy = false
			c.w.history.violation(c.w, "%s: the final read failed although all faults have ended", key)
		default:
			c.finalRead(key, tries-1)
		}
	})
}
