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

// client does one operation after the other, until the load ends.
type client struct {
	w        *world
	id       uint64
	writes   uint64
	sequence core.Sequence    // names its linearizable writes; zero: it is not known what became of the last one
	seen     map[string]*seen // its last read of each key
	busy     bool
	stays    int               // one more than the key that it may stay with, since a try of its last write may be late; 0: none
	heard    distrib.Timestamp // the last time of a value that it has read
}

// seen is what was read of a key.
type seen struct {
	ops     []distrib.OpID
	values  [][]byte // of those that are no deletes
	context []byte
}

// next begins an operation, after a while.
func (c *client) next() {
	w := c.w
	c.busy = false
	w.after(w.between(time.Millisecond, w.think), func() {
		if w.healing {
			return
		}
		c.busy = true
		i := w.rng.IntN(len(w.keys))
		if c.stays != 0 && w.chance(500) {
			i = c.stays - 1
		}
		c.stays = 0
		key, rests := w.keys[i], w.rests(i)
		switch is := w.uses[string(key)]; {
		case rests && w.reaps && is == eventual:
			c.clear(key)
			return
		case rests && (is == eventual || is == mixed && w.chance(500)):
			c.read(key, func(*seen) { c.next() })
			return
		case rests:
			c.get(key, func(*seen) { c.next() })
			return
		case is != eventual:
			c.linear(key, is)
			return
		}
		switch n := w.rng.IntN(20); {
		case n < 4:
			c.read(key, func(*seen) { c.next() })
		case n < 7:
			c.write(key, nil, n == 6)
		case n < 9: // it overwrites what it read some time ago
			c.write(key, c.seen[string(key)], false)
		default:
			c.read(key, func(s *seen) {
				if s == nil {
					c.next()
					return
				}
				c.write(key, s, n < 12)
			})
		}
	})
}

// clear deletes the values of a key, if it has any.
func (c *client) clear(key []byte) {
	c.read(key, func(s *seen) {
		if s == nil || len(s.values) == 0 {
			c.next()
		} else {
			c.write(key, s, true)
		}
	})
}

// rests reports whether a key is only read for a while, where nodes come and go: what is written meanwhile the new owners get with or without
// the help of the old ones. Where records are reaped it stays deleted so long.
func (w *world) rests(key int) bool {
	return (w.changes || w.reaps) && (key+int(w.now/(6*time.Second)))%3 != 0
}

// level is how many nodes must answer: mostly a majority.
func (w *world) level() int { return []int{0, 0, 0, 0, 1, quorum.All}[w.rng.IntN(6)] }

// anywhere is a process, if the node that is asked runs.
func (w *world) anywhere() *process {
	here := w.here()
	return here[w.rng.IntN(len(here))].process
}

// request has begin called at a process and done once: with what that tells, or errSilent.
func request[T any](w *world, p *process, patience time.Duration, begin func(tell func(T, error)) (giveUp func(error)), done func(T, error)) {
	ended := false
	end := func(r T, err error) {
		if !ended {
			ended = true
			done(r, err)
		}
	}
	w.after(w.delay(), func() {
		p.do(func() {
			giveUp := begin(func(r T, err error) { w.after(w.delay(), func() { end(r, err) }) })
			p.after(patience, func() { giveUp(context.DeadlineExceeded) })
		})
	})
	w.after(patience+w.between(0, 100*time.Millisecond), func() {
		var none T
		end(none, errSilent)
	})
}

// read tells what it has read, nil where that failed.
func (c *client) read(key []byte, then func(*seen)) {
	w, p, began := c.w, c.w.anywhere(), c.w.now
	if p == nil {
		w.after(w.delay(), func() { then(nil) })
		return
	}
	o := quorum.ReadOptions{R: w.level(), Strict: w.chance(300), Repair: w.chance(200)}
	w.trace("get", c.id, p.n.id, string(key), o)
	w.stats.Gets++
	var view *ring.View
	request(w, p, w.between(200*time.Millisecond, 2500*time.Millisecond), func(tell func(*quorum.ReadResult, error)) func(error) {
		view = p.view()
		return p.coordinator.StartGet(context.Background(), key, o, tell)
	}, func(r *quorum.ReadResult, err error) {
		if err != nil {
			w.trace("get failed", c.id, p.n.id, err)
			then(nil)
			return
		}
		s := &seen{context: core.AppendContext(nil, key, r.Context)}
		for _, v := range r.Record {
			s.ops = append(s.ops, v.Op)
			if !v.Value.Deleted {
				s.values = append(s.values, v.Value.Data)
			}
		}
		w.trace("got", c.id, p.n.id, describe(r.Record), r.Acks)
		w.history.read(p.n, key, began, view, r, s.ops)
		w.stats.Got++
		c.seen[string(key)] = s
		then(s)
	})
}

