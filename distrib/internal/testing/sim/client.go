package sim

import (
	"context"
	"encoding/binary"
	"errors"
	"time"

	"github.com/cambiumdb/cambium/distrib"
	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/core"
	"github.com/cambiumdb/cambium/distrib/internal/quorum"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
	"github.com/cambiumdb/cambium/distrib/internal/testing/check"
	"github.com/cambiumdb/cambium/distrib/internal/vclock"
)

// client runs one operation at a time until the load ends.
type client struct {
	w        *world
	id       uint64
	writes   uint64
	sequence core.Sequence          // issues IDs for linearizable writes; reset after an unknown outcome
	lastRead map[string]*readResult // by key
	busy     bool
	// If not 0, one plus the index of a key to favor next, because an attempt of the last write to
	// it may still arrive.
	stickyKey  int
	latestTime distrib.Timestamp // latest timestamp of a value that the client has read
}

// readResult is the result of reading a key.
type readResult struct {
	ops     []distrib.OpID
	values  [][]byte // excludes deletes
	context []byte
}

// next starts a random operation after a think time.
func (c *client) next() {
	w := c.w
	c.busy = false
	w.after(w.between(time.Millisecond, w.maxThinkTime), func() {
		if w.healing {
			return
		}
		c.busy = true
		i := w.rng.IntN(len(w.keys))
		if c.stickyKey != 0 && w.chance(500) {
			i = c.stickyKey - 1
		}
		c.stickyKey = 0
		key, readOnly := w.keys[i], w.isReadOnly(i)
		switch mode := w.modes[string(key)]; {
		case readOnly && w.reaps && mode == eventual:
			c.clear(key)
			return
		case readOnly && (mode == eventual || mode == mixed && w.chance(500)):
			c.read(key, func(*readResult) { c.next() })
			return
		case readOnly:
			c.get(key, func(*readResult) { c.next() })
			return
		case mode != eventual:
			c.linear(key, mode)
			return
		}
		switch n := w.rng.IntN(20); {
		case n < 4:
			c.read(key, func(*readResult) { c.next() })
		case n < 7:
			c.write(key, nil, n == 6)
		case n < 9: // write with a possibly stale context
			c.write(key, c.lastRead[string(key)], false)
		default:
			c.read(key, func(s *readResult) {
				if s == nil {
					c.next()
					return
				}
				c.write(key, s, n < 12)
			})
		}
	})
}

// clear deletes a key if it has any live value.
func (c *client) clear(key []byte) {
	c.read(key, func(s *readResult) {
		if s == nil || len(s.values) == 0 {
			c.next()
		} else {
			c.write(key, s, true)
		}
	})
}

// isReadOnly reports whether the key with the given index is in a read-only period. Such periods
// occur in scenarios with topology changes, because new writes reach the new owners directly and
// would hide a failed transfer. In scenarios with reaping, the key is deleted and stays deleted for
// the period.
func (w *world) isReadOnly(key int) bool {
	return (w.changes || w.reaps) && (key+int(w.now/(6*time.Second)))%3 != 0
}

// randomQuorum returns a value for R or W. It is usually 0, which selects a majority.
func (w *world) randomQuorum() int { return []int{0, 0, 0, 0, 1, quorum.All}[w.rng.IntN(6)] }

// randomProcess picks a random node and returns its process, or nil if it is not running.
func (w *world) randomProcess() *process {
	here := w.presentNodes()
	return here[w.rng.IntN(len(here))].process
}

// request simulates a client request to p. It calls begin on the process, and then calls done
// exactly once, with the reply or with errTimeout.
func request[T any](w *world, p *process, timeout time.Duration, begin func(reply func(T, error)) (cancel func(error)), done func(T, error)) {
	ended := false
	end := func(r T, err error) {
		if !ended {
			ended = true
			done(r, err)
		}
	}
	w.after(w.delay(), func() {
		p.do(func() {
			cancel := begin(func(r T, err error) { w.after(w.delay(), func() { end(r, err) }) })
			p.after(timeout, func() { cancel(context.DeadlineExceeded) })
		})
	})
	w.after(timeout+w.between(0, 100*time.Millisecond), func() {
		var none T
		end(none, errTimeout)
	})
}

