package sim

import (
	"encoding/binary"
	"fmt"
	"io"
	"math/rand/v2"
	"time"

	"github.com/zeebo/xxh3"

	"github.com/cambiumdb/cambium/distrib/internal/coordinator"
	"github.com/cambiumdb/cambium/distrib/internal/ring"
)

// epoch is when all runs begin.
var epoch = time.Unix(1_600_000_000, 0)

// world is time, what is to happen, and the nodes.
type world struct {
	scene
	rng    *rand.Rand
	now    time.Duration // since epoch
	leapt  time.Duration // by how much all clocks have, or are about to
	events events
	count  uint64 // of events so far
	hash   *xxh3.Hasher
	log    io.Writer
	meta   metadata
	moving moving
	held   map[uint64][]ring.Segment // of topologies, by epoch, those in which a key lies

	nodes   []*node // by number, those that have left too
	clients []*client
	history history
	healing bool
	stats   Stats

	patience time.Duration // of the checker
}

// event is something that happens at a time. Of one time, what was planned first happens first.
type event struct {
	at    time.Duration
	order uint64
	p     *process // that does it; nil: none
	f     func()
}

func (e *event) before(o *event) bool { return e.at < o.at || e.at == o.at && e.order < o.order }

// events are a heap. container/heap would allocate twice for each.
type events []event

func (e *events) push(x event) {
	*e = append(*e, x)
	e.rise(len(*e)-1, x)
}

func (e *events) pop() event {
	h, last := *e, len(*e)-1
	first, hole := h[0], 0
	for child := 1; child < last; child = 2*hole + 1 {
		if child+1 < last && h[child+1].before(&h[child]) {
			child++
		}
		h[hole], hole = h[child], child
	}
	e.rise(hole, h[last])
	h[last] = event{}
	*e = h[:last]
	return first
}

// rise puts x into a hole, or as far above it as it belongs.
func (e *events) rise(hole int, x event) {
	h := *e
	for ; hole > 0 && x.before(&h[(hole-1)/2]); hole = (hole - 1) / 2 {
		h[hole] = h[(hole-1)/2]
	}
	h[hole] = x
}

// after plans f.
func (w *world) after(d time.Duration, f func()) { w.schedule(d, nil, f) }

func (w *world) schedule(d time.Duration, p *process, f func()) {
	w.count++
	w.events.push(event{w.now + max(d, 0), w.count, p, f})
}

// run lets happen what is planned until a time, or until nothing is.
func (w *world) run(until time.Duration) {
	for len(w.events) > 0 && w.events[0].at <= until {
		e := w.events.pop()
		w.now = e.at
		if e.p != nil {
			e.p.do(e.f)
		} else {
			e.f()
		}
	}
	w.now = until
}

// between is a random duration.
func (w *world) between(low, high time.Duration) time.Duration {
	return low + time.Duration(w.rng.Int64N(int64(high-low)))
}

// chance is true so many times of 1000.
func (w *world) chance(of1000 int) bool { return w.rng.IntN(1000) < of1000 }

// trace notes what happens: a and b are nodes, or clients, that it is about.
func (w *world) trace(what string, a, b uint64, details ...any) {
	var head [24]byte
	binary.LittleEndian.PutUint64(head[:], uint64(w.now))
	binary.LittleEndian.PutUint64(head[8:], a)
	binary.LittleEndian.PutUint64(head[16:], b)
	_, _ = w.hash.Write(head[:]) // a hash takes all
	_, _ = w.hash.WriteString(what)
	if w.log == nil {
		return
	}
	fmt.Fprintf(w.log, "%9.3f %-14s %d %d", float64(w.now)/float64(time.Millisecond), what, a, b)
	for _, d := range details {
		fmt.Fprintf(w.log, " %v", d)
	}
	fmt.Fprintln(w.log)
}

// now is the time by the clock of the node.
func (p *process) now() time.Time { return epoch.Add(p.n.clock(p.w.now)) }

// clock is the time of a process.
type clock struct{ p *process }

var _ coordinator.Clock = clock{}

func (c clock) Now() time.Time { return c.p.now() }

func (c clock) AfterFunc(d time.Duration, f func()) coordinator.Timer {
	t := &timer{p: c.p, f: f}
	t.Reset(d)
	return t
}

// timer calls f once, for the last Reset.
type timer struct {
	p      *process
	f      func()
	armed  bool
	resets int
}

func (t *timer) Stop() bool {
	was := t.armed
	t.armed = false
	return was
}

func (t *timer) Reset(d time.Duration) bool {
	was := t.armed
	t.armed = true
	t.resets++
	mine := t.resets
	t.p.after(d, func() {
		if t.armed && t.resets == mine {
			t.armed = false
			t.f()
		}
	})
	return was
}