// writing is a write, which may be tried more than once.
type writing struct {
	check.Write
	began     time.Duration
	view      *ring.View // of the last try
	key       []byte
	value     distrib.Value
	o         quorum.WriteOptions
	uncertain bool // a try may have been carried out
	linear    bool // the register has carried it out
	left      int  // tries
}

// write overwrites what was read; nil: nothing.
func (c *client) write(key []byte, s *seen, remove bool) {
	w := c.w
	x := &writing{key: key, left: 1 + w.rng.IntN(3), began: w.now}
	x.Key, x.Op = string(key), c.newOp()
	x.value = distrib.Value{Deleted: remove}
	if !remove {
		x.value.Data = x.Op[:]
	}
	x.o = quorum.WriteOptions{W: w.level(), Strict: w.chance(300), Op: x.Op, Sync: w.sync}
	if s != nil {
		x.Read = s.ops
		x.o.Context = must(core.DecodeContext(key, s.context))
	}
	w.history.begin(x)
	w.stats.Writes++
	c.try(x)
}

func (c *client) try(x *writing) {
	w, p := c.w, c.w.anywhere()
	x.left--
	if p == nil {
		c.tried(x, nil, core.ErrUnreachable)
		return
	}
	w.trace("write", c.id, p.n.id, x.Key, short(x.Op), shorts(x.Read), x.o.W, x.o.Strict, x.value.Deleted)
	request(w, p, w.between(200*time.Millisecond, 2500*time.Millisecond), func(tell func(*quorum.WriteResult, error)) func(error) {
		x.view = p.view()
		return p.coordinator.StartPut(context.Background(), x.key, x.value, x.o, tell)
	}, func(r *quorum.WriteResult, err error) { c.tried(x, r, err) })
}

// tried takes what became of a try.
func (c *client) tried(x *writing, r *quorum.WriteResult, err error) {
	w := c.w
	x.uncertain = x.uncertain || err != nil && !nothingHappened(err)
	switch {
	case err == nil:
		x.Outcome = check.OK
		w.history.acknowledged(w, x, r)
		if w.stats.Acked++; x.linear {
			w.stats.Carried++
		}
	case x.left > 0:
		w.trace("again", c.id, 0, short(x.Op), err)
		x.o.Retried = x.uncertain
		w.after(w.between(0, 50*time.Millisecond), func() { c.try(x) })
		return
	case x.uncertain:
		x.Outcome = check.Unknown
	default:
		x.Outcome = check.Failed
	}
	w.trace("written", c.id, uint64(x.Outcome), short(x.Op), err)
	w.history.end(w, x)
	c.next()
}

// newLinearOp is the id of the client's next linearizable write.
func (c *client) newLinearOp() distrib.OpID {
	if c.sequence == (core.Sequence{}) {
		id := c.newOp()
		copy(id[8:], id[14:]) // a sequence counts in the last bytes itself
		c.sequence = core.NewSequence(id)
	}
	return c.sequence.Next()
}

// newOp is the id of the client's next operation.
func (c *client) newOp() (op distrib.OpID) {
	c.writes++
	binary.BigEndian.PutUint64(op[:], c.id)
	binary.BigEndian.PutUint64(op[8:], c.writes)
	return op
}

// nothingHappened reports whether an error says that a write was not carried out, nor will be.
func nothingHappened(err error) bool {
	var e *coordinator.Error
	if errors.As(err, &e) {
		return e.Outcome == coordinator.Failed
	}
	return errors.Is(err, core.ErrRefused)
}

// dotted names a version.
type dotted struct {
	key string
	dot vclock.Dot
}