// read performs an eventual get and passes the result to then, or nil on failure.
func (c *client) read(key []byte, then func(*readResult)) {
	w, p, began := c.w, c.w.randomProcess(), c.w.now
	if p == nil {
		w.after(w.delay(), func() { then(nil) })
		return
	}
	o := quorum.ReadOptions{R: w.randomQuorum(), Strict: w.chance(300), Repair: w.chance(200)}
	w.trace("get", c.id, p.n.id, string(key), o)
	w.stats.Gets++
	var view *ring.View
	request(w, p, w.between(200*time.Millisecond, 2500*time.Millisecond), func(reply func(*quorum.ReadResult, error)) func(error) {
		view = p.view()
		return p.coordinator.StartGet(context.Background(), key, o, reply)
	}, func(r *quorum.ReadResult, err error) {
		if err != nil {
			w.trace("get failed", c.id, p.n.id, err)
			then(nil)
			return
		}
		s := &readResult{context: core.AppendContext(nil, key, r.Context)}
		for _, v := range r.Record {
			s.ops = append(s.ops, v.Op)
			if !v.Value.Deleted {
				s.values = append(s.values, v.Value.Data)
			}
		}
		w.trace("get done", c.id, p.n.id, recordString(r.Record), r.Acks)
		w.history.read(p.n, key, began, view, r, s.ops)
		w.stats.GetsOK++
		c.lastRead[string(key)] = s
		then(s)
	})
}

// writeOp is an eventual write, which may take several attempts.
type writeOp struct {
	check.Write
	began        time.Duration
	view         *ring.View // view of the latest attempt
	key          []byte
	value        distrib.Value
	o            quorum.WriteOptions
	uncertain    bool // some attempt may have been executed
	linear       bool // the register executed the write
	attemptsLeft int
}

// write starts an eventual put or delete with the context of s, or with no context if s is nil.
func (c *client) write(key []byte, s *readResult, remove bool) {
	w := c.w
	x := &writeOp{key: key, attemptsLeft: 1 + w.rng.IntN(3), began: w.now}
	x.Key, x.Op = string(key), c.newOp()
	x.value = distrib.Value{Deleted: remove}
	if !remove {
		x.value.Data = x.Op[:]
	}
	x.o = quorum.WriteOptions{W: w.randomQuorum(), Strict: w.chance(300), Op: x.Op, Sync: w.sync}
	if s != nil {
		x.Read = s.ops
		x.o.Context = must(core.DecodeContext(key, s.context))
	}
	w.history.begin(x)
	w.stats.Writes++
	c.attemptWrite(x)
}

func (c *client) attemptWrite(x *writeOp) {
	w, p := c.w, c.w.randomProcess()
	x.attemptsLeft--
	if p == nil {
		c.onWriteAttempt(x, nil, core.ErrUnreachable)
		return
	}
	w.trace("write", c.id, p.n.id, x.Key, shortOp(x.Op), shortOps(x.Read), x.o.W, x.o.Strict, x.value.Deleted)
	request(w, p, w.between(200*time.Millisecond, 2500*time.Millisecond), func(reply func(*quorum.WriteResult, error)) func(error) {
		x.view = p.view()
		return p.coordinator.StartPut(context.Background(), x.key, x.value, x.o, reply)
	}, func(r *quorum.WriteResult, err error) { c.onWriteAttempt(x, r, err) })
}

// onWriteAttempt handles the result of an attempt, and either retries or completes the write.
func (c *client) onWriteAttempt(x *writeOp, r *quorum.WriteResult, err error) {
	w := c.w
	x.uncertain = x.uncertain || err != nil && !definitelyFailed(err)
	switch {
	case err == nil:
		x.Outcome = check.OK
		w.history.acknowledged(w, x, r)
		if w.stats.Acked++; x.linear {
			w.stats.RoutedToRegister++
		}
	case x.attemptsLeft > 0:
		w.trace("retry", c.id, 0, shortOp(x.Op), err)
		x.o.Retried = x.uncertain
		w.after(w.between(0, 50*time.Millisecond), func() { c.attemptWrite(x) })
		return
	case x.uncertain:
		x.Outcome = check.Unknown
	default:
		x.Outcome = check.Failed
	}
	w.trace("write done", c.id, uint64(x.Outcome), shortOp(x.Op), err)
	w.history.end(w, x)
	c.next()
}

// newLinearOp returns the ID for the client's next linearizable write.
func (c *client) newLinearOp() distrib.OpID {
	if c.sequence == (core.Sequence{}) {
		id := c.newOp()
		copy(id[8:], id[14:]) // a Sequence uses the last bytes for its own counter
		c.sequence = core.NewSequence(id)
	}
	return c.sequence.Next()
}

// newOp returns the ID for the client's next operation.
func (c *client) newOp() (op distrib.OpID) {
	c.writes++
	binary.BigEndian.PutUint64(op[:], c.id)
	binary.BigEndian.PutUint64(op[8:], c.writes)
	return op
}

// definitelyFailed reports whether err guarantees that the write has not and will not take effect.
func definitelyFailed(err error) bool {
	var e *coordinator.Error
	if errors.As(err, &e) {
		return e.Outcome == coordinator.Failed
	}
	return errors.Is(err, core.ErrRefused)
}

// keyDot identifies a version of a key.
type keyDot struct {
	key string
	dot vclock.Dot
}
